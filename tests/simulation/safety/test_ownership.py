"""A slot moves from the first shard to the second. Only one serves it, and has all its writes."""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import pytest
import trio

from sentrio.catalog.messages import NodeReport
from sentrio.catalog.topology import TopologyDraft, format_node
from sentrio.cluster.managed.protocol.slot_moves import is_grant_valid
from sentrio.node.protocol.slots import SLOTS
from tests.simulation.everything import Node, Simulation
from tests.simulation.move_steps import ATOMIC_STEPS, fail_over, open_slot
from tests.simulation.safety.faults import (
    LATENCY_SECONDS,
    HeldTraffic,
    attempt,
    cut_power,
    get_host,
    separate,
    stall_disks,
)
from tests.simulation.safety.ledger import KEY, AppendLedger
from tests.simulation.two_shards import (
    SLOT,
    STILL_KEYS,
    TwoShards,
    get_machine,
    get_record,
    is_recorded,
    run_scenario,
)

CATALOG: Final = b"SYNC-CATALOG"


def play_move(scenario: Callable[[TwoShards, AppendLedger], Awaitable[None]], *lines: str) -> None:
    async def prepare(cluster: TwoShards) -> None:
        source, ledger = cluster.first[0], AppendLedger()
        assert isinstance(source, Node)
        source.snapshot_failure_rate = 0
        source.network.latency = LATENCY_SECONDS
        assert await ledger.write(source)
        await scenario(cluster, ledger)

    run_scenario(prepare, "cluster-node-timeout 60000", *lines)


async def move_until(
    cluster: TwoShards, step: str, act: Callable[[], object] = lambda: None
) -> None:
    """Begin an atomic move, and act at one of its steps."""
    source, target = cluster.first[0], cluster.second[0]
    reached = cluster.when(*ATOMIC_STEPS[step](source, target), act)
    words = ("SLOTSRANGE", SLOT, SLOT, "NODE", await cluster.identify(target))
    await cluster.call(source, "CLUSTER", "MIGRATESLOTS", *words)
    await cluster.wait_until(reached.is_set)


@pytest.mark.parametrize("event", ["none", "timeout", "reset", "failover", "power-cut"])
def test_a_source_that_is_cut_off_from_the_new_owner_does_not_serve(event: str) -> None:
    async def scenario(cluster: TwoShards, ledger: AppendLedger) -> None:
        source, target = cluster.first[0], cluster.second[0]
        if event != "none":
            HeldTraffic(cluster.first, [cluster.sentinel], CATALOG)
        await move_until(cluster, "taking", partial(separate, cluster.first, cluster.second))
        await ledger.verify(target)
        assert await ledger.write(target)
        await ledger.write(source)
        await ledger.verify(target)
        if event == "reset":
            assert isinstance(cluster.platform, Simulation)
            cluster.platform.reset(source.host, target.host)
        elif event == "failover":
            source.crash(power=False)
        elif event == "power-cut":
            cut_power(*cluster.first)
            for node in cluster.first:
                node.start()
            await cluster.wait_until(lambda: any(map(is_recorded, cluster.first)))
        for _ in range(6):
            for node in cluster.first:
                await ledger.read(node)
            await trio.sleep(1)

    play_move(scenario, "appendfsync no")


def test_a_replica_that_has_missed_a_move_does_not_serve_its_slot_after_a_loss() -> None:
    async def scenario(cluster: TwoShards, ledger: AppendLedger) -> None:
        (source, replica), target = cluster.first, cluster.second[0]
        HeldTraffic([replica], [cluster.sentinel], CATALOG)
        separate([replica], [source, *cluster.second])
        await cluster.wait_until(lambda: len(get_record(source).members) == 1)
        await move_until(cluster, "taken", lambda: None)
        assert await ledger.write(target)
        cut_power(source)
        await cluster.order(replica, "FAILOVER", "ACCEPT-LOSS")
        await cluster.wait_until(partial(is_recorded, replica))
        with trio.move_on_after(3):
            while True:
                await ledger.read(replica)

    play_move(scenario)


