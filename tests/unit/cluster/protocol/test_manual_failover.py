"""Manual failover: CLUSTER FAILOVER, with FORCE and TAKEOVER."""

from __future__ import annotations

from pathlib import Path

import pytest

from sentrio.cluster.protocol.message import (
    FAILOVER_AUTH_ACK,
    FAILOVER_AUTH_REQUEST,
    MFLAG_FORCEACK,
    MFLAG_PAUSED,
    MFSTART,
    PING,
)
from sentrio.cluster.protocol.state import MASTER, slot_bitmap
from sentrio.node.engine.component import find_component
from sentrio.node.replication.replication import Replication
from tests.support.clients.wire import OK
from tests.support.engine.cluster_node import LocalNode
from tests.unit.cluster.protocol.stage import TICK, TIMEOUT, Stage

LIMIT = 5_000


def fail_over(stage: Stage, *, force: bool = False) -> None:
    """Execute CLUSTER FAILOVER on the machine's node."""
    stage.machine.fail_over(stage.now, force=force)


# As a replica.


def test_a_replica_asks_its_master_alone_to_pause() -> None:
    stage = Stage("abc", m="a", x="a")
    fail_over(stage)
    assert stage.receivers(MFSTART) == "a"
    stage.run(TIMEOUT)
    assert not stage.packets(FAILOVER_AUTH_REQUEST)


def test_election_starts_when_the_replica_reaches_the_paused_offset() -> None:
    stage = Stage("abc", m="a")
    stage.offset = 90
    fail_over(stage)
    stage.hear("a", mflags=MFLAG_PAUSED, offset=100)
    stage.run(TIMEOUT)
    assert not stage.packets(FAILOVER_AUTH_REQUEST)
    stage.offset = 100
    stage.run(TICK)
    assert stage.receivers(FAILOVER_AUTH_REQUEST) == "abc"
    assert stage.packets(FAILOVER_AUTH_REQUEST)[0].mflags & MFLAG_FORCEACK
    stage.vote("b", "c")
    assert stage.actions == ["promote"]
    stage.run(2 * LIMIT)
    assert "Manual failover timed out." not in stage.logged


def test_the_offset_counts_only_while_the_link_is_up() -> None:
    """A master's offset is 0 until it has had a replica, however much data it has."""
    stage = Stage("abc", m="a")
    stage.is_linked = False
    fail_over(stage)
    stage.hear("a", mflags=MFLAG_PAUSED, offset=0)
    stage.run(TIMEOUT)
    assert not stage.packets(FAILOVER_AUTH_REQUEST)
    stage.is_linked = True
    stage.run(TICK)
    assert stage.receivers(FAILOVER_AUTH_REQUEST) == "abc"


@pytest.mark.parametrize("past", ["new node", "other shard", "same shard"])
def test_only_a_replica_with_data_of_its_shard_can_be_forced(tmp_path: Path, past: str) -> None:
    node = LocalNode(tmp_path)
    node.other.shard = "f" * 40 if past == "other shard" else node.state.myself.shard
    if past != "new node":
        find_component(node.engine.components, Replication).history.serve(1000)
    node.cluster.machine.replicate(node.other, node.cluster.now())
    reply = node.connect()("CLUSTER", "FAILOVER", "FORCE")
    node.close()
    assert (reply == OK) is (past == "same shard")


def test_the_offset_counts_only_while_the_master_is_paused() -> None:
    stage = Stage("abc", m="a", x="b")
    stage.offset = 100
    fail_over(stage)
    stage.hear("a", offset=100)
    stage.hear("b", mflags=MFLAG_PAUSED, offset=100)
    stage.run(TIMEOUT)
    assert not stage.packets(FAILOVER_AUTH_REQUEST)


def test_the_offset_at_the_beginning_of_the_pause_is_final() -> None:
    stage = Stage("abc", m="a")
    stage.offset = 100
    fail_over(stage)
    stage.offset = 90
    stage.hear("a", mflags=MFLAG_PAUSED, offset=100)
    stage.hear("a", mflags=MFLAG_PAUSED, offset=90)
    assert not stage.packets(FAILOVER_AUTH_REQUEST)


def test_a_second_request_waits_for_the_offset_of_the_second_pause() -> None:
    stage = Stage("abc", m="a")
    stage.offset = 90
    fail_over(stage)
    stage.hear("a", mflags=MFLAG_PAUSED, offset=100)
    fail_over(stage)
    stage.offset = 100
    stage.run(TIMEOUT)
    assert not stage.packets(FAILOVER_AUTH_REQUEST)
    stage.offset = 120
    stage.hear("a", mflags=MFLAG_PAUSED, offset=120)
    assert stage.packets(FAILOVER_AUTH_REQUEST)


def test_unrequested_master_pause_starts_no_election() -> None:
    stage = Stage("abc", m="a")
    stage.hear("a", mflags=MFLAG_PAUSED)
    stage.run(TIMEOUT)
    assert not stage.packets(FAILOVER_AUTH_REQUEST)


def test_a_manual_failover_is_given_up_after_five_seconds() -> None:
    stage = Stage("abc", m="a")
    stage.offset = 90
    fail_over(stage)
    stage.hear("a", mflags=MFLAG_PAUSED, offset=100)
    stage.run(LIMIT)
    assert "Manual failover timed out." not in stage.logged
    stage.run(TICK)
    assert "Manual failover timed out." in stage.logged
    stage.offset = 100
    stage.run(LIMIT)
    assert not stage.packets(FAILOVER_AUTH_REQUEST)
    assert stage.logged.count("Manual failover timed out.") == 1


