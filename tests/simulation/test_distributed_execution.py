"""Requests over several shards behave as on one server, and cost what they touch.

All scenarios run whole servers in virtual time. Keys tagged b and c belong to the first shard, and
those tagged a and d to the second.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from typing import Final

import pytest
import trio

from sentrio.cluster.transactions.protocol.participant import MAX_OPEN_MS
from sentrio.node.client.codec import Reply, Word, parse_pairs
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import parse_info
from tests.simulation.everything import Node
from tests.simulation.routed import Pipeline, Scene, count_calls, list_keys, play, send_together
from tests.simulation.transaction_steps import count_requests, read_counter
from tests.simulation.two_shards import get_participant

# With this, the large keys can move only in chunks.
SMALL_CHUNKS: Final = "cluster-transaction-chunk-size 8kb"
LARGE: Final = [b"member %d" % number for number in range(2_000)]
# Takes the name of a queue from KEYS[1], announces that, and pushes a job there.
DISPATCH: Final = """
local queue = redis.call('LPOP', KEYS[1])
redis.call('PUBLISH', 'news', queue)
return redis.call('RPUSH', queue, 'job')
"""
# Writes both keys, and then takes ARGV[1] round trips: no call without keys is predicted.
LINGER: Final = """
redis.call('RPUSH', KEYS[1], 'new')
redis.call('SET', KEYS[2], 'new')
for _ = 1, ARGV[1] / 2 do redis.call('PING') end
return redis.call('LRANGE', KEYS[1], -2, -1)
"""


async def count_traffic(scene: Scene) -> int:
    """Return how many bytes the masters have received and logged."""
    total = 0
    for master, _ in scene.cluster.shards:
        info = parse_info(await scene.cluster.call(master, "INFO", "stats", "replication"))
        total += int(info["total_net_input_bytes"]) + int(info["master_repl_offset"])
    return total


def test_keys_of_one_shard_need_no_transaction() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        requests: Pipeline = [
            ("MSET", "{b}1", 1, "{c}2", 2),
            ("SADD", "{b}set", *LARGE),
            ("RENAME", "{b}set", "{c}set"),
            ("RPUSH", "{b}queues", "{c}queue"),
            ("EVAL", DISPATCH, 1, "{b}queues"),
            *[("MULTI",), ("INCR", "{b}1"), ("INCR", "{c}2"), ("EXEC",)],
        ]
        replies = await client.pipeline(requests)
        assert (replies[2], replies[4], replies[-1]) == (b"OK", 1, [2, 3])
        assert await read_counter(scene, "batches") == 0
        assert await client.call("WAIT", 1, 0) == 1
        assert b"{c}set" in list_keys(scene.replica)

    play(scenario, SMALL_CHUNKS)


@pytest.mark.parametrize("is_queued", [False, True])
def test_a_script_that_meets_a_remote_key_restarts_without_a_trace(is_queued: bool) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("RPUSH", "{b}queues", "{a}queue", "{a}other")
        with scene.connect(scene.master) as subscriber:
            await subscriber.call("PSUBSCRIBE", "[n_][e_][wk][se]*")
            requests: list[Sequence[Word]] = [("EVAL", DISPATCH, 1, "{b}queues")]
            if is_queued:
                requests = [("MULTI",), *requests, ("EXEC",)]
            *_, reply, left = await client.pipeline([*requests, ("LRANGE", "{b}queues", 0, -1)])
            assert (reply, left) == ([1] if is_queued else 1, [b"{a}other"])
            await trio.sleep(0.5)
            # Each call returns the next message, or else the reply to a PING.
            found = [(await subscriber.call("PING"))[-2:] for _ in range(3)]
        event, message = [b"__keyevent@0__:lpop", b"{b}queues"], [b"news", b"{a}queue"]
        assert found == [event, message, [b"pong", b""]]
        assert count_calls(scene.replica, b"lpop") == 1

    play(scenario, "notify-keyspace-events El")


def test_script_returns_to_its_node_once_its_keys_stay_local() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("RPUSH", "{b}queues", "{a}queue", *["{c}queue"] * 12)
        for _ in range(13):
            await client.call("EVAL", DISPATCH, 1, "{b}queues")
        assert await read_counter(scene, "batches") == 9

    play(scenario)


def test_an_error_of_a_distributed_script_keeps_its_earlier_writes() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        script = "redis.call('SET', KEYS[1], 1) redis.call('SET', '{a}', 2) error('late')"
        error, values = await client.pipeline([("EVAL", script, 1, "{b}"), ("MGET", "{b}", "{a}")])
        assert "late" in error.text
        assert values == [b"1", b"2"]

    play(scenario)


def test_small_changes_and_reads_move_no_large_key() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scored: list[Word] = [word for member in LARGE for word in (2, member)]
        await client.pipeline(
            [
                ("RPUSH", "{b}jobs", *LARGE),
                ("ZADD", "{a}ranks", *scored),
                *[("SADD", key, *LARGE) for key in ("{a}set", "{b}set")],
                ("SADD", "{c}few", LARGE[7], "other"),
            ]
        )
        document = json.dumps({"n": 0, "members": [member.decode() for member in LARGE]})
        for tag in "ab":
            await client.call("JSON.SET", f"{{{tag}}}json", "$", document)
            log = f"{{{tag}}}log"
            await client.pipeline([("XADD", log, n, "f", "v" * 200) for n in range(1, 100)])
            await client.call("XGROUP", "CREATE", log, "g", 0)
        await client.call("SET", b"{b}" + LARGE[0], "top")
        streams = "STREAMS", "{a}log", "{b}log", ">", ">"
        first = [[b"{a}log", [[b"1-0", [b"f", b"v" * 200]]]]]
        take = "return redis.call('ZINCRBY', KEYS[2], 1, redis.call('LPOP', KEYS[1]))"
        checks: list[tuple[Sequence[Word], Reply]] = [
            (("EVAL", take, 2, "{b}jobs", "{a}ranks"), b"3"),
            (("SINTER", "{c}few", "{a}set"), [LARGE[7]]),
            (("SINTER", "{b}set", "{c}few", "{a}set"), [LARGE[7]]),
            (("SDIFF", "{c}few", "{a}set", "{b}set"), [b"other"]),
            (("ZINTER", 3, "{a}ranks", "{c}few", "{b}set", "WITHSCORES"), [LARGE[7], b"4"]),
            (("SINTERSTORE", "{b}jobs", "{a}set", "{c}few"), 1),
            (("ZRANGESTORE", "{c}top", "{a}ranks", -1, -1), 1),
            (("ZRANGE", "{c}top", 0, -1), [LARGE[0]]),
            (("SCARD", "{a}set"), len(LARGE)),
            (("RENAMENX", "{a}set", "{b}set"), 0),
            (("COPY", "{a}set", "{b}set"), 0),
            (("SORT", "{a}ranks", "BY", "nosort", "LIMIT", 0, 1, "DESC", "GET", "{b}*"), [b"top"]),
            (("JSON.MSET", "{a}json", "$.n", 1, "{b}json", "$.n", 2), b"OK"),
            (("JSON.MGET", "{a}json", "{b}json", "{c}none", "$.n"), [b"[1]", b"[2]", None]),
            (("XREAD", "MAXCOUNT", 1, "STREAMS", "{a}log", "{b}log", 0, 0), first),
            (("XREADGROUP", "GROUP", "g", "me", "MAXSIZE", 1, *streams), first),
        ]
        for request, reply in checks:
            before = await count_traffic(scene)
            assert await client.pipeline([request]) == [reply], request
            assert await count_traffic(scene) - before < 5_000, request
        before = await count_traffic(scene)
        assert await client.call("SUNIONSTORE", "{c}all", "{a}set", "{b}set") == len(LARGE)
        assert await count_traffic(scene) - before > 20_000

    play(scenario, SMALL_CHUNKS)


async def compare_with_one_shard(client: AsyncConnection, requests: Sequence[str]) -> None:
    """Check that requests for the keys X, Y and Z get equal replies in three slots and in one."""
    layouts = {"X": "{a}1", "Y": "{b}2", "Z": "{d}3"}, {"X": "{c}1", "Y": "{c}2", "Z": "{c}3"}
    for request in requests:
        pipelines = [
            [[keys.get(word, word) for word in line.split()] for line in request.split(";")]
            for keys in layouts
        ]
        spread, together = [repr(await client.pipeline(each)) for each in pipelines]
        assert re.sub("{[abd]}", "{c}", spread) == together, request


@pytest.mark.parametrize("protocol", [2, 3])
def test_the_limits_of_a_read_apply_to_all_its_streams(protocol: int) -> None:
    requests = [f"XADD {key} {n} f {'v' * n}" for key in "XYZ" for n in range(1, 30)]
    requests += [f"XGROUP CREATE {key} g 0" for key in "XYZ"]
    for size in (1, *range(43, 58), 100):
        requests.append(f"XREAD MAXSIZE {size + 30} STREAMS X Y Z 28 27 0")
    for limit in ("MAXCOUNT 1", "MAXCOUNT 5 COUNT 2", "MAXCOUNT 3 MAXSIZE 60", "MAXSIZE 1"):
        requests += [f"XREAD {limit} STREAMS X Y Z {ids}" for ids in ("27 0 0", "+ $ +", "0 0 bad")]
        for ids in ("0 > >", "> > >", "99 99 0", "> 0 >", "> > bad"):
            requests.append(f"XREADGROUP GROUP g c{len(limit)} {limit} STREAMS X Y Z {ids}")
        requests += [
            f"XPENDING {key} g; XGROUP CREATECONSUMER {key} g c{len(limit)}" for key in "XYZ"
        ]
    requests += ["XREAD MAXCOUNT 1 COUNT 2 STREAMS X Y 0 0", "XREAD MAXCOUNT 9 STREAMS X Y 99 99"]
    requests += ["SET Z text", "XREAD MAXCOUNT 1 STREAMS X Y Z 0 0 0"]

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("HELLO", protocol)
        await compare_with_one_shard(client, requests)

    play(scenario)


@pytest.mark.parametrize("padding", [0, 2_000], ids=["small", "large"])
def test_json_mset_changes_all_documents_or_none(padding: int) -> None:
    document = '{"n":0,"in":{"n":0},"pad":"%s"}' % ("x" * padding)
    changes = [
        *("X $.n 1 Y $.n 2", "X $.n 3 Y $.n bad", "X $.n 4 Z $.n 5 Y $.n bad", "X $.n 6 Y $[ 7"),
        *("X $.in 8 Y $.n 9 X $.in.n 10", "X $.n 11 Y $.n", "Z $ {} Z $.n 12 X $.n 13"),
        "Z $ {} Y $.in.n 14",
    ]
    requests = [f"JSON.SET {key} $ {document}" for key in "XY"]
    for change in changes:
        requests.append(f"JSON.MSET {change}; JSON.MGET X Y Z $..n")
        edit = "JSON.NUMINCRBY X $.n 100"
        requests.append(f"MULTI; {edit}; JSON.MSET {change}; {edit}; JSON.MGET Z Y X $..n; EXEC")
    requests += ["DEL Z; RPUSH Z 1; JSON.MSET X $.n 15 Z $ 1; JSON.MGET Z X .n; JSON.MGET X Y $["]

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await compare_with_one_shard(client, requests)

    play(scenario)


@pytest.mark.parametrize("observer", ["KEYS", "SAVE", "BGREWRITEAOF"])
def test_uncommitted_changes_are_hidden_and_still_commit(observer: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster, master = scene.cluster, scene.master
        await client.call("RPUSH", "{a}list", "old")

        async def observe() -> None:
            await cluster.wait_until(lambda: b"{b}flag" in list_keys(master))
            if observer == "KEYS":
                assert await cluster.call(master, "KEYS", "*flag") == []
                return
            await cluster.call(master, observer)
            await trio.sleep(0.3)
            assert get_participant(master).parts, "the script has ended too early"
            assert isinstance(master, Node)
            files, folder = master.open_disk()
            paths = [f"{folder}/dump.rdb"]
            if observer != "SAVE":
                names = files.list_folder(f"{folder}/appendonlydir")
                paths = [f"{folder}/appendonlydir/{name}" for name in names]
            content = b"".join([files.read_all(path) for path in paths])
            assert b"still" in content
            assert b"flag" not in content

        async with trio.open_nursery() as nursery:
            nursery.start_soon(observe)
            reply = await client.call("EVAL", LINGER, 2, "{a}list", "{b}flag", 1_000)
        assert reply == [b"old", b"new"]
        assert await client.pipeline([("GET", "{b}flag"), ("LLEN", "{a}list")]) == [b"new", 2]

    play(scenario, "rdbcompression no")


@pytest.mark.long
def test_a_script_has_no_time_limit() -> None:
    """One shard has nothing to do for longer than a part may be idle."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.simulation.set_latency(0.01)
        began = trio.current_time()
        assert await client.call("EVAL", LINGER, 2, "{a}list", "{b}flag", 700) == [b"new"]
        assert trio.current_time() - began > MAX_OPEN_MS / 1000 + 1
        assert await read_counter(scene, "retries") == 0

    play(scenario)


