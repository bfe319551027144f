"""Runs many seeds of each world, and checks that the worlds detect deliberate bugs.

Strings have the same hashes in each process, which makes runs reproducible.
"""

from __future__ import annotations

import os
import random
import subprocess
import sys
from contextlib import suppress
from functools import partial
from itertools import cycle
from typing import Any

import pytest
import trio

from sentrio.cluster.member.bus_auth import BusAuthenticator
from sentrio.cluster.operator.backup.attempts import Unavailable
from sentrio.cluster.operator.backup.loader import Loader
from sentrio.cluster.operator.backup.snapshot import Snapshot
from sentrio.cluster.operator.backup.write_pause import WritePause
from sentrio.cluster.protocol.slot_moves import SlotMove, SlotMoves
from sentrio.cluster.router.sessions.pubsub.subscriptions import Subscriptions
from sentrio.cluster.router.upstream.recovery import Recovery
from sentrio.cluster.transactions.protocol.messages import TransactionRequest
from sentrio.cluster.transactions.shard.component import ShardTransactions
from sentrio.node.client.errors import Unreachable
from sentrio.node.engine.command import Command
from sentrio.node.engine.session import Session
from sentrio.node.persistence.aof import ON
from sentrio.node.protocol.resp import Reply, encode_request
from sentrio.node.replication.ack_sender import AckSender
from sentrio.node.replication.acknowledgements import Acknowledgements, WaitCondition
from sentrio.node.replication.failover import WAITING, Failover
from sentrio.node.replication.history import History
from sentrio.node.replication.safeguard import Safeguard
from sentrio.node.replication.sync.replies import ReplyQueue
from sentrio.node.services.clients.pause import Pause
from sentrio.sentinel.monitor import selection
from sentrio.sentinel.monitor.election import LeaderElection
from sentrio.sentinel.monitor.state import Master, ReplicaInstance
from sentrio.testing import scale_timeout
from tests.plugins.suites import long
from tests.simulation.everything import Simulation, run_everything, run_workload
from tests.simulation.storing import StoringPeer
from tests.simulation.worlds import WORLDS
from tests.support.checkout.installation import ROOT
from tests.workload.platform import Broken
from tests.workload.sync_deployment import SyncCluster, SyncMonitored
from tests.workload.sync_rounds import SyncWorkload

# Runs the checkout's tests with the program under test.
START = """
import os, runpy, sys
sys.path.append(os.environ["SIMULATION_ROOT"])
runpy.run_module("tests.simulation", run_name="__main__", alter_sys=True)
"""
# Every world runs one seed, and these cheaper ones run more. `tests/long seeds` runs thousands.
SEEDS = {
    "cross-slot": 5,
    "disks": 8,
    "replication": 8,
    "sync": 8,
}
FIRST_SEEDS = {
    "backups": 3,  # with JSON documents in a backup
    "everything-sync": 22,  # a small deployment
    "failovers": 2,  # a shorter run
    "rejoins": 2,  # a shorter run
    "shop": 3,  # with protected-control
}
MAX_SEEDS = 150
MAX_OUTPUT = 20_000


def simulate(world: str, seeds: int) -> list[str]:
    """Run some seeds of a world in a new process. Assert success, and return their traces."""
    words = ["--world", world, "--first", str(FIRST_SEEDS.get(world, 1)), "--seeds", str(seeds)]
    done = subprocess.run(
        [sys.executable, "-P", "-c", START, *words, "--trace"],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env={**os.environ, "PYTHONHASHSEED": "0", "SIMULATION_ROOT": str(ROOT)},
        check=False,
    )
    assert done.returncode == 0, done.stdout[-MAX_OUTPUT:]
    *trace, _, summary = done.stdout.splitlines()
    assert summary.startswith(f"{world}: {seeds} seeds")
    assert len(trace) > 10
    return trace


@pytest.mark.quick("replication")
@pytest.mark.timeout(scale_timeout(900))
@pytest.mark.parametrize("world", WORLDS)
def test_each_world_keeps_its_invariants(world: str) -> None:
    simulate(world, SEEDS.get(world, 1))


@pytest.mark.timeout(scale_timeout(900))
@pytest.mark.long_except("replication")
@pytest.mark.parametrize("world", WORLDS)
def test_a_seed_gives_the_same_trace_each_time(world: str) -> None:
    assert simulate(world, 1) == simulate(world, 1)


