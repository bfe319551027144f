"""A long script across shards finishes, is reported, and can be killed from anywhere.

Keys tagged b and c belong to the first shard, and those tagged a and d to the second.
"""

from __future__ import annotations

import hashlib
from typing import Final

import pytest
import trio

from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.info import parse_info
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Reply
from sentrio.node.telemetry.readiness import ServerFault, find_fault
from tests.simulation.everything import Helper, Node
from tests.simulation.routed import Pipeline, Scene, count_calls, play

ENDLESS: Final = "while redis.call('INCR', KEYS[1]) do redis.call('TIME') end"
LIBRARY: Final = f"""#!lua name=long
redis.register_function('endless', function(KEYS) {ENDLESS} end)
redis.register_function('fill', function(KEYS)
    for _ = 1, 200 do redis.call('RPUSH', KEYS[1], 'job') end
end)"""


@pytest.mark.parametrize("kind", ["SCRIPT", "FUNCTION"])
def test_an_endless_script_is_reported_and_any_shard_can_kill_it(kind: str) -> None:
    start = ("EVAL", ENDLESS) if kind == "SCRIPT" else ("FCALL", "endless")

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def kill() -> None:
            await trio.sleep(3)
            with scene.connect() as other, scene.connect(scene.master) as direct:
                assert await other.call("MGET", "{c}", "{d}") == [b"1", b"1"]
                for error in await other.pipeline([("GET", "{b}"), ("MGET", "{a}", "{b}")]):
                    assert error.code == "BUSY"
                    assert f"{kind} KILL" in error.text
                assert find_fault(parse_info(await direct.call("INFO"))) == ServerFault("busy")
                assert await direct.call(kind, "KILL") == b"OK"

        await client.call("FUNCTION", "LOAD", LIBRARY)
        scene.simulation.set_latency(0.01)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(kill)
            requests: Pipeline = [("MSET", "{c}", 1, "{d}", 1), (*start, 2, "{a}", "{b}")]
            _, killed = await client.pipeline(requests)
        assert "Script killed" in killed.text
        assert await client.call("EXISTS", "{a}", "{b}") == 0

    play(scenario, "busy-reply-threshold 1000")


@pytest.mark.long_except("same shard")
@pytest.mark.parametrize("source", ["{c}jobs", "{d}jobs"], ids=["same shard", "other shard"])
def test_a_blocked_client_waits_for_a_busy_script(source: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def disturb() -> None:
            await trio.sleep(0.5)
            with scene.connect() as runner, scene.connect() as other:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(runner.pipeline, [("EVAL", ENDLESS, 2, "{a}", "{b}")])
                    await trio.sleep(3)
                    await other.call("RPUSH", source, "job")
                    await trio.sleep(1.5)
                    await other.call("SCRIPT", "KILL")

        scene.simulation.set_latency(0.01)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(disturb)
            assert await client.call("BRPOPLPUSH", source, "{b}", 0) == b"job"

    play(scenario, "busy-reply-threshold 1000")


def test_a_script_that_stalls_its_router_finishes(monkeypatch: pytest.MonkeyPatch) -> None:
    script = """
    redis.call('INCR', KEYS[1]) redis.call('INCR', '{a}undeclared') redis.call('TIME')
    redis.sha1hex('slow')
    return redis.call('INCR', KEYS[1])
    """
    digest, stalls = hashlib.sha1, []

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        def digest_slowly(data: bytes = b"") -> object:
            if data == b"slow":
                assert isinstance(scene.router, Helper)
                scene.router.hold_up(2, "runnable")
                stalls.append(data)
            return digest(data)

        monkeypatch.setattr(hashlib, "sha1", digest_slowly)
        assert await client.call("EVAL", script, 1, "{b}count") == 2
        assert len(stalls) == 2
        await client.call("WATCH", "{c}")  # such a transaction has only one attempt
        replies = await client.pipeline([("MULTI",), ("EVAL", script, 1, "{b}count"), ("EXEC",)])
        assert replies[-1] == [4]

    play(scenario)


@pytest.mark.long_except("DBSIZE")
@pytest.mark.parametrize("read", ["DBSIZE", "SCAN 0", "INFO keyspace"])
def test_reads_of_all_keys_seldom_undo_a_long_function(
    read: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        master = scene.master
        assert isinstance(master, Node)
        command = master.engine.table.commands[b"rpush"]
        push, pushes = command.handler, []

        def push_slowly(session: Session, argv: list[bytes]) -> Reply:
            master.clock.spend(0.0005)
            pushes.append(argv)
            return push(session, argv)

        async def keep_reading() -> None:
            with scene.connect() as other:
                while True:
                    await other.call(*read.split())

        await client.call("FUNCTION", "LOAD", LIBRARY)
        monkeypatch.setattr(command, "handler", push_slowly)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_reading)
            await client.call("FCALL", "fill", 2, "{b}jobs", "{a}")
            nursery.cancel_scope.cancel()
        assert await client.call("LLEN", "{b}jobs") == 200
        assert len(pushes) < 1_000

    play(scenario)


def test_a_script_scans_in_large_pages() -> None:
    script = """
    local cursor, count = '0', 0
    repeat
        local page = redis.call('SCAN', cursor, 'MATCH', 'page:*')
        for _, key in ipairs(page[2]) do count = count + redis.call('DEL', key) end
        cursor = page[1]
    until cursor == '0'
    return count
    """

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.pipeline([("SET", f"page:{number}", 1) for number in range(400)])
        assert await client.call("EVAL", script, 0) == 400
        assert count_calls(scene.master, b"scan") <= 3

    play(scenario)
