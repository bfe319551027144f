"""SENTINEL FAILOVER of a master that is up, and knows FAILOVER."""

from __future__ import annotations

import pytest

from sentrio.node.protocol.resp import Error
from sentrio.sentinel.monitor.driver import InstanceRequest
from sentrio.sentinel.monitor.handover import CATCH_UP_TIMEOUT_MS, SWAP_TIMEOUT_MS
from sentrio.sentinel.monitor.info import parse_instance_info
from sentrio.sentinel.monitor.machine import CommandRefused
from sentrio.sentinel.monitor.state import InstanceLink
from tests.unit.sentinel.monitor.stage import IP, MASTER, Stage, master_info, replica_info

FAILOVER = f"FAILOVER TO {IP} 1001 TIMEOUT {CATCH_UP_TIMEOUT_MS}"
PROMOTION = "SLAVEOF NO ONE"


def report(stage: Stage, state: str) -> None:
    stage.infos[MASTER] = master_info(MASTER, 1001) + f"master_failover_state:{state}\r\n"


def begin(*, coordinated: bool = False) -> Stage:
    """Return a stage on which the master has accepted FAILOVER a moment ago."""
    stage = Stage(1001)
    report(stage, "no-failover")
    stage.run(10_000)
    report(stage, "waiting-for-sync")
    stage.machine.force_failover("mymaster", stage.now, coordinated=coordinated)
    stage.hellos.clear()
    stage.run(3000)
    assert stage.take_sent(MASTER) == [FAILOVER]
    assert not stage.take_sent(1001)
    return stage


def test_the_master_hands_over_and_its_clients_are_disconnected() -> None:
    stage = begin()
    assert MASTER not in [port for port, _ in stage.hellos]
    stage.infos[1001] = master_info(1001, MASTER)
    stage.infos[MASTER] = replica_info(MASTER, master=1001)
    stage.run_until("+switch-master")
    assert {"CONFIG REWRITE", "CLIENT KILL TYPE normal"} <= set(stage.take_sent(MASTER))
    assert "CONFIG REWRITE" in stage.take_sent(1001)
    assert stage.master.address.port == 1001


def test_the_links_stay_until_the_new_master_has_rewritten_its_file(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With its old `replicaof`, it would restart as a replica of its own replica."""
    stage = begin()
    send = stage.send

    def hold_back(link: InstanceLink, request: InstanceRequest) -> None:
        if request.argv[0] == b"MULTI":
            stage.silent.add(1001)
        send(link, request)

    monkeypatch.setattr(stage, "send", hold_back)
    stage.infos[1001] = master_info(1001, MASTER)
    stage.infos[MASTER] = replica_info(MASTER, master=1001)
    stage.run_until("+promoted-slave")
    stage.run(500)
    assert stage.master.address.port == MASTER


@pytest.mark.parametrize("state", ["no-failover", "failover-in-progress"])
def test_a_replica_that_does_not_catch_up_is_not_promoted(state: str) -> None:
    stage = begin()
    stage.run(CATCH_UP_TIMEOUT_MS - 3000)
    report(stage, state)
    stage.run_until("-failover-abort-master-timeout", SWAP_TIMEOUT_MS + 500)
    assert "FAILOVER ABORT" in stage.take_sent(MASTER)
    assert not stage.take_sent(1001)


@pytest.mark.parametrize("coordinated", [False, True])
@pytest.mark.parametrize("fault", ["rejected", "killed"])
def test_only_coordinated_failover_needs_the_master(fault: str, coordinated: bool) -> None:
    stage = begin(coordinated=coordinated)
    if fault == "killed":
        stage.kill(MASTER)
    else:
        report(stage, "no-failover")
    stage.run(1500)
    assert (PROMOTION in stage.take_sent(1001)) is not coordinated
    assert ("-failover-abort-master-timeout" in stage.names_of_events()) is coordinated


def test_a_master_that_restarts_after_the_swap_is_not_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    """It may be empty. The sentinel hears from it before it hears from the new master."""
    stage = begin(coordinated=True)
    stage.infos[1001] = master_info(1001)
    report(stage, "no-failover")
    send = stage.send
    delayed: list[tuple[InstanceLink, InstanceRequest]] = []

    def delay(link: InstanceLink, request: InstanceRequest) -> None:
        if link.address.port == 1001:
            delayed.append((link, request))
        else:
            send(link, request)

    with monkeypatch.context() as patch:
        patch.setattr(stage, "send", delay)
        stage.run(400)
    assert stage.master.handover_state == "no-failover"
    for link, request in delayed:
        send(link, request)
    stage.run_until("+switch-master")
    assert stage.master.address.port == 1001


def test_an_old_master_cannot_coordinate_but_is_demoted_at_once() -> None:
    stage = Stage(1001)
    with pytest.raises(CommandRefused, match="NOGOODPRIMARY"):
        stage.machine.force_failover("mymaster", stage.now, coordinated=True)
    stage.machine.force_failover("mymaster", stage.now)
    stage.run(100)
    stage.infos[1001] = master_info(1001)
    stage.run_until("+promoted-slave")
    assert f"SLAVEOF {IP} 1001" in stage.take_sent(MASTER)


def test_a_master_that_returns_during_the_election_hands_over() -> None:
    """Its clients are writing to it again."""
    stage = Stage(1001)
    report(stage, "no-failover")
    stage.run(10_000)
    stage.pongs[MASTER] = Error(b"BUSY Redis is busy running a script.")
    stage.run_until("+sdown")
    stage.agree()
    stage.run_until("+try-failover")
    stage.pongs.clear()
    stage.run_until("-sdown")
    stage.agree(epoch=1)
    stage.run_until("+handover-sent", 1000)
    assert FAILOVER in stage.take_sent(MASTER)
    assert not stage.take_sent(1001)


def test_the_links_stay_until_the_old_master_has_been_sent_its_demotion() -> None:
    """The request waits until the state is saved, and closing the link would drop it."""
    stage = Stage(1001)
    stage.machine.force_failover("mymaster", stage.now)
    stage.run(100)
    link = stage.replica(1001).link
    stage.silent.add(1001)
    stage.machine.roles.refresh(stage.replica(1001), parse_instance_info(master_info(1001)))
    stage.run(300)
    assert link.pending
    assert stage.master.address.port == MASTER
