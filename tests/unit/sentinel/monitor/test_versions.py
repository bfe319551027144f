"""What a sentinel does about servers with another protocol version."""

from __future__ import annotations

from typing import Final

from sentrio.node.protocol.peer_version import UPGRADE_STEP
from sentrio.node.protocol.resp import Error
from sentrio.sentinel.monitor.state import S_DOWN
from tests.unit.sentinel.monitor.stage import IP, MASTER, Stage, run_id

UNVERSIONED: Final = Error(b"ERR Syntax error in HELLO option 'sentrio-protocol'")
REDIS: Final = Error(b"ERR Syntax error in HELLO option 'PROXY'")


def restart(stage: Stage, port: int, answer: Error) -> None:
    stage.versions[port] = answer
    stage.kill(port)
    stage.up.add(port)
    stage.run(5000)


def test_a_replica_with_another_version_counts_as_down_until_it_is_upgraded() -> None:
    stage = Stage(1001, 1002)
    restart(stage, 1001, UNVERSIONED)
    restart(stage, 1002, REDIS)
    assert [stage.replica(port).has(S_DOWN) for port in (1001, 1002)] == [True, False]
    assert sum(UPGRADE_STEP in line for line in stage.logged) == 1
    del stage.versions[1001]
    stage.run_until("-sdown")


def test_a_live_master_with_another_version_is_not_replaced() -> None:
    """Its upgraded replica refuses it too, and so lacks the writes that it still takes."""
    stage = Stage(1001)
    restart(stage, MASTER, UNVERSIONED)
    assert "+sdown" not in stage.names_of_events()
    stage.kill(MASTER)
    stage.run_until("+sdown")


def test_a_sentinel_with_another_version_gets_no_vote() -> None:
    stage = Stage()
    stage.up |= {2000, 2001}
    restart(stage, 2000, UNVERSIONED)
    assert stage.peer(2000).has(S_DOWN)
    for port, leader in ((2000, "*"), (2001, run_id(2001))):
        assert stage.machine.is_master_down(IP, MASTER, 5, run_id(port), stage.now)[1] == leader
