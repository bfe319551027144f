"""Slots move under synchronous replication, while either side fails at each step.

`node/replication/sync/` describes the protocol. All scenarios run whole servers in
virtual time.
"""

from __future__ import annotations

from contextlib import closing
from functools import partial
from typing import Final

import pytest
import trio

from sentrio.cluster.managed.protocol.timing import MAX_GRANT_PAUSE_MS
from sentrio.cluster.protocol import slot_moves
from sentrio.cluster.protocol.replica_migration import MIGRATION_DELAY_MS
from sentrio.cluster.protocol.state import MIGRATE_TO
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.login import Credentials
from sentrio.node.protocol.slots import SLOTS
from sentrio.node.replication.sync.protocol.timing import DECISION_TIMEOUT_MS
from tests.plugins.suites import long
from tests.simulation.everything import Node
from tests.simulation.move_steps import (
    ATOMIC_STEPS,
    KEY_STEPS,
    fail_over,
    has_keys,
    inject,
    open_slot,
    owns_slot,
)
from tests.simulation.two_shards import (
    BUSY_KEY,
    SLOT,
    STILL_KEYS,
    TwoShards,
    get_machine,
    get_record,
    is_recorded,
    run_scenario,
)
from tests.workload.deployment import NotYet
from tests.workload.platform import Process

FAULT_SECONDS: Final = 3.0
FAULTS: Final = ("kill", "cut", "freeze")


async def move_by_hand(cluster: TwoShards, source: Process, target: Process, kind: str) -> None:
    """Send the commands of one move, up to the first that fails."""
    source_id, target_id = await cluster.identify(source), await cluster.identify(target)
    setslot = ("CLUSTER", "SETSLOT", SLOT)
    try:
        if kind == "atomic":
            words = ("MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", target_id)
            await cluster.call(source, "CLUSTER", *words)
            await trio.sleep(0.05)
            if source.is_running and "start" in get_machine(source).slot_moves.all[0].message:
                await move_by_hand(cluster, source, target, kind)  # the simulation fails some forks
            return
        await cluster.call(target, *setslot, "IMPORTING", source_id)
        await cluster.call(source, *setslot, "MIGRATING", target_id)
        migrate = ("MIGRATE", target.host, cluster.platform.port, "", 0, 1000, "KEYS")
        await cluster.call(source, *migrate, BUSY_KEY, *STILL_KEYS)
        await cluster.call(target, *setslot, "NODE", target_id)
        await cluster.call(source, *setslot, "NODE", target_id)
    except NotYet as error:
        cluster.platform.note("test", str(error))


async def interrupt_move(cluster: TwoShards, kind: str, step: str, side: str, fault: str) -> None:
    """Move the slot to the other shard, with a fault at one step."""
    home = cluster.find_home()
    away = cluster.second if home is cluster.first else cluster.first
    source, target = cluster.list_roles(home)[0], cluster.list_roles(away)[0]
    cluster.platform.note("test", f"{kind} from {source.name}: {fault} of the {side} at {step}")
    while not await cluster.write(source) or not cluster.acknowledged % 3:
        pass  # until the key exists
    victim = source if side == "source" else target
    steps = ATOMIC_STEPS if kind == "atomic" else KEY_STEPS
    struck = cluster.when(*steps[step](source, target), partial(inject, cluster, victim, fault))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(move_by_hand, cluster, source, target, kind)
        with trio.fail_after(10):
            await struck.wait()
        await cluster.exercise(FAULT_SECONDS)

    async def serve() -> None:
        for node in cluster.nodes:
            if node is not victim and await cluster.write(node) and await cluster.read(node):
                return
        raise NotYet("the slot is not served without the failed node")

    await cluster.insist(serve)
    cluster.repair()
    await cluster.exercise(1.0)
    await cluster.settle()
    if kind == "keys":
        await cluster.move(away, key_by_key=True)
    await cluster.verify()


