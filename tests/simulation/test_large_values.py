"""Large values move between shards in chunks, and arrive whole or not at all.

All scenarios run whole servers in virtual time. Keys tagged b and c belong to the first shard, and
those tagged a and d to the second.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import pytest
import trio

from sentrio.cluster.transactions.protocol.participant import COORDINATOR_TIMEOUT_MS
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import Unreachable
from sentrio.node.client.info import parse_info
from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.keyspace import STAGED_PREFIX
from sentrio.node.keyspace.observer import KeyspaceObserver
from tests.plugins.suites import long
from tests.simulation.contents import describe_data
from tests.simulation.everything import Node
from tests.simulation.routed import Pipeline, Scene, list_keys, play, send_together
from tests.simulation.transaction_steps import FAULTS, at_step, read_counter
from tests.simulation.two_shards import SLOT, STILL_KEYS, get_participant
from tests.support.samples.strings import make_noise
from tests.workload.deployment import SERVICE
from tests.workload.platform import Process

CHUNKS: Final = "cluster-transaction-chunk-size 512"
ITEMS: Final = [b"item %d" % number for number in range(600)]
FUTURE_MS: Final = 4_000_000_000_000
MOVE: Final[Pipeline] = [
    ("MULTI",),
    ("INCR", "{b}moves"),
    ("RENAME", "{a}old", "{b}new"),
    ("EXEC",),
]


def list_values(key: str) -> dict[str, Pipeline]:
    """Return the requests that give a key a large value, by its type."""
    return {
        "string": [("SET", key, b"".join(ITEMS))],
        "list": [("RPUSH", key, *ITEMS, b"long" * 1_000)],
        "set": [("SADD", key, *ITEMS)],
        "zset": [("ZADD", key, "-inf", "low", *(w for item in ITEMS for w in ("0.1", item)))],
        "hash": [
            ("HSET", key, *ITEMS, *ITEMS[::-1]),
            ("HPEXPIREAT", key, FUTURE_MS, "FIELDS", 9, *ITEMS[:9]),
        ],
        "stream": [
            *[("XADD", key, number, "field", ITEMS[number]) for number in range(1, 60)],
            ("XGROUP", "CREATE", key, "group", 0),
            ("XREADGROUP", "GROUP", "group", "ada", "COUNT", 9, "STREAMS", key, ">"),
            ("XDEL", key, 3, 59),
        ],
        "json": [("JSON.SET", key, "$", json.dumps([item.decode() for item in ITEMS]))],
    }


def describe(nodes: Sequence[Process], key: str) -> list[object]:
    """Return the value and the deadline that each node has for a key."""
    keyspaces = [node.keyspace for node in nodes if isinstance(node, Node)]
    return [describe_data(each).get(f"0 {key.encode()!r}") for each in keyspaces]


def count_staged(node: Process) -> int:
    """Return how many elements a node has in temporary keys."""
    assert isinstance(node, Node)
    db = node.keyspace.databases[0]
    return sum(len(db.stored(key) or b"") for key in db.keys() if key.startswith(STAGED_PREFIX))  # noqa: SIM118


def midway(scene: Scene, act: Callable[[], None]) -> trio.Event:
    """Act when the first shard's replica has a part of a value."""
    return scene.cluster.when(scene.replica, lambda: count_staged(scene.replica) > 100, act)


async def check_nothing_is_left(scene: Scene) -> None:
    cluster = scene.cluster
    await cluster.insist(partial(cluster.check_no_transactions, cluster.nodes, "open", "prepared"))
    await cluster.wait_until(lambda: not any(count_staged(node) for node in cluster.nodes))


