"""Servers' folders are put back from a snapshot that is older than a slot move. No key is lost.

The operator does nothing but what `sentrio status` and `sentrio cluster check` say.
"""

from __future__ import annotations

import copy
import random
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Final, cast

import pytest
import trio

from sentrio.cluster.operator.admin.membership import del_node
from sentrio.cluster.operator.backup.attempts import Unavailable
from sentrio.cluster.operator.backup.servers import Servers
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.diagnosis import diagnose_guarantees
from sentrio.cluster.operator.model.errors import EXPECTED_ERRORS, Failed, Refused
from sentrio.cluster.operator.model.local.plan import ClusterPlan
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.remedies import format_request
from sentrio.cluster.operator.resharding.fixing import fix
from sentrio.cluster.operator.resharding.move_options import MoveOptions
from sentrio.cluster.operator.up.formation import reconcile
from sentrio.cluster.protocol.state import slot_bits
from sentrio.node.client.address import Address
from sentrio.node.client.errors import ErrorReply
from sentrio.node.protocol.slots import SLOTS, find_ranges
from tests.simulation.everything import Node
from tests.simulation.move_steps import ATOMIC_STEPS, fail_over, has_keys, open_slot
from tests.simulation.routed import Scene
from tests.simulation.safety.faults import HeldTraffic, attempt, cut_power, get_host
from tests.simulation.two_shards import (
    SLOT,
    STILL_KEYS,
    TwoShards,
    get_machine,
    get_record,
    is_recorded,
    run_scenario,
)
from tests.workload.deployment import NotYet, Shard
from tests.workload.platform import Process

PROPOSAL: Final = b'"proposal":{"since"'
NEW_KEY: Final = b"{b}new"
LINES: Final = ("appendfsync always", "cluster-require-full-coverage no")


class Snapshot:
    """The volumes of some servers at one instant."""

    def __init__(self, servers: Sequence[Process]) -> None:
        disks = {server: get_host(server).disk for server in servers}
        self._contents = {s: copy.deepcopy((d.names, d.folders)) for s, d in disks.items()}

    def restore(self, *servers: Process) -> None:
        """Stop these servers, and put their volumes back."""
        cut_power(*servers)
        for server in servers:
            disk = get_host(server).disk
            disk.names, disk.folders = copy.deepcopy(self._contents[server])


async def take_cold_snapshot(cluster: TwoShards) -> Snapshot:
    """Copy all volumes while the servers are stopped, and start those again."""
    servers = [cluster.sentinel, *cluster.nodes]
    cut_power(*servers)
    snapshot = Snapshot(servers)
    start(*servers)
    await cluster.settle()
    return snapshot


def start(*servers: Process) -> None:
    for server in servers:
        server.start()


def is_ready(node: Process) -> bool:
    return isinstance(node, Node) and node.ready


def open_pool(cluster: TwoShards, entry: Process) -> closing[NodePool]:
    address = Address(entry.host, cluster.platform.port)
    return closing(NodePool(cluster.platform.connector, address, cluster.credentials, 1))


async def read_problems(cluster: TwoShards, entry: Process) -> str:
    with open_pool(cluster, entry) as pool, suppress(*EXPECTED_ERRORS):
        return "\n".join(each.text for each in diagnose_guarantees(await pool.survey()))
    return ""


async def follow_advice(cluster: TwoShards, *shards: Shard) -> None:
    """Send FAILOVER ACCEPT-LOSS where the tools ask for it, until these shards have masters."""

    async def act() -> None:
        for shard in shards:
            if not any(map(is_recorded, shard)):
                problems = await read_problems(cluster, shard[0])
                for node in shard:
                    address = Address(node.host, cluster.platform.port)
                    command = format_request(address, "FAILOVER ACCEPT-LOSS")
                    if f"lose any later writes: {command}" in problems:
                        await cluster.call(node, "FAILOVER", "ACCEPT-LOSS")
                raise NotYet(f"the shard of {shard[0].name} has no master: {problems}")

    await cluster.insist(act)


def find_master(shard: Shard) -> Process:
    return next(filter(is_recorded, shard))


def find_owner(cluster: TwoShards) -> Shard:
    owner = get_machine(cluster.nodes[0]).state.owners[SLOT]
    assert owner is not None
    return next(each for each in cluster.shards if get_machine(each[0]).myself.shard == owner.shard)


