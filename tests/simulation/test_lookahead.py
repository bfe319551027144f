"""Moves and pops on lists of two shards share their reads, and behave as on one server.

Keys tagged b and c belong to the first shard, and those tagged a and d to the second.
"""

from __future__ import annotations

import random
from typing import Final

import pytest

from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from tests.simulation.routed import Scene, count_calls, play

# BullMQ's way to finish one job and take the next.
NEXT_JOB: Final = """
redis.call('LREM', KEYS[2], -1, ARGV[1])
redis.call('LPUSH', KEYS[1], 'retry')
return redis.call('RPOPLPUSH', KEYS[1], KEYS[2])
"""
MOVES: Final = (
    "RPOPLPUSH {0} {1}",
    "LMOVE {0} {1} LEFT RIGHT",
    "LMOVE {1} {0} RIGHT RIGHT",
    "LMOVEM {0} {1} LEFT LEFT COUNT 2 OBO",
    "LMOVEM {0} {1} RIGHT LEFT COUNT 1 BULK",
)
WRITES: Final = (
    *("LPUSH {list} new", "RPUSH {list} new", "LPOP {list}", "RPOP {list}", "LSET {list} -2 set"),
    *("LREM {list} 1 3", "LTRIM {list} 1 -2", "DEL {list}", "SET {list} text", "EXPIRE {list} -1"),
    *("RENAME {list} {2}", "RENAME {2} {list}", "SORT {list} ALPHA STORE {1}", "DEL {0} {1}"),
)


def test_the_moves_of_a_pipeline_share_a_read() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("LPUSH", "{b}wait", *range(100))
        await client.call("EVAL", NEXT_JOB, 2, "{b}wait", "{a}active", -1)
        before = count_calls(scene.master, b"lrange")
        calls = [("EVAL", NEXT_JOB, 2, "{b}wait", "{a}active", job) for job in range(20)]
        *_, replies = await client.pipeline([("MULTI",), *calls, ("EXEC",)])
        assert replies == [b"%d" % job for job in range(1, 21)]
        assert await client.call("LRANGE", "{a}active", 0, -1) == [b"20"]
        assert count_calls(scene.master, b"lrange") - before == 2

    play(scenario)


@pytest.mark.long_except("True")
@pytest.mark.parametrize("is_transaction", [True, False])
def test_other_writes_between_moves_take_effect(is_transaction: bool) -> None:
    draw = random.Random(is_transaction)
    spread, together = ("{b}0", "{a}1", "{d}2"), ("{c}0", "{c}1", "{c}2")

    async def run(client: AsyncConnection, keys: tuple[str, ...], lines: list[str]) -> list[object]:
        requests = [line.format(*keys).split() for line in lines]
        await client.pipeline([("DEL", *keys), *(("RPUSH", key, *range(9)) for key in keys)])
        if is_transaction:
            *_, replies = await client.pipeline([["MULTI"], *requests, ["EXEC"]])
        else:
            replies = await client.pipeline(requests)
        replies += await client.pipeline([("LRANGE", key, 0, -1) for key in keys])
        return [each.text if isinstance(each, ErrorReply) else each for each in replies]

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        with scene.connect(scene.master) as direct:
            for write in WRITES:
                for name in ("{0}", "{1}"):
                    for move in draw.sample(MOVES, 2):
                        lines = [move, move, write.replace("{list}", name), move, move]
                        found = await run(client, spread, lines)
                        assert found == await run(direct, together, lines), lines

    play(scenario)


@pytest.mark.parametrize(
    ("push", "pop"),
    [
        ("'RPUSH', ARGV[1], 'job'", "LMPOP 2 {a} {b} LEFT"),
        ("'ZADD', ARGV[1], 1, 'job'", "ZMPOP 2 {a} {b} MIN"),
        ("'RPUSH', ARGV[1], 'job'", "EVAL return(redis.call('BLPOP','{a}','{b}',0)) 2 {a} {b}"),
    ],
)
def test_a_pop_finds_what_an_interleaved_script_has_pushed(push: str, pop: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        for round_trips in range(4):
            delay = "redis.call('PING') " * round_trips
            script = f"{delay}redis.call({push}) return redis.call('INCR', KEYS[1])"
            requests = [["EVAL", script, "1", "{c}", "{a}"], ["GET", "{c}"], *[pop.split()] * 2]
            for _ in range(3):
                replies = await client.pipeline(requests * 3)
                assert None not in replies[2::4]
                assert replies[3::4] == [None] * 3

    play(scenario)