@pytest.mark.parametrize(
    ("kind", "step", "side", "fault"),
    [
        ("atomic", "taken", "source", "kill"),
        ("keys", "migrating", "source", "freeze"),
        ("keys", "deleted", "target", "kill"),
    ],
)
def test_a_master_fails_during_a_move(kind: str, step: str, side: str, fault: str) -> None:
    run_scenario(lambda cluster: interrupt_move(cluster, kind, step, side, fault))


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("side", ["source", "target"])
@pytest.mark.parametrize("kind", ["atomic", "keys"])
def test_a_master_fails_at_each_step(kind: str, side: str, fault: str) -> None:
    async def scenario(cluster: TwoShards) -> None:
        for step in ATOMIC_STEPS if kind == "atomic" else KEY_STEPS:
            await interrupt_move(cluster, kind, step, side, fault)

    run_scenario(scenario)


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "step"), [("atomic", "taking"), long("atomic", "taken"), long("keys", "deleted")]
)
def test_an_empty_master_fails_while_it_imports_its_first_slot(kind: str, step: str) -> None:
    """No sentinel monitors its shard yet."""
    scenario = partial(interrupt_move, kind=kind, step=step, side="target", fault="kill")
    run_scenario(scenario, "cluster-node-timeout 1000", split=SLOTS)


@pytest.mark.long
def test_an_empty_master_without_a_file_waits_for_its_replica() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await move_by_hand(cluster, cluster.first[0], cluster.second[0], "atomic")
        await cluster.wait_until(partial(owns_slot, cluster.second[0]))
        await cluster.verify()
        assert cluster.find_home() is cluster.second

    run_scenario(scenario, "appendonly no", "save 3600 1", split=SLOTS)


def test_a_shard_forgets_the_home_of_a_slot_that_has_left() -> None:
    async def scenario(cluster: TwoShards) -> None:
        source, target = cluster.first[0], cluster.second[0]
        shard, home = get_machine(source).shard, get_machine(target).myself.shard
        shard.homes = {str(SLOT): home, str(SLOT + 1): home}
        await move_by_hand(cluster, source, target, "atomic")
        await cluster.verify()
        assert shard.homes == {str(SLOT + 1): home}

    run_scenario(scenario)


def test_a_replica_expects_colocated_slots_until_they_arrive_or_are_overdue() -> None:
    async def scenario(cluster: TwoShards) -> None:
        moves = get_machine(cluster.second[1]).slot_moves
        move = slot_moves.SlotMove("move", False, [(SLOT, SLOT)], "source", "target")
        move.cause, move.updated = slot_moves.COLOCATION, 5000
        moves.all.append(move)
        for move.state in (slot_moves.OBSERVED, slot_moves.SUCCESS):
            assert moves.any_observed == (move.state == slot_moves.OBSERVED)
            assert moves.may_gain_colocated_slots(move.updated + 1)
        assert not moves.may_gain_colocated_slots(move.updated + DECISION_TIMEOUT_MS)
        move.slots = 1 << (SLOTS - 1)  # which the shard already has
        assert not moves.may_gain_colocated_slots(move.updated + 1)

    run_scenario(scenario)


# Grants that stay undecided.


async def expect_error(cluster: TwoShards, node: Process, start: str, *words: Word) -> None:
    reply = await cluster.route(node, *words)
    assert isinstance(reply, ErrorReply), reply
    assert reply.text.startswith(start), reply


def kill(nodes: list[Process]) -> None:
    for node in nodes:
        node.crash(power=False)


def test_keys_that_return_to_a_shard_survive_its_crash_and_the_end_of_the_move() -> None:
    """`nodes.conf` must no longer call the slot's keys stale, or the next SETSLOT deletes them."""

    async def scenario(cluster: TwoShards) -> None:
        target, source = cluster.first[0], cluster.second[0]
        await cluster.move(cluster.second, key_by_key=True)
        await trio.sleep(2.0)  # until `nodes.conf` has the lost slot
        setslot = ("CLUSTER", "SETSLOT", SLOT)
        await cluster.call(target, *setslot, "IMPORTING", await cluster.identify(source))
        await cluster.call(source, *setslot, "MIGRATING", await cluster.identify(target))
        migrate = ("MIGRATE", target.host, cluster.platform.port, "", 0, 1000, "KEYS")
        await cluster.call(source, *migrate, *STILL_KEYS)
        kill(cluster.first)
        cluster.repair()
        await cluster.settle()
        await cluster.move(cluster.first, key_by_key=True)
        await cluster.verify()

    run_scenario(scenario)