async def give_up_lost_shards(cluster: TwoShards, entry: Process) -> None:
    async def act() -> None:
        with open_pool(cluster, entry) as pool, trio.fail_after(60):
            try:
                _, is_repaired = await fix(pool, MoveOptions(), True, Display(yes=True))
            except EXPECTED_ERRORS as error:
                raise NotYet(str(error)) from None
        if not is_repaired:
            raise NotYet("problems remain")

    await cluster.insist(act)


async def verify(cluster: TwoShards, home: Shard) -> None:
    """Check that the keys are in ``home`` alone, and that no question is left in the catalog."""
    await cluster.settle()
    views = [get_machine(node).catalog.view for node in cluster.nodes]
    await cluster.wait_until(lambda: not any(view.topology.inventories for view in views))
    await cluster.settle()
    owner = find_owner(cluster)
    assert await cluster.call(find_master(owner), "MGET", *STILL_KEYS) == STILL_KEYS
    assert owner is home

    def is_confined() -> bool:
        # A spare replica may have migrated to the other shard.
        shard = get_machine(home[0]).myself.shard
        members = [node for node in cluster.nodes if get_machine(node).myself.shard == shard]
        return len(members) == len(home) and members == [n for n in cluster.nodes if has_keys(n)]

    await cluster.wait_until(is_confined)


async def merge_strays(cluster: TwoShards, holder: Process) -> None:
    """Run `sentrio cluster fix`, once this master has compared its log with the owner's."""
    shard = get_machine(holder).shard
    await cluster.wait_until(lambda: shard.is_registered and not shard.retained)
    await cluster.settle()
    with open_pool(cluster, holder) as pool:
        await fix(pool, MoveOptions(), False, Display(yes=True))


async def add_shard(cluster: TwoShards) -> Shard:
    """Add a master without a replica, and give it the last slot."""
    node = cluster.create("c1", "node", cluster.node_directives)
    node.start()
    for other in cluster.nodes:
        await cluster.meet(node, other)
    cluster.nodes.append(node)
    cluster.shards.append([node])
    await cluster.settle()
    await move_whole(cluster, SLOTS - 1, cluster.second, [node])
    return [node]


async def move_whole(cluster: TwoShards, slot: int, source: Shard, target: Shard) -> None:
    heir = next(node for node in target if get_machine(node).myself.is_master)
    state = get_machine(heir).state

    async def act() -> None:
        if state.owners[slot] is not state.myself:
            words = ("SLOTSRANGE", slot, slot, "NODE", state.myself.name)
            await cluster.call(find_master(source), "CLUSTER", "MIGRATESLOTS", *words)
            raise NotYet("the slot has not moved")

    await cluster.insist(act)
    await cluster.settle()


def play_after_move(
    scenario: Callable[[TwoShards, Snapshot], Awaitable[None]],
    *,
    key_by_key: bool = False,
    secret: str = "",
    password: str = "",
) -> None:
    """Take a snapshot, move ``SLOT`` to the second shard, and run a scenario."""

    async def prepare(cluster: TwoShards) -> None:
        snapshot = await take_cold_snapshot(cluster)
        await cluster.move(cluster.second, key_by_key=key_by_key)
        await verify(cluster, cluster.second)
        await scenario(cluster, snapshot)

    run_scenario(prepare, *LINES, secret=secret, password=password)


@pytest.mark.long_except("atomic", "keys")
@pytest.mark.parametrize("kind", ["atomic", "keys", "passwords", "sentinel-too"])
def test_slots_return_to_the_shard_that_has_their_keys(kind: str) -> None:
    async def scenario(cluster: TwoShards, snapshot: Snapshot) -> None:
        servers = [*cluster.nodes, *([cluster.sentinel] if kind == "sentinel-too" else [])]
        snapshot.restore(*servers)
        start(*servers)
        await follow_advice(cluster, *cluster.shards)
        await verify(cluster, cluster.first)
        await cluster.move(cluster.second, key_by_key=False)
        await verify(cluster, cluster.second)

    secret, password = ("secret", "password") if kind == "passwords" else ("", "")
    play_after_move(scenario, key_by_key=kind == "keys", secret=secret, password=password)


def test_a_restored_sentinel_moves_no_slot_back() -> None:
    async def scenario(cluster: TwoShards, snapshot: Snapshot) -> None:
        cut_power(*cluster.nodes)
        snapshot.restore(cluster.sentinel)
        start(cluster.sentinel, *cluster.nodes)
        await follow_advice(cluster, *cluster.shards)
        await verify(cluster, cluster.second)

    play_after_move(scenario)