def test_the_rules_of_memory_are_those_of_one_server() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.pipeline([("RPUSH", "{a}jobs", 1, 2), ("SADD", "{a}set", 1)])
        await client.call("CONFIG", "SET", "maxmemory", 1)
        take = "return redis.call('SADD', KEYS[2], redis.call('LPOP', KEYS[1]))"
        add = "redis.call('EXISTS', KEYS[1]) return type(redis.pcall('SADD', KEYS[2], 9))"
        keys = 2, "{a}jobs", "{b}taken"
        assert await client.call("EVAL", take, *keys) == 1
        assert await client.call("EVAL", add, *keys) == b"table"
        (error,) = await client.pipeline([("EVAL", f"#!lua\n{take}", *keys)])
        assert error.code == "OOM"
        assert await client.call("EVAL", f"#!lua flags=allow-oom\n{add}", *keys) == b"number"
        assert await client.call("SMOVE", "{a}set", "{b}set", 1) == 1
        assert await client.call("RENAME", "{a}jobs", "{b}jobs") == b"OK"

    play(scenario)


def test_all_shards_of_a_transaction_use_the_same_time() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        script = "for _, key in ipairs(KEYS) do redis.call('SET', key, 1, 'PX', 60000) end"
        await client.call("EVAL", script, 2, "{a}1", "{b}1")
        sets = [("SET", key, 1, "PX", 60_000) for key in ("{a}2", "{b}2")]
        await client.pipeline([("MULTI",), *sets, ("EXEC",)])
        for number in (1, 2):
            deadlines = [await client.call("PEXPIRETIME", f"{{{tag}}}{number}") for tag in "ab"]
            assert deadlines[0] == deadlines[1]

    play(scenario)