async def lose_shard(cluster: TwoShards, step: str, victims: list[Process]) -> None:
    """Begin an atomic move from the first shard, and kill nodes at a step."""
    source, target = cluster.first[0], cluster.second[0]
    assert await cluster.write(source)
    struck = cluster.when(*ATOMIC_STEPS[step](source, target), partial(kill, victims))
    await move_by_hand(cluster, source, target, "atomic")
    await cluster.wait_until(struck.is_set)


@pytest.mark.parametrize("step", ["taken", long("granting")])
def test_grant_stays_undecided_until_the_target_shard_returns(step: str) -> None:
    async def scenario(cluster: TwoShards) -> None:
        source = cluster.first[0]
        await lose_shard(cluster, step, [*cluster.second, cluster.sentinel])
        await trio.sleep(2 * slot_moves.GRANT_TIMEOUT_MS / 1000 + 1)
        await expect_error(cluster, source, "CLUSTERDOWN The slot may", "GET", BUSY_KEY)
        assert await cluster.route(source, "EVAL", "return redis.call('INCR', 'f')", 0) == 1
        cluster.sentinel.start()
        cluster.repair()
        await cluster.verify()
        assert cluster.find_home() is (cluster.second if step == "taken" else cluster.first)

    run_scenario(scenario, "cluster-node-timeout 60000")


@pytest.mark.long
@pytest.mark.parametrize("side", ["source", "target"])
@pytest.mark.parametrize("kind", ["atomic", "keys"])
def test_a_whole_shard_crashes_at_each_step(kind: str, side: str) -> None:
    """Its recovery reports a possible loss, and its log and its views may differ."""

    async def scenario(cluster: TwoShards) -> None:
        for step in (ATOMIC_STEPS if kind == "atomic" else KEY_STEPS).values():
            home = cluster.find_home()
            away = cluster.second if home is cluster.first else cluster.first
            source, target = cluster.list_roles(home)[0], cluster.list_roles(away)[0]
            await trio.sleep(2.0)  # until all writes are on disk
            cluster.platform.note("test", f"{kind} from {source.name}")
            victims = home if side == "source" else away
            struck = cluster.when(*step(source, target), partial(kill, victims))
            await move_by_hand(cluster, source, target, kind)
            await cluster.wait_until(struck.is_set)
            await trio.sleep(0.1)
            cluster.repair()
            await cluster.exercise(3.0)
            await cluster.settle()
            if kind == "keys":
                await cluster.move(away, key_by_key=True)
            await cluster.verify()

    run_scenario(scenario)


def test_a_source_takes_back_its_grant_from_a_lost_shard() -> None:
    async def scenario(cluster: TwoShards) -> None:
        source = cluster.first[0]
        await lose_shard(cluster, "granting", cluster.second)
        assert await cluster.write(source)
        cluster.repair()
        await cluster.verify()
        assert cluster.find_home() is cluster.first

    run_scenario(scenario, "cluster-require-full-coverage no")


@pytest.mark.long
def test_a_target_remembers_a_move_whose_slots_are_moving_on() -> None:
    async def scenario(cluster: TwoShards) -> None:
        source, target = cluster.first[0], cluster.second[0]
        source_id = await cluster.identify(source)
        await lose_shard(cluster, "taken", cluster.first)
        assert await cluster.write(target)
        await cluster.call(target, "CLUSTER", "SETSLOT", SLOT, "MIGRATING", source_id)
        cluster.repair()
        await cluster.verify()
        assert cluster.find_home() is cluster.second

    run_scenario(scenario, "cluster-node-timeout 60000", "appendfsync always")


# Deposed masters.