def test_a_restored_source_deletes_its_copy_once_the_owner_has_confirmed_the_import() -> None:
    async def scenario(cluster: TwoShards, snapshot: Snapshot) -> None:
        await cluster.order(find_master(cluster.second), "SET", NEW_KEY, 1)
        cut_power(*cluster.second)
        snapshot.restore(*cluster.first)
        start(*cluster.first)
        await follow_advice(cluster, cluster.first)
        await trio.sleep(5)
        source = find_master(cluster.first)
        assert has_keys(source)
        assert not await attempt(source, ("GET", STILL_KEYS[0]))
        owner = get_machine(source).state.owners[SLOT]
        assert owner is not None
        reply = await cluster.route(source, "CLUSTER", "SETSLOT", SLOT, "IMPORTING", owner.name)
        assert isinstance(reply, ErrorReply)
        assert "keeps old keys" in reply.text
        start(*cluster.second)
        await verify(cluster, cluster.second)
        assert await cluster.route(source, "GET", NEW_KEY) == b"1"

    play_after_move(scenario)


def test_a_source_that_is_restored_unnoticed_serves_no_slot_that_has_moved() -> None:
    """The sentinels cannot tell a snapshot of running nodes from a power cut."""

    async def scenario(cluster: TwoShards) -> None:
        snapshot = Snapshot(cluster.first)
        await cluster.move(cluster.second, key_by_key=False)
        snapshot.restore(*cluster.first)
        proposals = HeldTraffic(cluster.nodes, [cluster.sentinel], PROPOSAL)
        start(*cluster.first)
        await cluster.wait_until(lambda: any(map(is_recorded, cluster.first)))
        with trio.move_on_after(3):
            while True:
                assert not await attempt(find_master(cluster.first), ("SET", NEW_KEY, 1))
        proposals.release()
        await verify(cluster, cluster.second)

    run_scenario(scenario, *LINES)


async def restore_target(cluster: TwoShards, snapshot: Snapshot) -> Process:
    """Restore the second shard alone, and return its master once that serves ``SLOT`` again."""
    snapshot.restore(*cluster.second)
    start(*cluster.second)
    await follow_advice(cluster, cluster.second)
    target = find_master(cluster.second)
    assert await cluster.order(target, "EXISTS", *STILL_KEYS) == 0
    return target


@pytest.mark.parametrize("is_written", [False, True], ids=["unused", "written"])
def test_shards_that_are_restored_one_after_the_other_keep_all_keys(is_written: bool) -> None:
    async def scenario(cluster: TwoShards, snapshot: Snapshot) -> None:
        target = await restore_target(cluster, snapshot)
        if is_written:
            await cluster.order(target, "SET", NEW_KEY, 1)
        await cluster.settle()
        target.crash(power=False)  # its successor must know that the slot is incomplete
        snapshot.restore(*cluster.first)
        await cluster.wait_until(lambda: any(map(is_recorded, cluster.second)))
        start(target, *cluster.first)
        await follow_advice(cluster, cluster.first)
        if is_written:
            source = find_master(cluster.first)
            await merge_strays(cluster, source)
            assert await cluster.route(source, "GET", NEW_KEY) == b"1"
        await verify(cluster, cluster.second if is_written else cluster.first)

    play_after_move(scenario)


@pytest.mark.long_except("returns")
@pytest.mark.parametrize("source", ["returns", "is-lost"])
def test_a_restored_target_serves_no_slot_whose_keys_an_absent_shard_may_have(source: str) -> None:
    async def scenario(cluster: TwoShards, snapshot: Snapshot) -> None:
        snapshot.restore(*cluster.nodes)
        start(*cluster.second)
        await follow_advice(cluster, cluster.second)
        await trio.sleep(5)
        target = find_master(cluster.second)
        assert await attempt(target, ("SET", "a", 1)), "the other slots are down"
        assert not await attempt(target, ("SET", NEW_KEY, 1))
        assert not await attempt(target, ("CLUSTER", "ADDSLOTS", SLOT))
        problems = await read_problems(cluster, target)
        assert re.search(f"the slots {SLOT},.*{cluster.first[0].host}.*cluster fix", problems)
        if source == "returns":
            start(*cluster.first)
            await follow_advice(cluster, cluster.first)
            await verify(cluster, cluster.first)
        else:
            with open_pool(cluster, target) as pool:
                await fix(pool, MoveOptions(), True, Display(yes=True))
            assert await attempt(target, ("SET", NEW_KEY, 1))

    play_after_move(scenario)


