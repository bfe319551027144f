"""The router moves hot slots that requests keep using together to one shard.

All scenarios run whole servers in virtual time. Keys tagged b and c belong to the first shard, and
those tagged a and d to the second.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import closing
from typing import Final
from unittest.mock import patch

import pytest
import trio

from sentrio.cluster.operator.model.colocation import LEASE_MS, suspend_colocation
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.observer.health import HEALTHY, assess
from sentrio.cluster.operator.observer.observer import DeploymentObserver, observe_once
from sentrio.cluster.protocol.colocation import SCAN_REPORT_MS, SCAN_SUSPENSION_MS, SUSPENSION_FIELD
from sentrio.cluster.protocol.slot_moves import CANCELLED, GRANTED, SUCCESS, SlotMove
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import parse_info
from sentrio.node.client.login import Credentials
from sentrio.node.protocol.slots import key_slot
from tests.simulation.everything import Node
from tests.simulation.routed import Scene, play
from tests.simulation.two_shards import SLOT, STILL_KEYS, get_machine
from tests.workload.deployment import NotYet
from tests.workload.platform import Process
from tests.workload.resharding import move_slot


def play_colocating(scenario: Callable[[Scene, AsyncConnection], Awaitable[None]]) -> None:
    play(scenario, router_line="router-colocation-threshold 5")


async def increment(client: AsyncConnection, seconds: float, *keys: str) -> int:
    """Increment keys together ten times a second, and return how often. No request may fail."""
    count = 0
    end = trio.current_time() + seconds
    while trio.current_time() < end:
        *_, reply = await client.pipeline([("MULTI",), *(("INCR", key) for key in keys), ("EXEC",)])
        assert isinstance(reply, list), reply
        count += 1
        await trio.sleep(0.1)
    return count


async def read_counter(client: AsyncConnection, name: str) -> int:
    return int(parse_info(await client.call("INFO", "router"))[f"router_{name}"])


def count_owners(scene: Scene, *keys: str) -> int:
    owners = get_machine(scene.cluster.second[0]).state.owners
    return len({owners[key_slot(key.encode())] for key in keys})


def test_hot_keys_end_up_on_one_shard() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        count = await increment(client, 5, "{a}", "{b}", "{c}")
        distributed = await read_counter(client, "distributed_requests")
        count += await increment(client, 3, "{a}", "{b}", "{c}")
        assert await read_counter(client, "distributed_requests") == distributed
        assert await read_counter(client, "colocated_slots") == 1
        assert await client.call("MGET", "{a}", "{b}", "{c}") == [b"%d" % count] * 3

    play_colocating(scenario)


@pytest.mark.long_except("failover")
@pytest.mark.parametrize("event", ["failover", "scans", "restart", "reshard"])
def test_a_filling_shard_gives_back_only_what_colocation_has_brought(event: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await increment(client, 5, "{a}", "{b}", "{c}")
        assert count_owners(scene, "{a}", "{b}", "{c}") == 1
        scene.router.crash(power=False)
        if event == "reshard":
            for shard in (cluster.second, cluster.first):
                await move_slot(cluster, key_slot(b"a"), shard, key_by_key=False)
        victims = {"failover": [scene.master], "restart": cluster.first}.get(event, [])
        for node in victims:
            node.crash(power=False)
        if event == "failover":
            await cluster.wait_until(lambda: get_machine(scene.replica).myself.is_master)
        for node in (scene.router, *victims):
            node.start()
        await cluster.order(scene.router, "DEL", "{b}queue")
        for node in cluster.nodes:
            await cluster.order(node, "CONFIG", "SET", "maxmemory", "2mb")
            if event == "scans":  # a suspension keeps no slot from returning
                await cluster.order(node, "SCAN", 0)
        with scene.connect() as producer:
            for _ in range(20 if event == "reshard" else 30):
                for queue in ("{a}queue", "{b}queue"):
                    await producer.call("RPUSH", queue, bytes(40_000))
                await increment(producer, 0.2, "{a}", "{b}", "{c}")
                await cluster.settle()  # a simulated fork may be very slow
        assert count_owners(scene, "{a}", "{b}") == (1 if event == "reshard" else 2)
        assert count_owners(scene, "{b}", "{c}") == 1

    play(scenario, "repl-backlog-size 16kb", router_line="router-colocation-threshold 5")


@pytest.mark.long
def test_no_slots_move_until_a_tool_has_ended() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        platform = scene.simulation
        entry = Address(scene.master.host, platform.port)
        async with suspend_colocation(
            NodePool(platform.connector, entry, scene.cluster.credentials, 1)
        ):
            await trio.sleep(LEASE_MS / 1000)
            await increment(client, 5, "{a}", "{b}")
        assert count_owners(scene, "{a}", "{b}") == 2
        with pytest.raises(NotYet, match="out of range"):
            await scene.cluster.ask(scene.master, ("CLUSTER", "SUSPEND_COLOCATION", -1))
        await trio.sleep(LEASE_MS / 1000)
        await increment(client, 5, "{a}", "{b}")
        assert count_owners(scene, "{a}", "{b}") == 1

    play_colocating(scenario)


def test_a_script_returns_to_the_node_of_its_undeclared_keys() -> None:
    script = "redis.call('INCR', '{a}') return redis.call('INCR', '{d}')"

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        counts = []
        for number in range(1, 81):
            assert await client.call("EVAL", script, 1, "{b}") == number
            counts.append(await read_counter(client, "distributed_requests"))
            await trio.sleep(0.1)
        assert counts[-1] == counts[-20] > counts[0]

    play_colocating(scenario)


@pytest.mark.parametrize("line", ["router-colocation no", "router-colocation-threshold 15"])
def test_no_slots_move_if_disabled_or_below_the_threshold(line: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async with trio.open_nursery() as nursery:
            with scene.connect() as one, scene.connect() as other:
                if "no" in line:
                    nursery.start_soon(increment, one, 5, "{a}", "{b}")
                    nursery.start_soon(increment, other, 5, "{a}", "{b}")
                await increment(client, 6, "{a}", "{b}")
        assert count_owners(scene, "{a}", "{b}") == 2

    play(scenario, router_line=line)


def test_a_slot_that_an_operator_has_moved_stays_and_the_others_follow() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await move_slot(cluster, key_slot(b"{b}"), cluster.second, key_by_key=False)
        await increment(client, 6, "{b}", "{c}")
        assert count_owners(scene, "{a}", "{b}", "{c}") == 1

    play_colocating(scenario)


@pytest.mark.long
def test_nothing_moves_while_an_operator_has_a_slot_open() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        target, source = cluster.second[0], await cluster.identify(scene.master)
        await cluster.order(target, "CLUSTER", "SETSLOT", 7, "IMPORTING", source)
        await increment(client, 6, "{a}", "{b}")
        assert await read_counter(client, "colocated_slots") == 0
        await cluster.order(target, "CLUSTER", "SETSLOT", 7, "STABLE")
        await increment(client, 10, "{a}", "{b}")
        assert count_owners(scene, "{a}", "{b}") == 1

    play_colocating(scenario)


@pytest.mark.long
def test_new_partner_slot_joins_the_existing_group() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        for node in scene.cluster.nodes:
            assert isinstance(node, Node)
            node.snapshot_failure_rate = 0  # a failed move is repeated only much later
        await increment(client, 5, "{a}", "{b}")
        partner = "{c}" if count_owners(scene, "{a}", "{c}") == 2 else "{d}"
        for key in ("{a}", "{b}"):
            await increment(client, 5, key, partner)
        assert count_owners(scene, "{a}", "{b}", partner) == 1
        assert await read_counter(client, "colocated_slots") == 2

    play_colocating(scenario)


@pytest.mark.long
def test_keys_of_a_slot_moved_during_a_check_are_not_reported_as_stray() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        platform = scene.cluster.platform
        entry = Address(scene.master.host, platform.port)
        await client.call("MSET", "{a}", 0, "{b}", 0)
        with closing(NodePool(platform.connector, entry, Credentials(), 5)) as pool:
            earlier = await pool.survey()
            await increment(client, 6, "{a}", "{b}")
            assert count_owners(scene, "{a}", "{b}") == 1
            assert await pool.find_strays(earlier) == {}

    play_colocating(scenario)


@pytest.mark.long
def test_subscribers_get_no_events_for_the_arrival_of_a_slot() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("MSET", "{a}idle", 1, "{b}idle", 1)
        with scene.connect() as subscriber:
            await subscriber.call("PSUBSCRIBE", "__keyspace@0__:*idle")
            await increment(client, 6, "{a}", "{b}")
            assert count_owners(scene, "{a}", "{b}") == 1
            await client.call("DEL", "{a}idle", "{b}idle")
            await trio.sleep(0.1)
            # Each call returns the next message, or else the reply to a PING.
            assert [(await subscriber.call("PING"))[-1] for _ in range(3)] == [b"del", b"del", b""]

    play(scenario, "notify-keyspace-events KA", router_line="router-colocation-threshold 5")


@pytest.mark.long_except("0")
@pytest.mark.parametrize("victim", [0, 2])
def test_a_master_that_dies_during_the_move_costs_no_request(victim: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        node = scene.cluster.nodes[victim]
        moves = get_machine(node).slot_moves
        died = scene.cluster.when(
            node, lambda: moves.any_in_progress, lambda: node.crash(power=False)
        )
        count = await increment(client, 12, "{a}", "{b}")
        assert died.is_set()
        assert await client.call("MGET", "{a}", "{b}") == [b"%d" % count] * 2

    play_colocating(scenario)


# Suspension by clients that use no router.

USES: Final[dict[str, tuple[Word, ...]]] = {
    "scan": ("SCAN", 0),
    "keys": ("KEYS", "*"),
    "script": ("EVAL_RO", "return redis.call('SCAN', 0)", 0),
    "sscan": ("SSCAN", "{b}members", 0),
    "ssubscribe": ("SSUBSCRIBE", "{b}news"),
}


async def read_suspension(scene: Scene, node: Process) -> str:
    return parse_info(await scene.cluster.call(node, "CLUSTER", "INFO"))[SUSPENSION_FIELD]


async def await_suspension(scene: Scene, node: Process, reasons: str) -> None:
    async def check() -> None:
        if (found := await read_suspension(scene, node)) != reasons:
            raise NotYet(f"{node.name} is suspended by {found!r}")

    await scene.cluster.insist(check)


async def begin_move(scene: Scene, *words: str) -> SlotMove:
    """Have SLOT moved to the second shard, and return the export. A router adds AUTOMATIC."""
    target = await scene.cluster.identify(scene.cluster.second[0])
    with scene.connect(scene.master) as router:
        await router.call(
            "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", target, *words
        )
    return get_machine(scene.master).slot_moves.all[0]


@pytest.mark.long_except("scan", "keys")
@pytest.mark.parametrize("use", USES)
def test_only_direct_clients_suspend_colocation(use: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("SADD", "{b}members", *(f"member{number}" for number in range(600)))
        with scene.connect() as routed, scene.connect(scene.master) as direct:
            await routed.call(*USES[use])
            if use != "ssubscribe":
                *_, replies = await routed.pipeline(
                    [("MULTI",), ("INCR", "{a}"), USES[use], ("EXEC",)]
                )
                assert isinstance(replies, list), replies
            for node in scene.cluster.nodes:
                assert await read_suspension(scene, node) == ""
            await direct.call(*USES[use])
            with pytest.raises(ErrorReply, match="suspended by a cluster client's"):
                await begin_move(scene, "AUTOMATIC")
            move = await begin_move(scene)
            await scene.cluster.wait_until(lambda: move.state == SUCCESS)

    play(scenario)


def test_reads_that_survive_a_move_suspend_nothing() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("SADD", "{b}members", "only")
        with scene.connect(scene.master) as direct:
            await direct.call(*USES["sscan"])
            await direct.call("CLUSTERSCAN", "0-{b}-0")
            await direct.call("SUBSCRIBE", "news")
            assert await read_suspension(scene, scene.master) == ""

    play(scenario)


@pytest.mark.long_except("0")
@pytest.mark.parametrize("index", range(4))
def test_no_slot_moves_until_a_subscriber_has_left(index: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        with scene.connect(scene.cluster.nodes[index]) as subscriber:
            await subscriber.call("SSUBSCRIBE", "{c}news" if index < 2 else "{d}news")
            await increment(client, 6, "{a}", "{b}")
            assert await read_counter(client, "colocated_slots") == 0
        await increment(client, 10, "{a}", "{b}")
        assert count_owners(scene, "{a}", "{b}") == 1

    play_colocating(scenario)


@pytest.mark.long
def test_no_slot_moves_until_five_minutes_after_the_last_scan() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        for pause in (60, SCAN_SUSPENSION_MS / 1000 - 8):
            await scene.cluster.call(scene.replica, "SCAN", 0)
            await trio.sleep(pause)
        await increment(client, 6, "{a}", "{b}")
        assert count_owners(scene, "{a}", "{b}") == 2
        await trio.sleep(2 + SCAN_REPORT_MS / 1000)
        await increment(client, 5, "{a}", "{b}")
        assert count_owners(scene, "{a}", "{b}") == 1

    play_colocating(scenario)


def test_a_scan_outlasts_the_master_and_its_subscriptions_do_not() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        with scene.connect(scene.master) as direct:
            await direct.pipeline([USES["scan"], USES["ssubscribe"]])
            await await_suspension(scene, scene.replica, "scan,subscription")
            scene.kill()
        await cluster.wait_until(lambda: get_machine(scene.replica).myself.is_master)
        await await_suspension(scene, scene.replica, "scan")
        scene.master.start()
        await cluster.settle()
        await increment(client, 6, "{a}", "{b}")
        assert await read_counter(client, "colocated_slots") == 0

    play_colocating(scenario)


@pytest.mark.long_except("ssubscribe-0", "scan-0")
@pytest.mark.parametrize(("use", "index"), [("ssubscribe", 0), *(("scan", n) for n in range(4))])
def test_a_move_that_has_begun_is_cancelled(use: str, index: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        source, target = (get_machine(shard[0]).slot_moves for shard in cluster.shards)
        source.prevents_pause = True
        move = await begin_move(scene, "AUTOMATIC")
        await cluster.wait_until(lambda: move.state == "waiting-to-pause")
        with scene.connect(cluster.nodes[index]) as direct:
            await direct.call(*USES[use])
            source.prevents_pause = False
            await cluster.settle()
        ended = move if index < 2 else target.all[0]
        assert ended.state == CANCELLED
        assert ended.message.startswith("Automatic moves are suspended by a cluster client's")
        assert count_owners(scene, "{b}", "{c}") == 1

    play(scenario)


@pytest.mark.parametrize("index", [2, 3])
def test_a_scan_waits_for_a_slot_that_is_being_handed_over(index: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        target = cluster.second[0]
        moves = get_machine(target).slot_moves
        is_granted = cluster.when(
            target,
            lambda: any(move.state == GRANTED for move in moves.all),
            lambda: scene.simulation.delay(target.host, cluster.sentinel.host, 0.1),
        )
        await begin_move(scene, "AUTOMATIC")
        await is_granted.wait()
        found = await cluster.call(cluster.nodes[index], "KEYS", "*")
        await cluster.settle()
        assert count_owners(scene, "{a}", "{b}") == 1
        assert set(found + await cluster.call(scene.master, "KEYS", "*")) == set(STILL_KEYS)

    play(scenario)


def test_a_scan_does_not_wait_long_for_a_handover_that_is_stuck() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        target = cluster.second[0]
        moves = get_machine(target).slot_moves
        is_granted = cluster.when(
            target,
            lambda: any(move.state == GRANTED for move in moves.all),
            lambda: cluster.sentinel.crash(power=False),
        )
        await begin_move(scene, "AUTOMATIC")
        await is_granted.wait()
        with scene.connect(target) as direct, trio.fail_after(4):
            assert await direct.call("SCAN", 0) == [b"0", []]
        assert moves.all[0].state == GRANTED

    play(scenario)


def test_status_says_why_colocation_is_suspended_and_suspends_nothing() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster, platform = scene.cluster, scene.simulation
        entry = Address(scene.master.host, platform.port)

        async def read_notes() -> list[str]:
            observer = DeploymentObserver(platform.connector, [entry], cluster.credentials, 5)
            # A simulated socket has no descriptor to wait on.
            with patch.object(AsyncConnection, "wait_closed", staticmethod(trio.sleep_forever)):
                survey = await observe_once(observer)
            assert assess(survey).word == HEALTHY
            return [note for note in survey.notes if "Colocation" in note]

        assert await read_notes() == await read_notes() == []
        for master, _ in cluster.shards:
            await cluster.call(master, "SCAN", 0)
        with scene.connect(scene.replica) as subscriber:
            await subscriber.call(*USES["ssubscribe"])
            await await_suspension(scene, scene.master, "scan,subscription")
            (note,) = await read_notes()
            assert note == (
                "Colocation is suspended on 2 of 2 shards by a cluster client's scan or KEYS in "
                f"the last five minutes, and on the shard of {entry} by a cluster client's shard "
                "subscription."
            )

    play(scenario)