@pytest.mark.long
def test_a_deposed_master_wins_no_slots_with_a_greater_epoch() -> None:
    async def scenario(cluster: TwoShards) -> None:
        deposed, successor = cluster.first
        cluster.cut_off(deposed)
        await cluster.order(successor, "CLUSTER", "FAILOVER", "TAKEOVER")
        await cluster.insist(partial(cluster.call, successor, "SET", "f", 1))
        await move_by_hand(cluster, successor, cluster.second[0], "atomic")
        await cluster.wait_until(partial(owns_slot, cluster.second[0]))
        assert await cluster.write(cluster.second[0])
        state = get_machine(deposed).state
        state.current_epoch = state.myself.config_epoch = 100
        cluster.platform.heal()
        cluster.platform.isolate(deposed.host, [cluster.sentinel.host], from_clients=False)
        await cluster.exercise(FAULT_SECONDS)
        await cluster.wait_until(lambda: state.myself.is_replica)
        cluster.repair()
        await cluster.verify()
        assert cluster.list_roles(cluster.first) == (successor, deposed)
        assert cluster.find_home() is cluster.second
        assert await cluster.call(successor, "GET", "f") == b"1"

    run_scenario(scenario)


@pytest.mark.long
def test_a_deposed_master_changes_no_slots() -> None:
    async def scenario(cluster: TwoShards) -> None:
        deposed, successor = cluster.first
        target_id = await cluster.identify(cluster.second[0])
        setslot = ("CLUSTER", "SETSLOT", SLOT, "MIGRATING", target_id)
        cluster.cut_off(deposed)
        await cluster.order(successor, "CLUSTER", "FAILOVER", "TAKEOVER")
        await expect_error(cluster, deposed, "UNCONFIRMED", *setslot)
        cluster.platform.heal()
        others = [node.host for node in cluster.nodes if node is not deposed]
        cluster.platform.isolate(deposed.host, others, from_clients=False)
        await cluster.wait_until(lambda: not is_recorded(deposed))
        assert isinstance(await cluster.route(deposed, *setslot), ErrorReply)
        cluster.repair()
        await cluster.verify()
        assert not get_machine(successor).state.migrating

    run_scenario(scenario)


# Open slots.


@pytest.mark.long
@pytest.mark.parametrize(
    "hows", [("", "TAKEOVER"), long(("FORCE", "shutdown")), long(("shutdown", ""))], ids="-".join
)
def test_a_slot_stays_open_through_planned_failovers(hows: tuple[str, str]) -> None:
    async def scenario(cluster: TwoShards) -> None:
        migrate = await open_slot(cluster)
        await cluster.call(cluster.first[0], *migrate, STILL_KEYS[0])
        for shard, how in zip(cluster.shards, hows, strict=True):
            await fail_over(cluster, shard, how)
            for key in STILL_KEYS:
                assert await cluster.route(cluster.first[0], "GET", key) == key
        await cluster.move(cluster.second, key_by_key=True)
        await cluster.verify()

    run_scenario(scenario)


@pytest.mark.long
@pytest.mark.parametrize("preamble", ["no", long("yes")])
def test_the_table_survives_a_full_resync_and_a_rewrite(preamble: str) -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.first
        replica.crash(power=False)
        migrate = await open_slot(cluster)
        await cluster.call(master, *migrate, STILL_KEYS[0])
        await cluster.call(master, "DEBUG", "CHANGE-REPL-ID")
        cluster.repair()
        await cluster.settle()  # a member has rewritten its file after the resync
        master.crash(power=False)
        await cluster.wait_until(partial(is_recorded, replica))
        assert await cluster.route(replica, "GET", STILL_KEYS[0]) == STILL_KEYS[0]
        await cluster.order(replica, "BGREWRITEAOF")
        await cluster.wait_until(
            lambda: isinstance(replica, Node) and not replica.snapshots.scheduler.running
        )
        get_machine(replica).state.migrating.clear()
        get_machine(replica).slots.end()  # only nodes.conf forgets the open slot
        await cluster.call(replica, "CLUSTER", "SAVECONFIG")
        replica.crash(power=False)
        await trio.sleep(0.1)
        replica.start()
        assert await cluster.order(replica, "GET", STILL_KEYS[1]) == STILL_KEYS[1]
        assert await cluster.route(replica, "GET", STILL_KEYS[0]) == STILL_KEYS[0]

    run_scenario(scenario, f"aof-use-rdb-preamble {preamble}", "cluster-node-timeout 60000")