def test_an_answer_from_before_the_restore_deletes_nothing() -> None:
    async def scenario(cluster: TwoShards, snapshot: Snapshot) -> None:
        owner = find_master(cluster.second)
        inventories = get_machine(owner).catalog.view.topology.inventories
        stopped = cluster.when(
            owner,
            lambda: any(each.complete for each in inventories.values()),
            partial(cut_power, *cluster.first),
        )
        snapshot.restore(*cluster.first)
        start(*cluster.first)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(follow_advice, cluster, cluster.first)
            await cluster.wait_until(stopped.is_set)
            nursery.cancel_scope.cancel()
        snapshot.restore(*cluster.nodes)
        for shard in cluster.shards:
            start(*shard)
            await follow_advice(cluster, shard)
            await trio.sleep(3)
        await verify(cluster, cluster.first)

    play_after_move(scenario)


@pytest.mark.long_except("source-failover", "target-power-cut")
@pytest.mark.parametrize("fault", ["failover", "power-cut"])
@pytest.mark.parametrize("side", ["source", "target"])
def test_a_shard_fails_while_it_waits_for_the_other(side: str, fault: str) -> None:
    async def scenario(cluster: TwoShards, snapshot: Snapshot) -> None:
        early, late = cluster.shards if side == "source" else reversed(cluster.shards)
        snapshot.restore(*cluster.nodes)
        start(*early)
        await follow_advice(cluster, early)
        await trio.sleep(5)
        victims = [find_master(early)] if fault == "failover" else early
        cut_power(*victims)
        if fault == "failover":
            await cluster.wait_until(lambda: any(map(is_recorded, early)))
        start(*victims, *late)
        await follow_advice(cluster, *cluster.shards)
        await verify(cluster, cluster.first)

    play_after_move(scenario)


@pytest.mark.long_except("before-both")
@pytest.mark.parametrize("home", [0, 1], ids=["before-both", "between"])
def test_slots_return_across_several_moves(home: int) -> None:
    async def scenario(cluster: TwoShards) -> None:
        await add_shard(cluster)
        snapshots = []
        for source, target in zip(cluster.shards, cluster.shards[1:], strict=False):
            snapshots.append(await take_cold_snapshot(cluster))
            await move_whole(cluster, SLOT, source, target)
        snapshots[home].restore(*cluster.nodes)
        # The shard with the keys is the last to answer.
        for shard in sorted(cluster.shards, key=lambda shard: shard is cluster.shards[home]):
            start(*shard)
            await follow_advice(cluster, shard)
            await trio.sleep(3)
        await verify(cluster, cluster.shards[home])

    run_scenario(scenario, *LINES)


@pytest.mark.long_except("granting", "taken")
@pytest.mark.parametrize("step", list(ATOMIC_STEPS))
def test_a_snapshot_from_the_middle_of_an_atomic_move_has_all_keys(step: str) -> None:
    """The slot moves on afterwards, so the catalog names neither side of the first move."""

    async def scenario(cluster: TwoShards) -> None:
        third = await add_shard(cluster)
        snapshots: list[Snapshot] = []
        node, condition = ATOMIC_STEPS[step](cluster.first[0], cluster.second[0])
        cluster.when(node, condition, lambda: snapshots.append(Snapshot(cluster.nodes)))
        await move_whole(cluster, SLOT, cluster.first, cluster.second)
        await move_whole(cluster, SLOT, cluster.second, third)
        snapshots[0].restore(*cluster.nodes)
        start(*cluster.nodes)
        await follow_advice(cluster, *cluster.shards)
        await cluster.wait_until(lambda: all(map(is_ready, cluster.nodes)))
        await cluster.settle()
        await verify(cluster, cluster.find_home())

    run_scenario(scenario, *LINES)


def test_a_finished_import_is_kept_although_the_log_lacks_the_catalogs_decision() -> None:
    async def scenario(cluster: TwoShards) -> None:
        third = await add_shard(cluster)
        proposal = HeldTraffic(cluster.second, [cluster.sentinel], PROPOSAL)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(move_whole, cluster, SLOT, cluster.first, cluster.second)
            await cluster.wait_until(get_machine(cluster.second[0]).slot_moves.list_prepared)
            snapshot = Snapshot([*cluster.second, *third])
            proposal.release()
        await move_whole(cluster, SLOT, cluster.second, third)
        snapshot.restore(*cluster.second, *third)
        for shard in (cluster.second, third):
            start(*shard)
            await follow_advice(cluster, shard)
            await trio.sleep(3)
        await verify(cluster, cluster.second)

    run_scenario(scenario, *LINES)


