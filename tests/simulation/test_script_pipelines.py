"""Pipelined and concurrent scripts share their round trips, and behave as on one server."""

from __future__ import annotations

from typing import Final

import pytest
import trio

from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import parse_info
from tests.simulation.everything import Node
from tests.simulation.routed import Scene, count_calls, play

COUNT: Final = """
local count = (redis.call('GET', KEYS[1]) or 0) + 1
redis.call('SET', KEYS[1], count)
%s
return count
"""


def count_requests(scene: Scene) -> int:
    """Return how many requests of transactions the first shard has had."""
    assert isinstance(scene.master, Node)
    commands = scene.master.engine.table.commands[b"cluster"].subcommands
    assert commands is not None
    return commands[b"transaction"].calls + commands[b"transaction_ro"].calls


def make_pipeline(head: tuple[Word, Word], length: int) -> list[tuple[Word, ...]]:
    """Return requests that alternate between two keys on different shards."""
    return [(*head, 1, key) for key in ["{a}count", "{b}count"] * (length // 2)]


@pytest.mark.parametrize("statement", ["", "redis.call('INCR', KEYS[1] .. ':undeclared')"])
def test_a_pipeline_of_scripts_takes_few_round_trips(statement: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        digest = await client.call("SCRIPT", "LOAD", COUNT % statement)
        await client.pipeline(make_pipeline(("EVALSHA", digest), 100))
        before = count_calls(scene.master, b"evalsha"), count_requests(scene)
        replies = await client.pipeline(make_pipeline(("EVALSHA", digest), 100))
        assert count_calls(scene.master, b"evalsha") - before[0] == 50
        assert 0 < count_requests(scene) - before[1] <= 6  # which may include an earlier COMMIT
        assert replies == [51 + at // 2 for at in range(100)]

    play(scenario)


def test_a_pipeline_equals_its_requests_one_by_one() -> None:
    statements = [
        "count = redis.call('INCR', '{c}other slot')",
        "count = redis.call('DBSIZE')",
        "redis.call('RENAME', KEYS[1], KEYS[1] .. count)",
        "redis.call('SELECT', 1) count = redis.call('INCR', KEYS[1])",
        "redis.call('PUBLISH', 'news', count)",
        "redis.call('LPOP', KEYS[1])",
        "redis.call('GET', 'forbidden')",
        "count = redis.error_reply('TRYAGAIN said the script')",
        "not Lua",
    ]

    def describe(replies: list[Reply]) -> list[object]:
        return [each.text if isinstance(each, ErrorReply) else each for each in replies]

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("ACL", "SETUSER", "app", "on", ">secret", "+@all", "~{*", "&*")
        heads = [("EVAL", COUNT % statement) for statement in statements]
        heads += [("EVAL_RO", "return redis.call('GET', KEYS[1])"), ("EVALSHA", "0" * 40)]
        with scene.connect() as app:
            await app.call("AUTH", "app", "secret")
            for head in heads:
                requests = [*make_pipeline(head, 6), ("INCR", "{a}count")] * 2
                await client.call("FLUSHALL")
                together = await app.pipeline(requests)
                await client.call("FLUSHALL")
                apart = [(await app.pipeline([request]))[0] for request in requests]
                assert describe(together) == describe(apart), head

    play(scenario)


@pytest.mark.parametrize("loses_writes", [False, True])
def test_each_script_runs_once_across_a_failover(loses_writes: bool) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        requests = make_pipeline(("EVAL", COUNT % ""), 10)
        await client.pipeline(requests)
        (scene.lose_writes if loses_writes else scene.lose_replies)()
        assert await scene.send_and_kill(client, requests) == [6 + at // 2 for at in range(10)]
        assert await client.call("MGET", "{a}count", "{b}count") == [b"10", b"10"]

    play(scenario)


def test_the_clients_of_a_hot_key_take_turns_in_two_batches() -> None:
    script, runs = COUNT % "redis.call('INCR', KEYS[2])", 12

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def work() -> None:
            with scene.connect() as worker:
                for _ in range(runs):
                    await worker.call("EVAL", script, 2, "{a}count", "{b}count")

        scene.simulation.set_latency(0.001)
        async with trio.open_nursery() as nursery:
            for _ in range(6):
                nursery.start_soon(work)
        info = parse_info(await client.call("INFO", "router"))
        assert int(info["router_transaction_batches"]) < 2.5 * runs

    play(scenario)