def test_a_source_grants_nothing_that_its_successor_would_serve() -> None:
    async def scenario(cluster: TwoShards, ledger: AppendLedger) -> None:
        (source, successor), target = cluster.first, cluster.second[0]
        HeldTraffic([successor], [cluster.sentinel], CATALOG)
        separate([successor], cluster.second)
        await move_until(cluster, "requested", partial(HeldTraffic, [source], [successor]))
        await trio.sleep(0.3)
        source.crash(power=False)
        await ledger.write(target)
        await cluster.wait_until(partial(is_recorded, successor))
        await ledger.read(successor, 1)

    play_move(scenario)


@pytest.mark.parametrize("revoker", ["source", "successor"])
def test_a_target_does_not_use_a_revoked_grant(revoker: str) -> None:
    async def scenario(cluster: TwoShards, ledger: AppendLedger) -> None:
        source, successor = cluster.first
        proposals = HeldTraffic(cluster.second, [cluster.sentinel], CATALOG)
        await move_until(cluster, "taking")
        if revoker == "successor":
            source.crash(power=False)
            source = successor
        await ledger.verify(source)
        assert await ledger.write(source)
        proposals.release()
        await trio.sleep(2)
        await ledger.verify(*cluster.nodes)

    play_move(scenario)


def test_a_sentinel_remembers_who_has_taken_the_slot() -> None:
    async def scenario(cluster: TwoShards, ledger: AppendLedger) -> None:
        source, target = cluster.first[0], cluster.second[0]
        await trio.sleep(3)  # until the sentinel has no other reason to save its file
        stall_disks(cluster.sentinel)

        def hide_outcome() -> None:
            separate(cluster.second, [*cluster.first, cluster.sentinel])
            cut_power(cluster.sentinel)

        await move_until(cluster, "taken", hide_outcome)
        assert await ledger.write(target)
        cluster.sentinel.start()
        await trio.sleep(5)
        await ledger.read(source)

    # Otherwise the source would refuse all reads, once the other shard is marked as failed.
    play_move(scenario, "cluster-require-full-coverage no")


def test_a_sentinel_that_is_behind_skips_no_change() -> None:
    """An older file puts the only sentinel where one of several would be after an outage."""

    async def scenario(cluster: TwoShards, ledger: AppendLedger) -> None:
        source, target = cluster.first[0], cluster.second[0]
        disk = get_host(cluster.sentinel).disk
        backup = copy.deepcopy(disk.names)
        requests = HeldTraffic(cluster.first, [cluster.sentinel], CATALOG)
        await move_until(cluster, "taking", partial(separate, cluster.first, cluster.second))
        await ledger.verify(target)
        assert await ledger.write(target)
        cut_power(cluster.sentinel)
        disk.names = backup
        cluster.sentinel.start()
        await trio.sleep(12)  # until the new owner's shard has polled the sentinel
        requests.release()
        await trio.sleep(2)
        await ledger.read(source)

    play_move(scenario)


def test_a_late_proposal_does_not_count_for_the_next_change() -> None:
    async def scenario(cluster: TwoShards, ledger: AppendLedger) -> None:
        source, target = cluster.first[0], cluster.second[0]
        late = HeldTraffic([target], [cluster.sentinel], b'"proposal":{')
        await cluster.call(target, "CONFIG", "SET", "cluster-announce-hostname", "target")
        await late.wait()
        await cluster.call(source, "CONFIG", "SET", "cluster-announce-hostname", "source")
        await trio.sleep(0.4)
        late.release()
        await trio.sleep(0.1)
        await move_until(cluster, "snapshot")
        await trio.sleep(3)
        assert await ledger.read(target), "the slot does not move"

    play_move(scenario)