def test_a_snapshot_from_the_middle_of_a_move_key_by_key_has_all_keys() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await cluster.call(cluster.first[0], *await open_slot(cluster), STILL_KEYS[0])
        snapshot = Snapshot(cluster.nodes)
        await cluster.move(cluster.second, key_by_key=True)
        snapshot.restore(*cluster.nodes)
        start(*cluster.nodes)
        await follow_advice(cluster, *cluster.shards)
        await cluster.settle()
        assert cluster.find_home() is cluster.first
        for key in STILL_KEYS:
            assert await cluster.route(cluster.nodes[0], "GET", key) == key
        await cluster.move(cluster.second, key_by_key=True)
        await verify(cluster, cluster.second)

    run_scenario(scenario, *LINES)


@pytest.mark.parametrize("sent", [len(STILL_KEYS), 1], ids=["all-keys", "one-key"])
def test_a_slot_returns_to_its_importer_if_the_source_has_handed_it_over(sent: int) -> None:
    async def scenario(cluster: TwoShards) -> None:
        await cluster.call(cluster.first[0], *await open_slot(cluster), *STILL_KEYS[:sent])
        during = Snapshot(cluster.nodes)
        await cluster.move(cluster.second, key_by_key=True)
        await cluster.settle()
        after = Snapshot(cluster.first)
        await cluster.move(cluster.first, key_by_key=True)
        during.restore(*cluster.second)
        after.restore(*cluster.first)
        start(*cluster.nodes)
        await follow_advice(cluster, *cluster.shards)
        await cluster.settle()
        assert await cluster.route(cluster.nodes[0], "GET", STILL_KEYS[0]) == STILL_KEYS[0]
        if sent < len(STILL_KEYS):
            # The importer must not vouch for the keys that it has never received.
            during.restore(*cluster.first)
            start(*cluster.first)
            await follow_advice(cluster, cluster.first)
            await merge_strays(cluster, find_master(cluster.first))
        await verify(cluster, cluster.second)

    run_scenario(scenario, *LINES)


def test_a_shard_that_had_no_slots_in_the_snapshot_gives_its_slots_back() -> None:
    async def scenario(cluster: TwoShards) -> None:
        snapshot = await take_cold_snapshot(cluster)
        await cluster.move(cluster.second, key_by_key=False)
        await cluster.settle()
        snapshot.restore(*cluster.nodes)
        start(*cluster.nodes)
        await follow_advice(cluster, *cluster.shards)
        await cluster.wait_until(lambda: all(map(is_ready, cluster.nodes)))
        await verify(cluster, cluster.first)

    run_scenario(scenario, *LINES, split=SLOTS)


async def begin_move(cluster: TwoShards, first: int, last: int) -> None:
    """Have the first shard move a range of slots to the second."""
    source, target = find_master(cluster.first), find_master(cluster.second)
    words = ("SLOTSRANGE", first, last, "NODE", await cluster.identify(target))
    get_host(source).snapshot_failure_rate = 0
    await cluster.call(source, "CLUSTER", "MIGRATESLOTS", *words)


async def dissolve_first_shard(cluster: TwoShards, *, removes_nodes: bool) -> None:
    """Move all slots to the second shard, which the first one's nodes then join or leave."""
    source, target = find_master(cluster.first), find_master(cluster.second)
    names = [await cluster.identify(node) for node in cluster.first]
    await begin_move(cluster, *find_ranges(slot_bits(get_machine(source).myself.slots))[0])
    await cluster.wait_until(lambda: len(get_machine(target).myself.replicas) == 3)
    await cluster.settle()
    if removes_nodes:
        for name in names:
            with open_pool(cluster, target) as pool:
                await del_node(pool, name, False, MoveOptions(), Display(yes=True))
        await cluster.wait_until(lambda: len(get_record(target).members) == 2)