def test_an_interrupted_migrate_brings_back_no_deleted_key() -> None:
    async def scenario(cluster: TwoShards) -> None:
        source, target = cluster.first[0], cluster.second[0]
        key = STILL_KEYS[0]
        migrate = await open_slot(cluster)
        payload = await cluster.call(source, "DUMP", key)
        cluster.when(target, partial(has_keys, target), partial(cluster.second[1].freeze, True))
        await expect_error(cluster, source, "IOERR", *migrate, key)
        await expect_error(cluster, source, "TRYAGAIN The key's migration", "DEL", key)
        assert await cluster.route(source, "GET", key) == key
        await cluster.wait_until(lambda: not get_machine(source).shard.sent)
        assert await cluster.route(source, "DEL", key) == 1
        # A request of the first attempt arrives only now.
        record = get_record(source)
        name = f"sentrio-migrate:{record.shard}:{record.master_epoch}:0"
        with pytest.raises(NotYet, match="TRYAGAIN A later MIGRATE"):
            await cluster.ask(
                target, ("CLIENT", "SETNAME", name), ("RESTORE-ASKING", key, 0, payload)
            )
        assert await cluster.route(source, "GET", key) is None
        transaction = [("MULTI",), (*migrate, STILL_KEYS[1]), ("EXEC",)]
        (error,) = (await cluster.ask(source, *transaction))[-1]
        assert "cannot be moved by a transaction" in error.text

    run_scenario(scenario)


def test_migrate_sends_only_committed_values_and_ask_waits_for_the_deletion() -> None:
    async def scenario(cluster: TwoShards) -> None:
        (source, replica), target = cluster.first, cluster.second[0]
        migrate = await open_slot(cluster)
        replica.freeze(True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(cluster.route, source, *migrate, *STILL_KEYS))
            await trio.sleep(0.3)
            assert not has_keys(target)
            deleted = cluster.when(target, partial(has_keys, target), partial(replica.freeze, True))
            replica.freeze(False)
            await deleted.wait()
            await cluster.wait_until(lambda: not has_keys(source))
            with trio.move_on_after(0.3) as scope:
                await cluster.route(source, "SET", STILL_KEYS[0], "new")
            assert scope.cancelled_caught
            replica.freeze(False)
        assert await cluster.route(source, "GET", STILL_KEYS[0]) == STILL_KEYS[0]

    run_scenario(scenario)


# Shards that end.


async def wait_for_members(cluster: TwoShards, master: Process, count: int) -> None:
    await cluster.wait_until(lambda: len(get_record(master).members) == count)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["atomic", long("keys")])
def test_a_shard_without_slots_joins_the_new_owner(kind: str) -> None:
    async def scenario(cluster: TwoShards) -> None:
        source, target = cluster.first[0], cluster.second[0]
        words = ("SLOTSRANGE", 0, SLOT - 1, "NODE", await cluster.identify(target))
        await cluster.call(source, "CLUSTER", "MIGRATESLOTS", *words)
        await cluster.settle()
        await move_by_hand(cluster, source, target, kind)
        await wait_for_members(cluster, target, 4)
        await cluster.call(source, "CLUSTER", "FAILOVER")
        await cluster.wait_until(partial(owns_slot, source))
        await cluster.verify()

    run_scenario(scenario, split=SLOT + 1)


@pytest.mark.long
def test_an_operator_moves_members_to_another_shard() -> None:
    async def scenario(cluster: TwoShards) -> None:
        (master, replica), other = cluster.first, cluster.second[0]
        await cluster.call(replica, "CLUSTER", "REPLICATE", await cluster.identify(other))
        await wait_for_members(cluster, other, 3)
        await wait_for_members(cluster, master, 1)
        await cluster.call(replica, "CLUSTER", "RESET", "HARD")
        await wait_for_members(cluster, other, 2)
        await cluster.meet(replica, master)
        await cluster.order(replica, "CLUSTER", "REPLICATE", await cluster.identify(master))
        await wait_for_members(cluster, master, 2)
        master.crash(power=False)
        assert await cluster.order(replica, "GET", STILL_KEYS[0]) == STILL_KEYS[0]

    run_scenario(scenario, "cluster-allow-replica-migration no")