def test_a_key_that_expires_before_its_late_lock_restarts_the_script() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        sets = [("SET", key, 1, "PX", 200) for key in ("{a}", "{b}")]
        await client.pipeline([("MULTI",), *sets, ("EXEC",)])
        script = """
            local first = redis.call('EXISTS', KEYS[1])
            for _ = 1, 1000 do redis.call('PING') end
            return {first, redis.call('EXISTS', '{b}')}
        """
        assert await client.call("EVAL", script, 2, "{a}", "{c}") == [0, 0]
        assert await read_counter(scene, "retries") == 1

    play(scenario)


def test_requests_for_hot_keys_share_transactions() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        transfer: Pipeline = [("MULTI",), ("INCR", "{a}"), ("INCR", "{b}"), ("EXEC",)]
        script = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}"
        replies = await send_together(scene, [transfer, [("EVAL", script, 2, "{a}", "{b}")]] * 6)
        assert sorted(replies) == [[count, count] for count in range(1, 13)]
        assert await read_counter(scene, "batches") <= 12 + 3  # each connection has had one before
        assert await read_counter(scene, "retries") == 0

    play(scenario)


@pytest.mark.parametrize(
    "script",
    [
        "return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}",
        # Interleaved, all of these would read the same value.
        """
        local count = (redis.call('GET', KEYS[1]) or 0) + 1
        redis.call('SET', KEYS[1], count)
        return {count, redis.call('INCR', KEYS[2])}
        """,
    ],
    ids=["in turn", "out of turn"],
)
def test_interleaved_scripts_equal_a_serial_execution(script: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        before = count_requests(scene)
        replies = await client.pipeline([("EVAL", script, 2, "{a}", "{b}")] * 12)
        assert replies == [[count, count] for count in range(1, 13)]
        assert (count_requests(scene) - before < 12) == ("GET" not in script)

    play(scenario)


def test_a_script_that_is_out_of_turn_once_is_still_interleaved() -> None:
    script = "redis.call('SET', KEYS[2], redis.call('INCR', KEYS[1]))"

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        for _ in range(3):  # the router learns that it cannot predict INCR
            await client.call("EVAL", script, 2, "{b}count", "{a}copy")
        requests = [
            ("EVAL", script, 2, "{a}count", "{b}copy"),
            ("EVAL", script, 2, "{b}count", "{a}"),
        ]
        await client.pipeline(requests)
        before = count_requests(scene)
        await client.pipeline([("EVAL", script, 2, "{b}count", "{a}copy")] * 12)
        assert count_requests(scene) - before < 12

    play(scenario)


def test_commands_that_read_one_large_key_are_interleaved() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.pipeline([("SADD", "{b}all", *LARGE), ("SADD", "{a}few", *LARGE[:3])])
        before = count_requests(scene)
        requests = [("SINTERSTORE", f"result{n}", "{b}all", "{a}few") for n in range(12)]
        assert await client.pipeline(requests) == [3] * 12
        assert count_requests(scene) - before < 12

    play(scenario, SMALL_CHUNKS)


def test_info_names_the_keys_that_cross_shards() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("RPUSH", "mail:{b}:queues", *[f"mail:{{a}}:{n}" for n in range(5)])
        for _ in range(5):
            await client.call("EVAL", DISPATCH, 1, "mail:{b}:queues")
            await trio.sleep(0.02)
        line = b"_0:keys=mail:{a}:*|mail:{b}:queues,requests=5,hash_tag=\r\n"
        assert line in await client.call("INFO", "router")
        await client.call("CONFIG", "RESETSTAT")
        assert b"router_cross_shard" not in await client.call("INFO", "router")

    play(scenario)


def test_requests_across_shards_are_measured_by_their_own_bytes() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("CONFIG", "SET", "commandlog-reply-larger-than", 100)
        await client.call("HOTKEYS", "START", "METRICS", 1, "NET")
        for _ in range(50):
            await client.pipeline([("MULTI",), ("SET", "a", "1"), ("SET", "b", "1"), ("EXEC",)])
        (report,) = await client.call("HOTKEYS", "GET")
        assert parse_pairs(report)["by-net-bytes"][1::2] == [50 * (27 + 5)] * 2
        logged = await client.call("COMMANDLOG", "GET", -1, "LARGE-REPLY")
        assert b"SET" not in [entry[3][0] for entry in logged]

    play(scenario)


def test_a_refused_request_does_not_fail_its_batch() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        transfer: Pipeline = [("MULTI",), ("INCR", "{a}"), ("INCR", "{b}"), ("EXEC",)]
        refused: Pipeline = [("EVAL", "redis.call('MIGRATE', 'x', 1, KEYS[1], 0, 1)", 2, "a", "b")]
        replies = await send_together(scene, [transfer, transfer, refused, transfer, transfer])
        assert isinstance(replies.pop(2), ErrorReply)
        assert sorted(replies) == [[count, count] for count in range(1, 5)]

    play(scenario)


def test_a_pipeline_over_two_shards_takes_few_transactions() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await trio.sleep(1)  # a router that has only just started may split the pipeline
        requests = [(name, key) for _ in range(15) for name in ("INCR", "GET") for key in "ab"]
        replies = await client.pipeline(requests)
        assert replies == [n for count in range(1, 16) for n in [count] * 2 + [b"%d" % count] * 2]
        assert await read_counter(scene, "batches") == 1

    play(scenario)


def test_a_pipeline_of_several_batches_does_not_pause_between_them() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        step = "redis.call('SET', KEYS[2] .. redis.call('INCR', KEYS[1]), 'job')"
        script = f"{step} {step}"  # each run has to wait for the one before it
        requests = [("EVAL", script, 2, "{a}", "{b}")] * 30
        began = trio.current_time()
        for request in requests:
            await client.call(*request)
        one_by_one = trio.current_time() - began
        await client.pipeline(requests)
        assert trio.current_time() - began - one_by_one < 1.2 * one_by_one

    play(scenario)


@pytest.mark.parametrize("loss", [Scene.lose_replies, Scene.lose_writes])
def test_a_pipeline_keeps_its_order_across_a_failover(loss: Callable[[Scene], None]) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        other = scene.cluster.second[0]

        def check_order() -> None:
            is_stored = (
                count_calls(scene.replica, b"incr") or get_participant(scene.replica).prepared
            )
            assert is_stored, "the job is there before its data"

        def is_job_visible() -> bool:
            return b"{a}jobs" in list_keys(other) and not get_participant(other).parts

        scene.cluster.when(other, is_job_visible, check_order)
        loss(scene)
        requests = [("INCR", "{b}data"), ("RPUSH", "{a}jobs", 1)] * 4
        assert await scene.send_and_kill(client, requests) == [1, 1, 2, 2, 3, 3, 4, 4]

    play(scenario)
