"""`redis-cli --cluster reshard` changes the catalog once per slot, which must stay cheap and safe.

The costs are counted in requests to the sentinel. `cluster/managed/protocol` has the design.
"""

from __future__ import annotations

from collections import Counter

import pytest
import trio

from sentrio.cluster.protocol.message import PONG, Publication
from sentrio.cluster.protocol.state import slot_bitmap, slot_bits
from sentrio.node.client.topology import parse_view
from tests.simulation.everything import Simulation
from tests.simulation.network import End
from tests.simulation.sparse_bus import SPARSE, await_catalog, drop_links
from tests.simulation.two_shards import SLOT, STILL_KEYS, TwoShards, get_machine, run_scenario
from tests.workload.platform import Process

SLOTS_MOVED = 20


async def open_slot(cluster: TwoShards, slot: int) -> None:
    source, target = cluster.first[0], cluster.second[0]
    ids = [get_machine(node).myself.name for node in (source, target)]
    await cluster.call(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", ids[0])
    await cluster.call(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", ids[1])


async def move_empty_slot(cluster: TwoShards, slot: int) -> None:
    """Move a slot from the first shard to the second, as redis-cli does."""
    await open_slot(cluster, slot)
    name = get_machine(cluster.second[0]).myself.name
    for node in (cluster.second[0], cluster.first[0]):
        await cluster.call(node, "CLUSTER", "SETSLOT", slot, "NODE", name)


async def find_owners(cluster: TwoShards, slot: int) -> set[str]:
    """Return the IDs of the owners that the nodes report for a slot."""
    replies = [await cluster.call(node, "CLUSTER", "NODES") for node in cluster.nodes]
    return {parse_view(reply).owner(slot) for reply in replies}


def count_requests(cluster: TwoShards) -> Counter[tuple[str, bytes]]:
    """Count the nodes' requests to the sentinel from now on, by host and subcommand."""
    counts: Counter[tuple[str, bytes]] = Counter()

    def inspect(end: End, data: bytes) -> bool:
        counts.update((end.host, name) for name in (b"SYNC-CATALOG", b"SYNC-VOTE") if name in data)
        return True

    assert isinstance(cluster.platform, Simulation)
    cluster.platform.set_latency(0.0002)
    cluster.platform.tap(inspect)
    return counts


@pytest.mark.parametrize("line", ["", SPARSE])
def test_only_the_source_and_the_target_ask_the_sentinel_about_each_slot(line: str) -> None:
    async def scenario(cluster: TwoShards) -> None:
        (source, replica), (target, _) = cluster.shards
        await await_catalog(cluster)
        await drop_links(cluster)
        await move_empty_slot(cluster, 0)
        await cluster.settle()
        counts = count_requests(cluster)
        for slot in range(1, SLOTS_MOVED + 1):
            await move_empty_slot(cluster, slot)
            # `redis-cli --cluster check` may follow at once, and needs all nodes to agree.
            assert await find_owners(cluster, slot) == {get_machine(target).myself.name}
        assert counts[replica.host, b"SYNC-CATALOG"] < SLOTS_MOVED / 4
        assert counts[source.host, b"SYNC-CATALOG"] < 1.5 * SLOTS_MOVED
        assert counts[target.host, b"SYNC-CATALOG"] < 2.5 * SLOTS_MOVED  # no phase 1 of its own
        assert counts[target.host, b"SYNC-VOTE"] < SLOTS_MOVED / 4
        with trio.fail_after(1.5):
            await await_catalog(cluster)

    run_scenario(scenario, line)


def test_the_target_replies_only_after_it_has_told_the_other_nodes() -> None:
    async def scenario(cluster: TwoShards) -> None:
        viewer, target = cluster.first[1], cluster.second[0]
        name = await cluster.identify(target)
        await await_catalog(cluster)
        await open_slot(cluster, 0)
        assert isinstance(cluster.platform, Simulation)
        cluster.platform.set_latency(0.0002)
        cluster.platform.delay(target.host, cluster.sentinel.host, 0.1)
        await cluster.call(target, "CLUSTER", "SETSLOT", 0, "NODE", name)
        assert parse_view(await cluster.call(viewer, "CLUSTER", "NODES")).owner(0) == name

    run_scenario(scenario)


def test_a_router_that_waits_for_an_epoch_makes_a_node_fetch_it() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await await_catalog(cluster)
        for slot in range(3):
            await move_empty_slot(cluster, slot)
        ours, latest = (get_machine(node).catalog for node in (cluster.first[1], cluster.second[0]))
        assert ours.epoch < latest.epoch
        await cluster.call(cluster.first[1], "CLUSTER", "INFO")
        with trio.fail_after(0.1):
            await cluster.wait_until(lambda: ours.epoch == latest.epoch)

    run_scenario(scenario)


def send_claim(sender: Process, viewer: Process, slot: int, epochs_ahead: int = 1) -> None:
    """Hand a node a pong in which the sender claims one more slot, in a later epoch."""
    theirs, ours = get_machine(sender), get_machine(viewer)
    packet = theirs.packet(PONG)
    theirs.peers._extend_ping(packet, None)
    assert packet.publication is not None
    catalog, epoch, master_epoch = packet.publication
    packet.publication = Publication(catalog, epoch + epochs_ahead, master_epoch)
    packet.slots = slot_bitmap(slot_bits(packet.slots) | 1 << slot)
    link = ours.state.nodes[theirs.myself.name].inbound
    assert link is not None
    ours.receive(link, packet, ours.now)
    ours.settle(ours.now)


def test_a_claim_in_a_ping_takes_no_slot_from_a_master_and_ends_with_the_next_epoch() -> None:
    async def scenario(cluster: TwoShards) -> None:
        (owner, replica), (liar, _) = cluster.shards
        names = [get_machine(node).myself.name for node in (owner, liar)]
        await await_catalog(cluster)
        for viewer in (owner, replica):
            send_claim(liar, viewer, SLOT)
        assert get_machine(owner).catalog.is_behind
        assert await find_owners(cluster, SLOT) == set(names)
        assert await cluster.call(owner, "GET", STILL_KEYS[0]) == STILL_KEYS[0]
        await move_empty_slot(cluster, 0)
        await cluster.verify()
        assert await find_owners(cluster, SLOT) == {names[0]}

    run_scenario(scenario)


@pytest.mark.parametrize(("sender", "epochs_ahead"), [(1, 1), (0, 2)], ids=["replica", "gap"])
def test_any_other_claim_makes_a_node_fetch_the_catalog(sender: int, epochs_ahead: int) -> None:
    async def scenario(cluster: TwoShards) -> None:
        owner, viewer = cluster.first
        await await_catalog(cluster)
        send_claim(cluster.second[sender], viewer, SLOT, epochs_ahead)
        assert get_machine(viewer).catalog.is_behind
        assert await find_owners(cluster, SLOT) == {get_machine(owner).myself.name}

    run_scenario(scenario)


def test_a_node_that_the_target_cannot_reach_learns_the_last_move_from_the_sentinel() -> None:
    async def scenario(cluster: TwoShards) -> None:
        viewer, target = cluster.first[1], cluster.second[0]
        await await_catalog(cluster)
        cluster.platform.cut([target.host], [viewer.host])
        for slot in range(3):
            await move_empty_slot(cluster, slot)
        state = get_machine(viewer).state
        with trio.fail_after(1.5):
            await cluster.wait_until(lambda: state.owners[2] is not state.myself.master)

    run_scenario(scenario)