def test_a_replica_of_a_dissolved_shard_does_not_pass_its_record_on() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await fail_over(cluster, cluster.second, "")
        master, (replica, other) = cluster.first[0], cluster.second
        for value in ("no", "yes") * 2:  # the second shard gets the higher epoch
            await cluster.call(replica, "CONFIG", "SET", "sync-eligible", value)
            await trio.sleep(0.5)
        replica.crash(power=False)
        name = await cluster.identify(master)
        move = "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", last, last, "NODE", name
        while get_machine(other).myself.slot_count:  # The simulation lets some snapshots fail.
            await attempt(other, move)
            await trio.sleep(0.5)
        await cluster.order(other, "CLUSTER", "REPLICATE", name)
        await trio.sleep(1)
        separate([replica], [cluster.sentinel])
        replica.start()  # it still follows its former master
        await trio.sleep(3)
        assert await cluster.route(master, "INCR", "b") == 1, "the first shard is down"

    last = SLOTS - 1
    run_scenario(scenario, split=last)


@pytest.mark.parametrize("kind", ["atomic", "keys"])
def test_moved_keys_survive_a_power_cut_of_the_target(kind: str) -> None:
    async def scenario(cluster: TwoShards, ledger: AppendLedger) -> None:
        if kind == "atomic":
            await move_until(cluster, "released")
        else:
            await cluster.call(cluster.first[0], *await open_slot(cluster), KEY)
        cut_power(*cluster.second)
        cluster.repair()
        await cluster.settle()
        await cluster.move(cluster.second, key_by_key=True)
        await ledger.verify(*cluster.nodes)

    play_move(scenario, "appendfsync no")


@pytest.mark.parametrize("side", ["source", "target"])
def test_a_handover_waits_for_the_replicas_disk(side: str) -> None:
    async def scenario(cluster: TwoShards, ledger: AppendLedger) -> None:
        _, replica = cluster.first if side == "source" else cluster.second
        await move_until(cluster, "snapshot", partial(stall_disks, replica))
        await trio.sleep(0.7)
        assert not await ledger.read(cluster.second[0], 0.05)
        await ledger.verify(*cluster.nodes)

    play_move(scenario)


def test_migrate_waits_for_the_disk_of_the_targets_replica() -> None:
    async def scenario(cluster: TwoShards, _ledger: AppendLedger) -> None:
        migrate = await open_slot(cluster)
        stall_disks(cluster.second[1])
        assert not await attempt(cluster.first[0], (*migrate, KEY))

    play_move(scenario)


def test_a_master_gives_no_slot_away_that_its_successor_would_serve() -> None:
    async def scenario(cluster: TwoShards, ledger: AppendLedger) -> None:
        (source, successor), target = cluster.first, cluster.second[0]
        await cluster.call(source, "DEL", KEY, *STILL_KEYS)
        ledger.seen.clear()
        HeldTraffic([successor], [cluster.sentinel], CATALOG)
        separate([successor], cluster.second)
        HeldTraffic([source], [successor])
        await attempt(source, ("CLUSTER", "SETSLOT", SLOT, "NODE", await cluster.identify(target)))
        source.crash(power=False)
        await cluster.wait_until(partial(is_recorded, successor))
        await trio.sleep(1)
        await ledger.write(target)
        await ledger.read(successor, 1)

    play_move(scenario)


def test_a_grant_is_void_once_its_source_has_lost_the_slot() -> None:
    async def scenario(cluster: TwoShards, _ledger: AppendLedger) -> None:
        await move_until(cluster, "taken")
        machine = get_machine(cluster.second[0])
        assert not is_grant_valid(machine.slot_moves.all[0], machine.catalog.view.topology)

    play_move(scenario)


def test_the_catalog_ignores_a_late_report_of_an_earlier_promotion() -> None:
    async def scenario(cluster: TwoShards) -> None:
        old = cluster.first[0]
        name, epoch = await cluster.identify(old), get_record(old).master_epoch
        await fail_over(cluster, cluster.first, "")
        catalog = get_machine(cluster.second[0]).catalog
        topology = catalog.view.topology
        draft, entry = TopologyDraft(topology), format_node(topology.nodes[name])
        catalog.planner._enter(
            draft, NodeReport(name, entry, entry, epoch, 0, False), catalog.view.epoch + 1
        )
        assert not draft.list_changes()

    run_scenario(scenario)