def _keep_id(history: History) -> None:
    """Promote a replica without a new history."""
    history.ancestors = history.lineage


def _count_sent(acknowledgements: Acknowledgements, aim: WaitCondition) -> int:
    """Count the replicas that the data were sent to."""
    replicas = acknowledgements._feed.replicas.values()
    return sum(replica.streaming and replica.position >= aim.position for replica in replicas)


def _trust_the_log(acknowledgements: Acknowledgements, aim: WaitCondition) -> bool:
    """Consider a write that is in the log as being on disk."""
    return acknowledgements._aof.state == ON


def _tell_all(report: AckSender, is_complete: bool = True) -> bytes:
    """Report that the log has everything that is in memory."""
    position = b"%d" % report._history.offset
    return encode_request([b"REPLCONF", b"ACK", position, b"FACK", position])


def _hand_over_at_once(failover: Failover) -> None:
    """Hand over the role to the replica that lacks most."""
    replicas = failover._master_side.replicas
    if failover.state == WAITING and replicas:
        last = min(replicas, key=lambda replica: replica.offset)
        failover._target = last.host, last.port
        failover._hand_over()


def _vote_for_all(election: LeaderElection, master: Master, epoch: int, run_id: str) -> None:
    """Vote for every sentinel that asks."""
    context = election._context
    context.learn_epoch(master, epoch)
    master.leader = run_id
    master.leader_epoch = epoch
    context.save()


def _rank_by_id(replica: ReplicaInstance) -> tuple[int, str]:
    """Rank replicas without regard to their offsets."""
    return replica.priority, replica.run_id


def _pause_nothing(moves: SlotMoves) -> None:
    """Let clients write to slots that are changing their owner."""


def _mix_old_keys(peer: StoringPeer, move: SlotMove) -> int:
    """Import slots although their old keys are still being deleted."""
    return 0


def run_until_broken(world: str) -> None:
    """Run one seed after another until one fails."""
    for seed in range(1, MAX_SEEDS):
        WORLDS[world](seed, None)


@pytest.mark.interpreted
@pytest.mark.parametrize(
    ("world", "part", "method", "lie"),
    [
        ("replication", History, "fork", _keep_id),
        long("replication", Acknowledgements, "_count", _count_sent),
        long("replication", Acknowledgements, "_is_fsynced_locally", _trust_the_log),
        long("replication", AckSender, "encode_ack", _tell_all),
        long("replication", Failover, "_check", _hand_over_at_once),
        long("sentinel", LeaderElection, "vote", _vote_for_all),
        long("sentinel", selection, "_rank", _rank_by_id),
        ("moves", SlotMoves, "apply_pauses", _pause_nothing),
        long("moves", StoringPeer, "find_leftovers", _mix_old_keys),
    ],
)
def test_simulation_detects_an_injected_bug(
    monkeypatch: pytest.MonkeyPatch, world: str, part: object, method: str, lie: object
) -> None:
    """Check that the simulation fails if a part of the program has a deliberate bug."""
    monkeypatch.setattr(part, method, lie)
    with pytest.raises(Broken):
        run_until_broken(world)


@pytest.mark.long
def test_the_workload_finds_a_router_that_resends_every_write(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Recovery, "_recover_reply", lambda *_: None)
    # A repeated write can first show in a read whose keys no longer agree.
    with pytest.raises(Broken, match=r"twice|both get|not of one instant|not atomic"):
        run_until_broken("kills")