def test_values_of_all_types_move_with_their_deadlines() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        first, second = scene.cluster.shards
        twice = "redis.call('RENAME', KEYS[1], '{b}via') redis.call('RENAME', '{b}via', KEYS[2])"
        for number, (name, requests) in enumerate(list_values("{a}old").items()):
            await client.pipeline([*requests, ("SET", "{b}new", "overwritten", "EX", 1_000)])
            if number % 2:
                await client.call("PEXPIREAT", "{a}old", FUTURE_MS)
            await check_nothing_is_left(scene)
            original = describe(second, "{a}old")
            assert await client.call("RENAME", "{a}old", "{b}new") == b"OK"
            await check_nothing_is_left(scene)
            assert describe(first, "{b}new") == original, name
            assert describe(second, "{a}old") == [None, None]
            assert await client.call("COPY", "{b}new", "{a}copy", "REPLACE") == 1
            await check_nothing_is_left(scene)
            assert describe(second, "{a}copy") == describe(first, "{b}new") == original, name
            await client.call("EVAL", twice, 2, "{a}copy", "{c}last")
            await check_nothing_is_left(scene)
            assert describe(first, "{c}last") == original, name
            assert await client.call("EXISTS", "{a}copy", "{b}via") == 0
        assert await read_counter(scene, "retries") == 0
        await check_nothing_is_left(scene)

    play(scenario, CHUNKS)


@pytest.mark.parametrize("chunks", [CHUNKS, long("cluster-transaction-chunk-size 256kb")])
def test_cross_shard_commands_match_single_shard_results(chunks: str) -> None:
    """In the requests, x and y stand for the tags of two shards, and then both for one."""
    places: list[Word] = [
        word for n, item in enumerate(ITEMS) for word in (str(n / 100), "1", item)
    ]
    preparation: Pipeline = [
        *[*list_values("{x}set")["set"], *list_values("{y}zset")["zset"]],
        *[*list_values("{x}list")["list"], *list_values("{x}text")["string"]],
        ("SADD", "{y}set", *ITEMS[5:], "other"),
        ("SET", "{y}text", b"\xf0" * 3_000),
        ("GEOADD", "{x}places", *places),
        ("SET", "{y}item 7", b"seven" * 200),
        ("PFADD", "{x}count", *ITEMS),
        ("PFADD", "{y}count", *range(700)),
    ]
    commands = [
        *("SUNIONSTORE {y}result {x}set {y}set", "SUNIONSTORE {y}set {y}set {x}set"),
        *("SINTERSTORE {x}result {x}set {y}set", "SDIFFSTORE {x}result {y}set {x}set"),
        *("ZUNIONSTORE {x}result 2 {x}set {y}zset", "ZINTERSTORE {y}result 2 {y}zset {x}places"),
        *("ZRANGESTORE {x}result {y}zset 3 -3", "SORT {x}list ALPHA DESC STORE {y}result"),
        "SORT {x}list BY nosort LIMIT 5 4 GET {y}* STORE {y}result",
        "GEOSEARCHSTORE {y}result {x}places FROMLONLAT 0 0 BYRADIUS 500 km",
        *("BITOP XOR {y}result {x}text {y}text", "PFMERGE {y}result {x}count {y}count"),
        *("SINTERCARD 2 {x}set {y}set", "PFCOUNT {x}count {y}count", "SUNION {x}list {y}set"),
        "ZUNION 2 {x}places {y}zset WITHSCORES",
    ]

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def run(words: Sequence[Word], x: str, y: str) -> Reply:
            def tag(word: Word) -> Word:
                return word.replace("{x}", x).replace("{y}", y) if isinstance(word, str) else word

            return repr(await client.pipeline([[tag(word) for word in words]]))

        for request in preparation:
            assert await run(request, "{a}", "{b}") == await run(request, "{c}x", "{c}y")
        for command in commands:
            await client.call("DEL", "{a}result", "{b}result", "{c}xresult", "{c}yresult")
            words = command.split()
            assert await run(words, "{a}", "{b}") == await run(words, "{c}x", "{c}y"), command
            first, second = scene.cluster.shards
            await check_nothing_is_left(scene)
            assert describe(second, "{a}result") == describe(first, "{c}xresult"), command
            assert describe(first, "{b}result") == describe(first, "{c}yresult"), command
        await check_nothing_is_left(scene)

    play(scenario, chunks)