def test_votes_after_the_manual_failover_was_given_up_do_not_count() -> None:
    stage = Stage("abc", m="a")
    stage.settings.node_timeout = 10_000
    fail_over(stage, force=True)
    stage.run(TICK)
    stage.vote("b")
    stage.run(LIMIT)
    stage.vote("c")
    assert not stage.actions


def test_force_starts_the_election_immediately() -> None:
    stage = Stage("abc", m="a", x="a")
    stage.fakes["x"].offset = 1000
    stage.silence = 1_000_000
    stage.run(TIMEOUT)
    fail_over(stage, force=True)
    stage.run(TICK)
    assert not stage.packets(MFSTART)
    assert stage.packets(FAILOVER_AUTH_REQUEST)[0].mflags & MFLAG_FORCEACK
    stage.vote("b", "c")
    assert stage.actions == ["promote"]


def test_a_replica_takes_over_only_after_a_running_script() -> None:
    stage = Stage("abc", m="a")
    fail_over(stage, force=True)
    stage.run(TICK)
    stage.busy = True
    stage.vote("b", "c")
    assert not stage.actions
    stage.busy = False
    stage.run(TICK)
    assert stage.actions == ["promote"]


def test_force_needs_a_majority_too() -> None:
    stage = Stage("abcde", m="a")
    fail_over(stage, force=True)
    stage.run(TICK)
    stage.vote("b", "c")
    assert not stage.actions


def test_force_overrides_cluster_replica_no_failover() -> None:
    stage = Stage("abc", m="a")
    stage.settings.replica_no_failover = True
    fail_over(stage, force=True)
    stage.run(TICK)
    assert stage.packets(FAILOVER_AUTH_REQUEST)


def test_a_second_request_need_not_wait_for_the_end_of_the_first_election() -> None:
    stage = Stage("abc", m="a")
    for epoch in (4, 5):
        stage.forget_past()
        fail_over(stage, force=True)
        stage.run(TICK)
        assert stage.packets(FAILOVER_AUTH_REQUEST)[0].current_epoch == epoch


@pytest.mark.parametrize("alive", [True, False])
def test_takeover_promotes_without_votes(tmp_path: Path, alive: bool) -> None:
    node = LocalNode(tmp_path)
    node.cluster.machine.replicate(node.other, node.cluster.now())
    node.other.config_epoch = 7
    if not alive:
        node.other.flags |= 1 << 3
    assert node.connect()("CLUSTER", "FAILOVER", "TAKEOVER") == OK
    myself = node.state.myself
    assert myself.is_master
    assert myself.config_epoch == 8
    assert node.state.owners[8192:] == [myself] * 8192
    assert not find_component(node.engine.components, Replication).is_replica
    node.close()


# As a master.


def test_master_reports_its_offset_only_after_a_running_script() -> None:
    stage = Stage("abm", x="m")
    stage.busy = True
    stage.hear("x", MFSTART)
    stage.run(TIMEOUT)
    stage.busy = False
    stage.offset = 100
    stage.run(TICK)
    assert {ping.offset for ping in stage.packets(PING, "x") if ping.mflags & MFLAG_PAUSED} == {100}


def test_a_master_pauses_writes_and_tells_its_replica_the_offset() -> None:
    stage = Stage("abm", x="m")
    stage.offset = 100
    stage.hear("x", MFSTART)
    assert stage.actions == [f"pause for {2 * LIMIT}"]
    ping = stage.packets(PING, "x")[0]
    assert ping.mflags & MFLAG_PAUSED
    assert ping.offset == 100


def test_a_paused_master_pings_its_replica_again_and_again() -> None:
    stage = Stage("abm", x="m")
    stage.hear("x", MFSTART)
    stage.forget_past()
    stage.run(10 * TICK)
    assert len(stage.packets(PING, "x")) >= 10
    assert len(stage.packets(PING, "a")) < 5


def test_master_does_not_pause_for_another_masters_replica() -> None:
    stage = Stage("abm", x="a")
    stage.hear("x", MFSTART)
    assert not stage.actions


def test_a_master_resumes_when_its_replica_has_not_taken_over_in_five_seconds() -> None:
    stage = Stage("abm", x="m")
    stage.hear("x", MFSTART)
    stage.forget_past()
    stage.run(LIMIT)
    assert not stage.actions
    stage.run(TICK)
    assert stage.actions == ["resume"]
    stage.forget_past()
    stage.run(TIMEOUT)
    assert not any(packet.mflags & MFLAG_PAUSED for packet in stage.packets(PING))


def test_a_master_follows_the_replica_that_has_taken_over_and_resumes() -> None:
    stage = Stage("abm", x="m")
    stage.hear("x", MFSTART)
    stage.forget_past()
    slots = stage.slots("m")
    stage.hear("x", flags=MASTER, master="", config_epoch=4, slots=slot_bitmap(slots))
    assert stage.actions == ["follow x", "resume"]
    assert stage.node("m").master is stage.node("x")
    assert stage.slots("x") == slots


def test_other_masters_vote_although_the_master_works() -> None:
    stage = Stage("abm", x="a")
    stage.hear("x", FAILOVER_AUTH_REQUEST, current_epoch=4)
    assert not stage.packets(FAILOVER_AUTH_ACK)
    stage.hear("x", FAILOVER_AUTH_REQUEST, current_epoch=4, mflags=MFLAG_FORCEACK)
    assert stage.receivers(FAILOVER_AUTH_ACK) == "x"