@pytest.mark.long_except("late")
@pytest.mark.parametrize("fate", ["replicas", "removed", "late"])
def test_a_shard_that_was_dissolved_gets_its_slots_back(fate: str) -> None:
    async def scenario(cluster: TwoShards) -> None:
        snapshot = await take_cold_snapshot(cluster)
        source = find_master(cluster.first)
        await dissolve_first_shard(cluster, removes_nodes=fate == "removed")
        snapshot.restore(*cluster.nodes)
        if fate == "late":
            # The catalog still calls the source a replica of the target, whose keys are others.
            start(*(node for node in cluster.nodes if node is not source))
            await trio.sleep(3)
            start(source)
        else:
            start(*cluster.nodes)
        await follow_advice(cluster, cluster.second)
        for node in cluster.first if fate == "removed" else []:
            await cluster.meet(find_master(cluster.second), node)
        await follow_advice(cluster, cluster.first)
        await verify(cluster, cluster.first)

    run_scenario(scenario, *LINES)


async def strand_first_shard(
    cluster: TwoShards, snapshot: Snapshot, *, removes_nodes: bool = True
) -> Process:
    """Dissolve the first shard, restore all nodes, and start the second. Return its master."""
    await dissolve_first_shard(cluster, removes_nodes=removes_nodes)
    cut_power(*cluster.first)
    await trio.sleep(5)  # the shard drops them from its in-sync set, in virtual time
    snapshot.restore(*cluster.nodes)
    start(*cluster.second)
    await follow_advice(cluster, cluster.second)
    await trio.sleep(5)
    return find_master(cluster.second)


@pytest.mark.parametrize("fate", ["removed", "replicas"])
def test_slots_are_down_until_the_node_with_their_restored_folder_returns(fate: str) -> None:
    async def scenario(cluster: TwoShards) -> None:
        snapshot = await take_cold_snapshot(cluster)
        await strand_first_shard(cluster, snapshot, removes_nodes=fate == "removed")
        cut_power(*cluster.second)
        start(*cluster.second)
        await follow_advice(cluster, cluster.second)
        await trio.sleep(5)
        master = find_master(cluster.second)
        assert str(await cluster.route(master, "GET", STILL_KEYS[0])).startswith("CLUSTERDOWN")
        assert await attempt(master, ("SET", "a", 1)), "the other slots are down"
        assert re.search("slots 0-8191.*--accept-loss 0-8191", await read_problems(cluster, master))
        start(*cluster.first)
        for node in cluster.first:
            await cluster.meet(master, node)
        await follow_advice(cluster, cluster.first)
        await verify(cluster, cluster.first)

    run_scenario(scenario, *LINES)


def test_a_slot_is_down_if_the_source_of_its_unfinished_import_has_left() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await cluster.call(cluster.first[0], *await open_slot(cluster), STILL_KEYS[0])
        snapshot = Snapshot(cluster.nodes)
        await cluster.move(cluster.second, key_by_key=True)
        await cluster.move(cluster.first, key_by_key=False)
        await cluster.settle()
        master = await strand_first_shard(cluster, snapshot, removes_nodes=False)
        assert str(await cluster.route(master, "GET", STILL_KEYS[1])).startswith("CLUSTERDOWN")

    run_scenario(scenario, *LINES)


def test_no_backup_is_taken_while_slots_are_stranded() -> None:
    async def scenario(cluster: TwoShards) -> None:
        master = await strand_first_shard(cluster, await take_cold_snapshot(cluster))
        with open_pool(cluster, master) as pool:
            servers = await Servers.connect(pool)
            with pytest.raises(Unavailable, match="lacks the keys of the slots 0-8191"):
                await servers.find_masters()

    run_scenario(scenario, *LINES)


def test_a_router_counts_no_keys_while_slots_are_stranded() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await strand_first_shard(cluster, await take_cold_snapshot(cluster))
        scene = Scene(cluster, "router-timeout 1000")
        scene.router.start()
        await cluster.order(scene.router, "SET", "a", 1)
        with scene.connect() as client:
            for request in (["GET", STILL_KEYS[0]], ["DBSIZE"], ["KEYS", "*"]):
                assert str((await client.pipeline([request]))[0]).startswith("CLUSTERDOWN")

    run_scenario(scenario, *LINES)


def test_the_loss_of_stranded_slots_is_accepted_only_by_name() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await begin_move(cluster, 0, SLOT - 2)  # `fix` counts the keys of each slot that is left
        await cluster.settle()
        master = await strand_first_shard(cluster, await take_cold_snapshot(cluster))
        with open_pool(cluster, master) as pool:
            for named in ([], [SLOT]):
                with pytest.raises(Refused, match=f"--accept-loss {SLOT - 1}-{SLOT}"):
                    await fix(pool, MoveOptions(), True, Display(yes=True), named)
            await fix(pool, MoveOptions(), False, Display(yes=True), [SLOT - 1, SLOT])
        assert await cluster.call(master, "GET", STILL_KEYS[0]) is None
        # Should the node turn up after all, its keys are still wanted.
        start(*cluster.first)
        for node in cluster.first:
            await cluster.meet(master, node)
        await follow_advice(cluster, cluster.first)
        await verify(cluster, cluster.first)

    run_scenario(scenario, *LINES, split=SLOT + 1)