def test_a_staged_value_is_invisible_and_has_no_events() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await client.call("HSET", "{a}old", "name", "lamp", *ITEMS, *ITEMS[::-1])
        await client.call("FT.CREATE", "all", "SCHEMA", "name", "TAG")
        scene.simulation.set_latency(0.01)
        with scene.connect(scene.master) as master, scene.connect(scene.replica) as replica:
            listeners = master, replica
            for listener in listeners:
                await listener.call("PSUBSCRIBE", "__keyspace@0__:*")

            async def look() -> None:
                await midway(scene, lambda: None).wait()
                for node in cluster.first:
                    assert await cluster.call(node, "KEYS", "[^{]*") == []
                    assert (await cluster.call(node, "SCAN", 0, "MATCH", "[^{]*"))[1] == []
                assert count_staged(scene.master), "the transfer has ended too early"

            async with trio.open_nursery() as nursery:
                nursery.start_soon(look)
                await client.call("RENAME", "{a}old", "{b}new")
            await trio.sleep(0.3)
            for listener in listeners:
                # Each call returns the next message, or else the reply to a PING.
                events = []
                while (reply := await listener.call("PING"))[0] != b"pong":
                    events.append(reply[2:])
                assert events == [[b"__keyspace@0__:{b}new", b"rename_to"]]
        assert await client.call("FT.SEARCH", "all", "@name:{lamp}", "NOCONTENT") == [1, b"{b}new"]

    play(scenario, CHUNKS, "notify-keyspace-events KA")


QUICK: Final = {("midway", "first master is killed"), ("committed", "prepared master is killed")}