@pytest.mark.long
@pytest.mark.interpreted
def test_the_workload_finds_a_router_that_drops_a_subscribers_replies(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(
        Subscriptions, "_disconnect", lambda _, subscriber: subscriber.client.session.close()
    )
    with pytest.raises(Broken, match="sharer"):
        run_until_broken("kills")


@pytest.mark.long
def test_the_workload_finds_a_backup_without_a_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    fork, delays = Snapshot.fork, cycle([0.0, 0.4])

    async def fork_late(snapshot: Snapshot) -> int:
        """Let the masters fork at different times, so that a commit fits in between."""
        await trio.sleep(next(delays))
        return await fork(snapshot)

    monkeypatch.setattr(Snapshot, "fork", fork_late)
    monkeypatch.setattr(WritePause, "run", lambda _, work: work())
    with pytest.raises(Broken, match="a backup"):
        run_until_broken("backups")


@pytest.mark.long
def test_the_workload_finds_a_restore_that_ignores_errors(monkeypatch: pytest.MonkeyPatch) -> None:
    send_window = Loader._send_window

    async def send_once(*arguments: Any) -> None:
        with suppress(Unavailable, Unreachable):
            await send_window(*arguments)

    monkeypatch.setattr(Loader, "_send_window", send_once)
    with pytest.raises(Broken, match="a restore"):
        run_until_broken("backups")


@pytest.mark.long
@pytest.mark.interpreted
def test_the_workload_finds_transactions_without_locks(monkeypatch: pytest.MonkeyPatch) -> None:
    receive = ShardTransactions.receive

    def unlock(
        shard: ShardTransactions, link: Session, request: TransactionRequest, obstacle: bytes
    ) -> bytes:
        """Drop the locks of a prepared part."""
        reply = receive(shard, link, request, obstacle)
        if request.txid in shard.participant.prepared:
            shard.participant.locks.release(request.txid)
            shard.participant.locks.restore(request.txid, {})
        return reply

    monkeypatch.setattr(ShardTransactions, "receive", unlock)
    with pytest.raises(Broken, match=r"not atomic|not strictly serializable|rolled back|differ"):
        run_until_broken("commits")


@pytest.mark.long
@pytest.mark.interpreted
def test_the_workload_finds_a_prepare_without_fsync(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ReplyQueue, "require_durability", lambda *_: None)
    with pytest.raises(Broken, match=r"not atomic|is lost|rolled back"):
        run_until_broken("commits")


def run_cluster(seed: int, plan: list[list[str]]) -> None:
    """Run these rounds of faults in a cluster with synchronous replication and a secret."""

    def make(platform: Simulation) -> SyncWorkload:
        cluster = SyncCluster(platform, random.Random(seed), "always")
        cluster.secure("first")
        return SyncWorkload(cluster)

    run_workload(seed, None, make, plan)


@pytest.mark.long
def test_the_secret_of_the_bus_changes_while_a_node_is_killed() -> None:
    run_cluster(1, [["change secret"], ["intrude"], ["change secret", "kill"]])


@pytest.mark.long
def test_the_workload_finds_a_bus_that_admits_everyone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(BusAuthenticator, "configure", lambda *_: None)
    with pytest.raises(Broken, match="without the secret"):
        run_cluster(1, [["change secret"], ["intrude"]])


def repeat_fault(name: str) -> None:
    """Run the workload with one kind of fault until a seed fails."""
    for seed in range(1, 10):
        run_everything(seed, None, [[name]])


@pytest.mark.long
def test_the_workload_finds_a_replica_that_gives_up_the_only_copy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Safeguard, "make_claim", lambda safeguard: None)
    monkeypatch.setattr(Safeguard, "accepts", lambda safeguard, handshake, master: True)
    with pytest.raises(Broken, match="lost"):
        repeat_fault("restart empty")


@pytest.mark.long
def test_the_workload_finds_a_held_write_that_outlives_its_client(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    guard = Pause.guard

    def hold_for_good(pause: Pause, session: Session, command: Command, argv: list[bytes]) -> Reply:
        reply = guard(pause, session, command, argv)
        if session.blocked is not None:
            session.blocked.is_paused = False
        return reply

    monkeypatch.setattr(Pause, "guard", hold_for_good)
    with pytest.raises(Broken, match="was held"):
        repeat_fault("pause")


def test_the_workload_finds_that_synchronous_replication_is_off() -> None:
    def make(seed: int, simulation: Simulation) -> SyncWorkload:
        # The fault draws from this source whether to pause writes, which then cannot be lost.
        deployment = SyncMonitored(simulation, random.Random(seed), "always")
        deployment.is_switched_on = False
        return SyncWorkload(deployment)

    def partition_until_broken() -> None:
        for seed in range(1, 10):
            run_workload(seed, None, partial(make, seed), [["isolate master"]])

    with pytest.raises(Broken, match=r"is lost|is stale|rolled back|but the reply was"):
        partition_until_broken()