def test_a_resize_keeps_the_folders_that_stranded_slots_need_and_brings_them_back(
    tmp_path: Path,
) -> None:
    async def scenario(cluster: TwoShards) -> None:
        master = await strand_first_shard(cluster, await take_cold_snapshot(cluster))
        start(*cluster.first)

        async def resize(*nodes: Process) -> None:
            addresses = [Address(node.host, cluster.platform.port) for node in nodes]
            plan = SimpleNamespace(addresses=addresses, replicas=1)
            with open_pool(cluster, master) as pool:
                await reconcile(pool, cast("ClusterPlan", plan), tmp_path, print, prune=True)

        with pytest.raises(Refused, match="slots 0-8191"):
            await resize(*cluster.second)
        await trio.sleep(3)
        with pytest.raises(Failed, match="returned with restored files"):
            await resize(*cluster.nodes)
        for nodes in (cluster.nodes, cluster.second):
            with pytest.raises(Refused, match="FAILOVER ACCEPT-LOSS"):
                await resize(*nodes)
        await follow_advice(cluster, cluster.first)
        await resize(*cluster.nodes)
        await verify(cluster, cluster.first)

    run_scenario(scenario, *LINES)


def test_a_restored_replica_follows_its_master() -> None:
    async def scenario(cluster: TwoShards, snapshot: Snapshot) -> None:
        replicas = [cluster.list_roles(shard)[1] for shard in cluster.shards]
        snapshot.restore(*replicas)
        start(*replicas)
        await verify(cluster, cluster.second)

    play_after_move(scenario)


def test_retained_keys_do_not_expire_at_two_shards() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await cluster.order(cluster.first[0], "SET", NEW_KEY, 1, "EX", 30)
        snapshot = await take_cold_snapshot(cluster)
        await cluster.move(cluster.second, key_by_key=False)
        cut_power(*cluster.second)
        snapshot.restore(*cluster.first)
        start(*cluster.first)
        await follow_advice(cluster, cluster.first)
        source = find_master(cluster.first)
        await cluster.wait_until(lambda: bool(get_machine(source).shard.retained))
        await trio.sleep(40)
        assert await cluster.call(source, "CLUSTER", "COUNTKEYSINSLOT", SLOT) == len(STILL_KEYS) + 1

    run_scenario(scenario, *LINES)


def test_a_shard_that_is_newer_than_the_snapshot_is_given_up_without_a_loss() -> None:
    async def scenario(cluster: TwoShards) -> None:
        snapshot = await take_cold_snapshot(cluster)
        third = await add_shard(cluster)
        await move_whole(cluster, SLOT, cluster.first, third)
        cut_power(*third)
        cluster.nodes.remove(*third)
        cluster.shards.remove(third)
        snapshot.restore(*cluster.nodes)
        start(*cluster.nodes)
        await follow_advice(cluster, *cluster.shards)
        await give_up_lost_shards(cluster, find_master(cluster.second))
        assert await cluster.order(find_master(cluster.first), "MGET", *STILL_KEYS) == STILL_KEYS

    run_scenario(scenario, *LINES)


async def fail_target_after_grant(cluster: TwoShards, source: Shard, target: Shard) -> Process:
    """Let a target fail with a finished import that the catalog lacks. Return its successor."""
    master, replica = cluster.list_roles(target)
    proposal = HeldTraffic([master], [cluster.sentinel], PROPOSAL)
    words = ("SLOTSRANGE", SLOT, SLOT, "NODE", await cluster.identify(master))
    await cluster.call(find_master(source), "CLUSTER", "MIGRATESLOTS", *words)
    await cluster.wait_until(lambda: bool(get_machine(master).slot_moves.list_prepared()))
    cut_power(master)
    proposal.is_catching = False
    return replica


