"""The world ``sync`` must find each of these deliberate bugs, and name what it has violated.

``commit.py`` is compiled in a real installation, so none of them is made there.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

import pytest

from sentrio.node.consensus.votes import Vote
from sentrio.node.replication.sync.protocol import invariants
from sentrio.node.replication.sync.protocol import machine as machine_module
from sentrio.node.replication.sync.protocol.acceptor import Acceptor
from sentrio.node.replication.sync.protocol.in_sync_set import InSyncSet
from sentrio.node.replication.sync.protocol.machine import SyncMachine
from sentrio.node.replication.sync.protocol.messages import Report, VoteRequest, VoteResponse
from sentrio.node.replication.sync.protocol.record import InSyncMember, Record
from sentrio.node.replication.sync.protocol.state import SavedState
from tests.plugins.suites import long
from tests.simulation.in_sync.server import SimulatedServer
from tests.simulation.in_sync.world import SyncWorld
from tests.simulation.timeline import Timeline
from tests.simulation.trace import Trace
from tests.workload.platform import Broken

MAX_SEEDS: Final = 200
LOST: Final = "has lost"

Sabotage = Callable[[pytest.MonkeyPatch], None]


def keep_acknowledging(patch: pytest.MonkeyPatch) -> None:
    """There is no fencing: a replica goes on acknowledging its master when it is promoted."""
    drop_master = SimulatedServer.drop_master

    def drop_unless_promoted(server: SimulatedServer) -> None:
        if server.machine.in_sync is None:
            drop_master(server)

    patch.setattr(SyncMachine, "_fence", lambda machine: None)
    patch.setattr(SimulatedServer, "drop_master", drop_unless_promoted)


def forget_grants(patch: pytest.MonkeyPatch) -> None:
    """A promoted replica does not wait out the lease that it has granted."""
    patch.setattr(SyncMachine, "grant", lambda machine, now: None)


def shrink_before_recording(patch: pytest.MonkeyPatch) -> None:
    """A master stops waiting for a member as soon as it wants to remove it."""

    def update_commit(in_sync: InSyncSet, *, is_open: bool, needs_disk: bool) -> None:
        wanted = in_sync.list_wanted()
        for progress in in_sync.replicas.values():
            progress.is_required = progress.join_offset >= 0 or progress.member in wanted
        required = [progress for progress in in_sync.replicas.values() if progress.is_required]
        in_sync.commit.configure(required, is_open, needs_disk)

    patch.setattr(InSyncSet, "update_commit", update_commit)


def propose_before_waiting(patch: pytest.MonkeyPatch) -> None:
    """A master waits for a replica only once it knows that it is a member."""

    def update_commit(in_sync: InSyncSet, *, is_open: bool, needs_disk: bool) -> None:
        for run, progress in in_sync.replicas.items():
            progress.is_required = progress.join_offset >= 0 or in_sync.is_listed(run)
        required = [in_sync.replicas[member.run] for member in in_sync.record.members[1:]]
        in_sync.commit.configure(required, is_open, needs_disk)

    patch.setattr(InSyncSet, "update_commit", update_commit)


def promote_former_members(patch: pytest.MonkeyPatch) -> None:
    """A candidate goes on when it learns that it has been removed."""
    plan = SyncMachine._plan

    def plan_anyway(machine: SyncMachine) -> Record | None:
        wanted = plan(machine)
        if wanted is None and machine.request is not None and machine.in_sync is None:
            return machine._plan_promotion((machine.member,))
        return wanted

    patch.setattr(SyncMachine, "_plan", plan_anyway)


def trust_unclean_restarts(patch: pytest.MonkeyPatch) -> None:
    """A node that has crashed takes itself for the member that it was."""
    patch.setattr(SavedState, "take_runs", lambda state, *_: tuple(run.id for run in state.runs))


def skip_the_sync_before_being_alone(patch: pytest.MonkeyPatch) -> None:
    """A node proposes itself as the only member without syncing its earlier writes."""
    prepare = SyncMachine._prepare

    def prepare_without_aof(machine: SyncMachine, record: Record) -> bool:
        settings = machine.settings
        machine.settings = replace(settings, has_aof=False)
        is_prepared = prepare(machine, record)
        machine.settings = settings
        return is_prepared

    patch.setattr(SyncMachine, "_prepare", prepare_without_aof)


def reply_from_memory(patch: pytest.MonkeyPatch) -> None:
    """The only member replies before it has synced the write."""
    patch.setattr(InSyncSet, "may_be_alone", False)


def forget_accepted_values(patch: pytest.MonkeyPatch) -> None:
    """An acceptor remembers only what has been decided."""
    handle = Acceptor.handle

    def handle_and_forget(
        acceptor: Acceptor, request: VoteRequest, now: int, monitored: str | None
    ) -> VoteResponse:
        response = handle(acceptor, request, now, monitored)
        acceptor.votes[request.shard] = Vote(response.vote.record)
        return response

    patch.setattr(Acceptor, "handle", handle_and_forget)


def recover_without_waiting(patch: pytest.MonkeyPatch) -> None:
    """A member that has crashed promotes itself without hearing from the others."""

    def choose_self(record: Record, reports: Sequence[Report]) -> Report:
        return reports[0]

    patch.setattr(machine_module, "choose_successor", choose_self)


def hide_losses(patch: pytest.MonkeyPatch) -> None:
    """A recovery after a power cut never reports a loss."""
    patch.setattr(SyncMachine, "_has_survived", lambda machine, record: True)


def never_add_replicas(patch: pytest.MonkeyPatch) -> None:
    """The shard is safe, but does not recover."""
    list_wanted = InSyncSet.list_wanted

    def list_staying(in_sync: InSyncSet) -> tuple[InSyncMember, ...]:
        return tuple(each for each in list_wanted(in_sync) if each in in_sync.record.members)

    patch.setattr(InSyncSet, "list_wanted", list_staying)


def run_until_broken(faults: list[str]) -> None:
    """Run one seed after another with these faults, until one fails."""
    for seed in range(1, MAX_SEEDS):
        timeline = Timeline()
        SyncWorld(seed, Trace(timeline), timeline, faults).run()


@pytest.mark.parametrize(
    ("sabotage", "faults", "violation"),
    [
        (keep_acknowledging, ["partition"], f"stale read|two masters|{LOST}"),
        (forget_grants, ["isolate"], "stale read"),
        (shrink_before_recording, ["isolate"], f"stale read|two masters|only in the memory|{LOST}"),
        (propose_before_waiting, ["partition"], f"stale read|two masters|{LOST}"),
        (promote_former_members, ["isolate"], f"stale read|two masters|{LOST}"),
        (trust_unclean_restarts, ["power cut of all"], LOST),
        long(skip_the_sync_before_being_alone, ["kill"], "only in the memory"),
        long(reply_from_memory, ["kill"], "only in the memory"),
        (forget_accepted_values, ["partition"], "two records in one epoch"),
        long(
            recover_without_waiting, ["kill"], "although a member is running|two masters|stale read"
        ),
        (hide_losses, ["power cut of all"], "does not report it"),
        (never_add_replicas, ["kill"], "the members are"),
    ],
)
def test_a_broken_protocol_is_caught(
    monkeypatch: pytest.MonkeyPatch, sabotage: Sabotage, faults: list[str], violation: str
) -> None:
    sabotage(monkeypatch)
    # The machine's own assertions would stop it before the damage is done.
    monkeypatch.setattr(invariants, "check_state", lambda machine: None)
    monkeypatch.setattr(invariants, "check_proposal", lambda machine, record: None)
    with pytest.raises(Broken, match=violation):
        run_until_broken(faults)


@pytest.mark.parametrize(
    ("sabotage", "faults", "assertion"),
    [
        (keep_acknowledging, ["partition"], "a candidate acknowledges a master"),
        (shrink_before_recording, ["isolate"], "a master does not wait for a member"),
        (propose_before_waiting, ["partition"], "a member lacks a committed write"),
    ],
)
def test_a_broken_node_stops_itself(
    monkeypatch: pytest.MonkeyPatch, sabotage: Sabotage, faults: list[str], assertion: str
) -> None:
    sabotage(monkeypatch)
    with pytest.raises(AssertionError, match=assertion):
        run_until_broken(faults)