@pytest.mark.long
def test_a_master_that_is_reset_begins_a_new_shard() -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.second
        old = get_record(master).shard
        kill(cluster.first)  # they have not forgotten it
        for node in (replica, master):
            await cluster.call(node, "CLUSTER", "RESET")
        await cluster.assign_slots({master: (0, SLOTS - 1)})
        await cluster.order(master, "SET", BUSY_KEY, 1)
        assert get_record(master).shard != old
        await cluster.route(master, "SHUTDOWN")
        await cluster.wait_until(lambda: not master.is_running)
        master.start()
        assert await cluster.order(master, "GET", BUSY_KEY) == b"1"
        assert not get_record(master).loss

    run_scenario(scenario)


@pytest.mark.long
@pytest.mark.parametrize("is_needed", [False, True])
def test_a_replica_migrates_unless_its_shard_needs_it(is_needed: bool) -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, other = cluster.first[0], cluster.second[0]
        if is_needed:
            # The replica with the greater ID stays, and takes no part.
            ids = {await cluster.identify(shard[1]): shard[1] for shard in cluster.shards}
            await cluster.call(ids[max(ids)], "CONFIG", "SET", "sync-eligible", "no")
        master_id = await cluster.identify(master)
        await cluster.call(cluster.second[1], "CLUSTER", "REPLICATE", master_id)
        for node in cluster.nodes:  # as if the other master's replica had failed
            await cluster.wait_until(partial(has_replicas, node, master_id, 2))
            get_machine(node).state.nodes[await cluster.identify(other)].flags |= MIGRATE_TO
        await trio.sleep(MIGRATION_DELAY_MS / 1000 + 2)
        assert has_replicas(master, master_id, 2 if is_needed else 1)
        await wait_for_members(cluster, master, 2)

    run_scenario(scenario)


def has_replicas(node: Process, master_id: str, count: int) -> bool:
    return len(get_machine(node).state.nodes[master_id].replicas) == count


# The router.


async def start_router(cluster: TwoShards) -> Address:
    router = cluster.start_router("router")
    await cluster.order(router, "PING")
    return Address(router.host, cluster.platform.port)


@pytest.mark.long
def test_a_router_hides_a_failover_during_a_move() -> None:
    """The source's master is cut off with an undecided grant. Requests wait, and get no error."""

    async def scenario(cluster: TwoShards) -> None:
        source, target = cluster.first[0], cluster.second[0]
        address = await start_router(cluster)
        with closing(
            AsyncConnection(cluster.platform.connector, address, Credentials(), 30)
        ) as client:
            assert await client.call("INCR", BUSY_KEY) == 1
            step = ATOMIC_STEPS["taken"](source, target)
            struck = cluster.when(*step, partial(cluster.cut_off, source))
            await move_by_hand(cluster, source, target, "atomic")
            await cluster.wait_until(struck.is_set)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(repair_later, cluster)
                script = "return redis.call('INCR', KEYS[1])"
                assert await client.call("EVAL", script, 1, BUSY_KEY) == 2
                assert await client.call("INCR", BUSY_KEY) == 3

    async def repair_later(cluster: TwoShards) -> None:
        await trio.sleep(MAX_GRANT_PAUSE_MS / 1000 + 0.5)
        cluster.repair()

    run_scenario(scenario)


@pytest.mark.long
def test_a_router_repeats_unconfirmed_requests_and_passes_on_other_errors() -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.first
        address = await start_router(cluster)
        with closing(
            AsyncConnection(cluster.platform.connector, address, Credentials(), 30)
        ) as client:
            assert await client.call("GET", STILL_KEYS[0]) == STILL_KEYS[0]
            cluster.platform.isolate(
                master.host, [replica.host, cluster.sentinel.host], from_clients=False
            )
            written, read = await client.pipeline([("INCR", BUSY_KEY), ("GET", STILL_KEYS[0])])
            assert written == 1
            assert read == STILL_KEYS[0]
            await cluster.call(replica, "CONFIG", "SET", "min-sync-replicas", 1)
            with pytest.raises(ErrorReply, match="NOSYNCREPLICAS"):
                await client.call("INCR", BUSY_KEY)

    run_scenario(scenario)