def test_a_finished_import_outlives_its_source() -> None:
    async def scenario(cluster: TwoShards) -> None:
        successor = await fail_target_after_grant(cluster, cluster.first, cluster.second)
        cut_power(*cluster.first)
        await cluster.wait_until(partial(is_recorded, successor))
        assert await cluster.order(successor, "SET", "a", 1)
        start(cluster.second[0])
        await cluster.wait_until(lambda: len(get_record(successor).members) == 2)
        await give_up_lost_shards(cluster, successor)
        assert await cluster.order(successor, "MGET", *STILL_KEYS) == STILL_KEYS

    run_scenario(scenario, *LINES)


def test_the_copy_of_a_failed_move_brings_back_no_deleted_key() -> None:
    """The source serves the slot without its import, and still knows that the copy is its own."""

    async def scenario(cluster: TwoShards, snapshot: Snapshot) -> None:
        source = await restore_target(cluster, snapshot)
        await cluster.order(source, "SET", NEW_KEY, 1)
        await cluster.settle()
        successor = await fail_target_after_grant(cluster, cluster.second, cluster.first)
        cut_power(successor)
        await cluster.order(source, "DEL", NEW_KEY)
        start(*cluster.first)
        await cluster.wait_until(lambda: all(map(is_ready, cluster.nodes)))
        await cluster.settle()
        assert await cluster.route(source, "GET", NEW_KEY) is None

    play_after_move(scenario)


def test_a_shard_forgets_an_empty_slot_that_nobody_owns() -> None:
    async def scenario(cluster: TwoShards) -> None:
        snapshot = await take_cold_snapshot(cluster)
        await cluster.order(find_master(cluster.first), "CLUSTER", "DELSLOTS", 0, SLOT)
        snapshot.restore(*cluster.first)
        start(*cluster.first)
        await follow_advice(cluster, cluster.first)
        master = find_master(cluster.first)
        await cluster.wait_until(lambda: get_machine(master).shard.retained == 1 << SLOT)
        await cluster.order(master, "CLUSTER", "ADDSLOTS", 0, SLOT)
        await verify(cluster, cluster.first)

    run_scenario(scenario, *LINES)


async def snapshot_random_moves(cluster: TwoShards, draw: random.Random) -> list[Snapshot]:
    """Move ``SLOT`` around, and return a snapshot for each change of any node's slot table."""
    snapshots: list[Snapshot] = []
    tables: dict[Process, object] = {}
    is_done = False

    def look(node: Process) -> bool:
        table = get_machine(node).shard.table
        if table != tables.get(node):
            tables[node] = copy.deepcopy(table)
            snapshots.append(Snapshot(cluster.nodes))
        return is_done

    for node in cluster.nodes:
        cluster.when(node, partial(look, node), lambda: None)
    for _ in range(draw.randint(1, 3)):
        source = find_owner(cluster)
        target = draw.choice([shard for shard in cluster.shards if shard is not source])
        if len(source) == len(target) and draw.random() < 0.5:
            await cluster.move(target, key_by_key=True)
            await cluster.settle()
        else:
            await move_whole(cluster, SLOT, source, target)
    is_done = True
    return snapshots


@pytest.mark.long_except("0", "1")
@pytest.mark.parametrize("seed", range(100))
def test_random_moves_and_faults_around_a_restore_lose_no_key(seed: int) -> None:
    draw = random.Random(seed)

    async def scenario(cluster: TwoShards) -> None:
        await add_shard(cluster)
        snapshot = draw.choice(await snapshot_random_moves(cluster, draw))
        if draw.random() < 0.5:
            await fail_over(cluster, draw.choice([cluster.first, cluster.second]), "")
        restored = draw.sample(cluster.shards, len(cluster.shards))
        if draw.random() < 0.3:
            restored.remove(find_owner(cluster))
        snapshot.restore(*(node for shard in restored for node in shard))
        for shard in restored:
            start(*shard)
            await follow_advice(cluster, shard)
            await trio.sleep(draw.choice([0, 0.003, 0.01, 0.03, 0.1, 1, 3]) * draw.random())
            running = [node for node in cluster.nodes if node.is_running]
            victims = draw.sample(running, draw.choice([0, 1, 1, len(running)]))
            cut_power(*victims)
            await trio.sleep(draw.choice([0, 3]))
            start(*victims)
        await cluster.wait_until(lambda: all(map(is_ready, cluster.nodes)))
        await follow_advice(cluster, *cluster.shards)
        await cluster.settle()
        for key in STILL_KEYS:
            assert await cluster.route(cluster.nodes[0], "GET", key) == key

    run_scenario(scenario, *LINES, seed=seed)