@pytest.mark.parametrize(
    ("step", "fault"),
    [
        (step, fault) if (step, fault) in QUICK else long(step, fault)
        for step in ("midway", "preparation replicated", "committed")
        for fault in FAULTS
    ],
)
def test_a_fault_during_a_move(step: str, fault: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await client.call("RPUSH", "{a}old", *ITEMS)
        act = partial(FAULTS[fault], scene)
        happened = midway(scene, act) if step == "midway" else at_step(scene, step, act)
        replies: list[Reply] = [None]

        async def move() -> None:
            with contextlib.suppress(Unreachable):
                replies.extend(await client.pipeline(MOVE))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(move)
            with trio.fail_after(2):
                await happened.wait()
            await trio.sleep(2 if "router" in fault or "master" in fault else 0.1)
            if "router" in fault:
                nursery.cancel_scope.cancel()
            cluster.repair()
        await cluster.settle()
        await check_nothing_is_left(scene)
        is_aborted = "router" in fault and step == "midway"
        assert "router" in fault or replies[-1] == [1, b"OK"]
        value = [(ITEMS, None)] * 2
        assert describe(cluster.second, "{a}old") == (value if is_aborted else [None, None])
        assert describe(cluster.first, "{b}new") == ([None, None] if is_aborted else value)
        assert await cluster.route(scene.master, "GET", "{b}moves") == (
            None if is_aborted else b"1"
        )

    play(scenario, CHUNKS, "appendfsync always")


@pytest.mark.parametrize(
    ("place", "request_"),
    [
        (2, "DEBUG RELOAD"),
        long(2, "KEYS *"),
        *(long(0, each) for each in ("DEBUG RELOAD", "BGREWRITEAOF", "CLIENT KILL TYPE replica")),
    ],
)
def test_transfer_survives_concurrent_keyspace_wide_commands(place: int, request_: str) -> None:
    """KEYS takes back the transaction's change of the source while that is being sent."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await client.call("RPUSH", "{a}old", *ITEMS)
        scene.simulation.set_latency(0.01)
        requests, items = list(MOVE), ITEMS
        if request_ == "KEYS *":
            requests[1], items = ("LPUSH", "{a}old", *ITEMS), ITEMS[::-1] + ITEMS

        async def disturb() -> None:
            await midway(scene, lambda: None).wait()
            await cluster.call(cluster.nodes[place], *request_.split())
            assert b"{b}new" not in list_keys(scene.master), "the transfer has ended too early"

        async with trio.open_nursery() as nursery:
            nursery.start_soon(disturb)
            assert (await client.pipeline(requests))[-1][1] == b"OK"
        await trio.sleep(2)
        FAULTS["all nodes lose power"](scene)
        cluster.repair()
        await cluster.settle()
        assert describe(cluster.first, "{b}new") == [(items, None)] * 2

    play(scenario, CHUNKS, "appendfsync always", "aof-use-rdb-preamble no")


@pytest.mark.long
@pytest.mark.parametrize("event", ["restart", "full resync", "reload", "rewrite"])
def test_a_replica_that_loads_a_part_of_a_value_gets_the_rest(event: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster, replica = scene.cluster, scene.replica
        await client.call("RPUSH", "{a}old", *ITEMS * 40)
        scene.simulation.set_latency(0.01)

        async def disturb() -> None:
            await midway(scene, lambda: None).wait()
            if event == "full resync":
                await cluster.call(scene.master, "DEBUG", "CHANGE-REPL-ID")
                await cluster.call(scene.master, "CLIENT", "KILL", "TYPE", "replica")
            elif event == "reload":
                await cluster.call(replica, "DEBUG", "RELOAD")
            else:
                if event == "rewrite":
                    await cluster.call(replica, "BGREWRITEAOF")
                    await trio.sleep(0.5)
                replica.crash(power=False)
                cluster.repair()
            await cluster.settle()
            assert count_staged(scene.master), "the transfer has ended too early"

        async with trio.open_nursery() as nursery:
            nursery.start_soon(disturb)
            assert await client.call("RENAME", "{a}old", "{b}new") == b"OK"
        await cluster.settle()
        assert describe(cluster.first, "{b}new") == [(ITEMS * 40, None)] * 2

    play(scenario, CHUNKS)


@pytest.mark.long
@pytest.mark.parametrize("policy", ["volatile-ttl", "allkeys-lru"])
def test_a_staged_value_is_not_evicted(policy: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        master, value = scene.master, make_noise(2_000_000)
        await client.call("SET", "{a}old", value)
        await client.pipeline([("SET", f"{{c}}{n}", value[:100_000], "EX", 999) for n in range(40)])
        used = parse_info(await scene.cluster.call(master, "INFO", "memory"))["used_memory"]
        await scene.cluster.call(master, "CONFIG", "SET", "maxmemory", int(used) + 500_000)
        assert await client.call("RENAME", "{a}old", "{b}new") == b"OK"
        assert int(parse_info(await scene.cluster.call(master, "INFO"))["evicted_keys"]) > 0
        assert await client.call("GET", "{b}new") == value

    play(scenario, f"maxmemory-policy {policy}")


@pytest.mark.long
@pytest.mark.parametrize("kind", ["list", "string"])
def test_the_destination_slot_starts_to_move_during_a_transfer(kind: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await client.pipeline([*list_values("{a}old")[kind], *list_values("{a}old")[kind]])
        await check_nothing_is_left(scene)
        original = describe(cluster.second, "{a}old")
        target = await cluster.identify(cluster.second[0])
        scene.simulation.set_latency(0.02)

        async def move_slot() -> None:
            await midway(scene, lambda: None).wait()
            words = "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", target
            await cluster.call(scene.master, *words)
            await cluster.wait_until(lambda: count_staged(cluster.second[0]) > 0)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(move_slot)
            await client.call("RENAME", "{a}old", "{b}new")
        await cluster.settle()
        assert cluster.find_home() is cluster.second
        assert describe(cluster.second, "{b}new") == original

    play(scenario, "cluster-transaction-chunk-size 128")


@pytest.mark.long
def test_a_flush_in_the_same_transaction_keeps_a_later_value() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        requests: list[Sequence[Word]] = [("FLUSHALL",), ("RPUSH", "{a}old", *ITEMS)]
        requests += [("RENAME", "{a}old", "{b}new"), ("DBSIZE",)]
        reply = (await client.pipeline([("MULTI",), *requests, ("EXEC",)]))[-1]
        assert reply == [b"OK", len(ITEMS), b"OK", 1]
        await check_nothing_is_left(scene)
        assert describe(scene.cluster.first, "{b}new") == [(ITEMS, None)] * 2

    play(scenario, CHUNKS)


def test_peeking_at_a_staged_key_during_commit_does_not_delete_it() -> None:
    """The locks are released before the changes are executed."""

    class Onlooker(KeyspaceObserver):
        def key_changed(self, db: Database, key: bytes) -> None:
            db.peek(key)

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        assert isinstance(scene.master, Node)
        await client.call("RPUSH", "{a}old", *ITEMS)
        scene.master.keyspace.observe(Onlooker(observes_keys=True))
        script = "redis.call('RENAME', KEYS[1], KEYS[2]) return redis.call('LLEN', KEYS[2])"
        assert await client.call("EVAL", script, 2, "{a}old", "{b}new") == len(ITEMS)
        await check_nothing_is_left(scene)
        assert describe(scene.cluster.first, "{b}new") == [(ITEMS, None)] * 2

    play(scenario, CHUNKS)


def test_a_value_that_does_not_fit_is_refused_and_freed() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("SET", "{a}old", b"x" * 3_000_000)
        info = await scene.cluster.call(scene.master, "INFO", "memory")
        used = int(info.partition(b"used_memory:")[2].split()[0])
        await client.call("CONFIG", "SET", "maxmemory", used + 1_000_000)
        staged = midway(scene, lambda: None)
        (error,) = await client.pipeline([("COPY", "{a}old", "{b}new")])
        assert (error.code, staged.is_set()) == ("OOM", True)
        await check_nothing_is_left(scene)
        assert await client.call("EXISTS", "{a}old", "{b}new") == 1

    play(scenario)


def test_an_aborted_value_is_deleted_without_active_expiry() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await scene.cluster.call(scene.master, "DEBUG", "SET-ACTIVE-EXPIRE", 0)
        await client.call("RPUSH", "{a}old", *ITEMS)
        midway(scene, partial(FAULTS["router is killed"], scene))
        with pytest.raises(Unreachable):
            await client.pipeline(MOVE)
        assert count_staged(scene.replica)
        await check_nothing_is_left(scene)

    play(scenario, CHUNKS)


def test_a_large_value_does_not_hold_up_its_batch() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("RPUSH", "{a}old", *ITEMS * 20)
        count: Pipeline = [("MULTI",), ("INCR", "{c}"), ("INCR", "{d}"), ("EXEC",)]
        participant = get_participant(scene.master)
        committed: list[int] = []
        scene.cluster.when(
            scene.master,
            lambda: count_staged(scene.master) > 10_000,
            lambda: committed.append(participant.committed),
        )
        replies = await send_together(scene, [count, count, MOVE, count, count])
        assert replies.pop(2) == [1, b"OK"]
        assert sorted(replies) == [[number, number] for number in range(1, 5)]
        assert committed == [participant.committed - 1]

    play(scenario, CHUNKS)


def test_a_slow_command_is_not_taken_for_a_silent_router() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster, master = scene.cluster, scene.master
        assert isinstance(master, Node)

        def slow_down(session: object, command: object, argv: list[bytes]) -> None:
            if argv[0] == b"SCARD":
                master.clock.spend(1.2 * COORDINATOR_TIMEOUT_MS / 1000)
                master.processor.occupy(master.clock.read())

        master.engine.observers.commands.append(slow_down)
        setting = "SENTINEL", "SET", SERVICE, "down-after-milliseconds", 5_000
        await cluster.call(cluster.sentinel, *setting)
        script = "redis.call('SCARD', KEYS[1]) return redis.call('INCR', KEYS[2])"
        for count in range(1, 4):
            assert await client.call("EVAL", script, 2, "{b}set", "{a}count") == count
        assert await read_counter(scene, "retries") == 0

    play(scenario, "sync-replica-timeout 5000")


def test_a_staged_value_is_not_counted_drawn_or_tracked() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await client.call("FLUSHALL")
        await client.call("RPUSH", "{a}old", *ITEMS * 2)
        with scene.connect() as onlooker, scene.connect(scene.master) as tracked:
            number = await tracked.call("CLIENT", "ID")
            await tracked.call("CLIENT", "TRACKING", "ON", "BCAST", "REDIRECT", number)
            await tracked.call("SUBSCRIBE", "__redis__:invalidate")
            scene.simulation.set_latency(0.01)

            async def look() -> dict[str, object]:
                await midway(scene, lambda: None).wait()
                size, info = await onlooker.pipeline([("DBSIZE",), ("INFO", "keyspace")])
                seen = {"size": size, "info": parse_info(info)["db0"].split(",")[:2]}
                for node in cluster.first:
                    seen[node.name] = [
                        await cluster.call(node, "RANDOMKEY"),
                        await cluster.call(node, "CLUSTER", "COUNTKEYSINSLOT", SLOT),
                        await cluster.call(node, "CLUSTER", "GETKEYSINSLOT", SLOT, 9),
                        "db0" in parse_info(await cluster.call(node, "INFO", "keyspace")),
                    ]
                assert count_staged(scene.master), "the transfer has ended too early"
                return seen

            async with trio.open_nursery() as nursery:
                nursery.start_soon(client.call, "RENAME", "{a}old", "{b}new")
                seen = await look()
            await trio.sleep(0.1)
            seen["invalidated"] = (await tracked.call("PING"))[2]
        nothing: list[object] = [None, 0, [], False]
        assert seen == {
            "size": 1,
            "info": ["keys=1", "expires=0"],
            "a1": nothing,
            "a2": nothing,
            "invalidated": [b"{b}new"],
        }

    play(scenario, "cluster-transaction-chunk-size 128")


def test_promoted_replica_deletes_the_old_masters_staged_values() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await scene.cluster.call(scene.replica, "DEBUG", "SET-ACTIVE-EXPIRE", 0)
        await client.call("RPUSH", "{a}old", *ITEMS)

        def kill_both() -> None:
            scene.kill()
            scene.router.crash(power=False)

        midway(scene, kill_both)
        with pytest.raises(Unreachable):
            await client.pipeline(MOVE)
        assert count_staged(scene.replica)
        await scene.cluster.wait_until(lambda: not count_staged(scene.replica))

    play(scenario, CHUNKS)


def test_info_does_not_count_what_an_open_transaction_has_written() -> None:
    script = """
        redis.call('INCR', KEYS[1])
        for i = 1, 60 do redis.call('INCRBY', KEYS[2], redis.call('INCR', KEYS[2]) % 2) end
        return redis.call('DEL', KEYS[1], KEYS[2])
    """

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        library = f"#!lua name=a\nredis.register_function('f', function(KEYS) {script} end)"
        await client.call("FUNCTION", "LOAD", library)
        scene.simulation.set_latency(0.005)
        written = scene.cluster.when(
            scene.master, lambda: b"{b}new" in list_keys(scene.master), lambda: None
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.call, "FCALL", "f", 2, "{b}new", "{a}new")
            await written.wait()
            with scene.connect() as onlooker:
                info = parse_info(await onlooker.call("INFO", "keyspace"))
            assert info["db0"].startswith(f"keys={len(STILL_KEYS)},")

    play(scenario)
