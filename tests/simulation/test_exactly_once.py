"""A router's requests are executed once, at whichever step their master fails.

`cluster/router/upstream/recovery.py` describes the protocol. All scenarios run whole servers in
virtual time.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import pytest
import trio

from sentrio.cluster.managed import completion_log
from sentrio.cluster.managed.completion_log import CompletionLog
from sentrio.cluster.router.sessions.rights import MAX_RULES_AGE_NS
from sentrio.node.client.codec import Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.engine.component import find_component
from sentrio.node.engine.recording import MAX_RECORD_BYTES
from sentrio.node.server.server import ShutdownRequest
from tests.plugins.suites import long
from tests.simulation import secured
from tests.simulation.everything import Node
from tests.simulation.routed import KEY, QUEUE, SCRIPT, Pipeline, Scene, count_calls, play
from tests.simulation.two_shards import get_record, is_recorded
from tests.workload.platform import Process

# Requests that increment KEY twice.
MIXED: Final[Pipeline] = [
    *[("GET", KEY), ("INCR", KEY), ("GET", KEY), ("LPUSH", KEY, "x")],
    *[("MULTI",), ("INCR", KEY), ("PUBLISH", "news", "once"), ("EXEC",)],
]


def get_log(node: Process) -> CompletionLog:
    assert isinstance(node, Node)
    return find_component(node.engine.components, CompletionLog)


async def check_mixed(scene: Scene, client: AsyncConnection, loss: Callable[[], None]) -> None:
    with scene.connect(scene.cluster.second[0]) as subscriber:
        await subscriber.call("SUBSCRIBE", "news")
        loss()
        missing, first, read, wrong, *_, (second, _) = await scene.send_and_kill(client, MIXED)
        assert count_calls(scene.replica, b"incr") == 2, "executed twice"
        assert (missing, first, read, wrong.code, second) == (None, 1, b"1", "WRONGTYPE", 2)
        assert await client.pipeline([("GET", KEY), ("WAIT", 0, 0)]) == [b"2", 0]
        await trio.sleep(0.5)
        # Each call returns the next message, or else the reply to a PING.
        assert await subscriber.call("PING") == [b"message", b"news", b"once"]
        assert await subscriber.call("PING") == [b"pong", b""]


@pytest.mark.parametrize("loss", [Scene.lose_replies, Scene.lose_writes])
def test_a_pipeline_is_executed_once(loss: Callable[[Scene], None]) -> None:
    play(lambda scene, client: check_mixed(scene, client, lambda: loss(scene)))


@pytest.mark.long
@pytest.mark.interpreted
def test_a_shard_that_logs_no_records_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(CompletionLog, "_make_entry", lambda self, stream: [b"ECHO", b""])
    with pytest.raises(AssertionError, match="executed twice"):
        play(lambda scene, client: check_mixed(scene, client, scene.lose_replies))


@pytest.mark.parametrize("timeout", [0, long(0.2)])
def test_a_blocked_pop_gets_its_element(timeout: float) -> None:
    """With a timeout, the router's own ends before the failover."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def kill() -> None:
            await trio.sleep(0.2 + 10 * timeout)
            scene.kill()

        # After a pop that did not have to wait, the router sends the next one at once.
        await client.pipeline([("RPUSH", QUEUE, "early", "first", "second"), ("BLPOP", QUEUE, "0")])
        scene.lose_replies()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(kill)
            assert await client.call("BLPOP", QUEUE, str(timeout)) == [QUEUE, b"first"]
        assert await client.call("LRANGE", QUEUE, 0, -1) == [b"second"]

    play(scenario)


@pytest.mark.long
def test_a_suspended_script_is_executed_once() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.lose_replies()
        calls = round(0.05 / scene.cluster.platform.call_seconds)
        assert await scene.send_and_kill(client, [("EVAL", SCRIPT, 1, KEY, calls)]) == [1]
        assert count_calls(scene.replica, b"eval") == 0

    play(scenario)


SLOW_SCRIPT: Final = (
    "local function now() local t = redis.call('TIME') return t[1] + t[2] / 1e6 end "
    "local count, began = redis.call('INCR', KEYS[1]), now() "
    "repeat until now() - began > tonumber(ARGV[1]) return count"
)


@pytest.mark.long
def test_a_script_below_the_busy_threshold_causes_no_failover() -> None:
    """The sentinel's PING must not wait behind its INFO. `down-after-milliseconds` is a second."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        epoch = get_record(scene.master).epoch
        assert await client.call("EVAL", SLOW_SCRIPT, 1, KEY, "3.5") == 1
        assert get_record(scene.master).epoch == epoch

    play(scenario)


@pytest.mark.long
def test_a_script_for_which_a_master_was_replaced_is_not_sent_again() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        with pytest.raises(ErrorReply, match="busy-reply-threshold"):
            await client.call("EVAL", SLOW_SCRIPT, 1, KEY, 4)
        assert await client.call("GET", KEY) is None
        assert count_calls(scene.replica, b"time") == 0

    play(scenario, "busy-reply-threshold 500", "sync-busy-timeout 500")


@pytest.mark.long
def test_a_read_that_is_already_sent_is_recorded_for_a_later_write() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.lose_replies()
        stream = await scene.cluster.platform.connector.connect(
            scene.router.host, scene.cluster.platform.port, "", 1
        )
        for request in (b"GET %b\r\n" % KEY, b"INCR %b\r\n" % KEY):
            await stream.send_all(request)
            await trio.sleep(0.1)
        await scene.send_and_kill(client, [("PING",)])
        received = b""
        while received.count(b"\n") < 2:
            received += await stream.receive_some()
        assert received == b"$-1\r\n:1\r\n"

    play(scenario)


def test_reply_too_large_to_record_is_unconfirmed() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("RPUSH", QUEUE, b"x" * (MAX_RECORD_BYTES + 1), "second")
        scene.lose_replies()
        popped, count = await scene.send_and_kill(client, [("LPOP", QUEUE), ("INCR", KEY)])
        assert await client.call("LLEN", QUEUE) == 1
        assert (popped.code, count) == ("UNCONFIRMED", 1)

    play(scenario)


@pytest.mark.long
@pytest.mark.parametrize("key_by_key", [False, True])
def test_the_shard_that_executed_a_write_is_asked_after_its_slot_has_moved(
    key_by_key: bool,
) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def move() -> None:
            await trio.sleep(0.1)
            await scene.cluster.move(scene.cluster.second, key_by_key=key_by_key)
            scene.kill()

        scene.lose_replies()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(move)
            assert await client.call("INCR", KEY) == 1
        assert await client.call("GET", KEY) == b"1"

    play(scenario)


def test_records_survive_a_rewrite_and_a_restart_of_all_members() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def restart() -> None:
            await trio.sleep(0.1)
            for node in scene.cluster.first:
                await scene.cluster.order(node, "BGREWRITEAOF")
            await trio.sleep(1)
            for node in scene.cluster.first:
                node.crash(power=True)
            scene.cluster.repair()

        scene.lose_replies()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(restart)
            assert await client.call("INCR", KEY) == 1
        assert await client.call("GET", KEY) == b"1"

    play(scenario, "appendfsync always")


@pytest.mark.long
def test_watched_transactions_return_their_reply_or_null() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        transaction = [("MULTI",), ("INCR", KEY), ("EXEC",)]
        for loss, reply in ((scene.lose_replies, [1]), (scene.lose_writes, None)):
            await client.call("WATCH", KEY)
            loss()
            assert (await scene.send_and_kill(client, transaction))[-1] == reply
            assert await client.call("GET", KEY) == b"1"
            scene.cluster.repair()
            await scene.cluster.settle()
            scene.master, scene.replica = scene.replica, scene.master

    play(scenario)


def test_a_write_is_resent_if_its_connection_was_opened_before_the_promotion() -> None:
    """The node refuses writes on that connection, but dies before the router has heard so."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        for process in (cluster.sentinel, *cluster.first):
            process.crash(power=False)
        cluster.repair()
        await cluster.order(scene.router, "CONFIG", "RESETSTAT")  # which connects to all nodes
        assert not is_recorded(scene.master)
        cluster.sentinel.start()
        await cluster.settle()
        assert is_recorded(scene.master)
        scene.lose_replies()
        assert await scene.send_and_kill(client, [("INCR", KEY)]) == [1]

    play(scenario)


@pytest.mark.long
@pytest.mark.interpreted
def test_the_table_stays_small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Unpipelined reads are not logged, acknowledged records freed, and closed streams dropped."""
    monkeypatch.setattr(completion_log, "RETENTION_NS", 500_000_000)

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        log = get_log(scene.replica)
        for _ in range(2):
            await client.call("GET", KEY)
            await client.call("SET", KEY, "value")
        replies = [each for stream in log.table.open.values() for each in stream.parse().values()]
        assert replies.count(b"+OK\r\n") == 2
        assert b"$5\r\nvalue\r\n" not in replies
        await scene.cluster.wait_until(
            lambda: not any(each.chunks for each in log.table.open.values())
        )
        scene.router.crash(power=False)
        await scene.cluster.wait_until(lambda: log.table.size == 0)

    play(scenario)


def test_completions_needs_a_login() -> None:
    async def scenario(scene: secured.SecuredScene) -> None:
        reply = await scene.send(scene.master, "CLUSTER", "COMPLETIONS", "OPEN", password="")
        assert reply.code == "NOAUTH"

    secured.play(scenario, password="sesame")


def test_completions_needs_its_own_connection_and_fetch_closes_the_stream() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        words = ("CLUSTER", "COMPLETIONS")
        with pytest.raises(ErrorReply):
            await client.call(*words, "ACK", 1000)  # over a connection that others use, too
        with scene.connect(scene.master) as first, scene.connect(scene.master) as second:
            await first.call(
                "ACL", "SETUSER", "counter", "on", ">secret", "~*", "+incr", "+cluster"
            )
            for each in (first, second):
                await each.call("AUTH", "counter", "secret")
            stream = await first.call("CLUSTER", "COMPLETIONS", "OPEN")
            await first.pipeline([("INCR", KEY), ("INCR", KEY)])
            streams = len(get_log(scene.master).table.open)
            assert await second.call(*words, "FETCH", stream, 1) == [b"found", 0, 1, b":2\r\n"]
            await scene.cluster.wait_until(lambda: len(get_log(scene.master).table.open) < streams)
            assert await second.call(*words, "FETCH", b"other:" * 2 + b"1-a", 0) == [b"elsewhere"]

    play(scenario)


def test_the_indices_of_a_stream_count_as_its_clients_memory() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        with scene.connect(scene.master) as direct:
            await direct.call("CONFIG", "SET", "maxmemory-clients", "200kb")
            await direct.call("CLUSTER", "COMPLETIONS", "OPEN")
            request: list[Word] = ["CLUSTER", "COMPLETIONS", "ACK", 0, "KEEP", *range(1000, 2000)]
            assert await direct.call(*request) == b"OK"

            async def repeat() -> None:
                for _ in range(10):
                    await direct.call(*request)

            with pytest.raises(Unreachable):
                await repeat()

    play(scenario)


def test_the_routers_own_commands_do_not_wait_for_nodes_that_hang() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        for node in scene.cluster.nodes:
            scene.simulation.lose(node.host, scene.router.host)
        await trio.sleep(2 * MAX_RULES_AGE_NS / 1e9)
        with trio.fail_after(0.5):
            for _ in range(20):
                assert await client.call("ECHO", "x") == b"x"

    play(scenario)


@pytest.mark.parametrize("has_closed_stream", [False, True])
def test_nothing_is_logged_after_a_shutdown(
    has_closed_stream: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A later entry would invalidate the record of the clean shutdown, and so the membership."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        master = scene.master
        assert isinstance(master, Node)
        assert master.server is not None
        if has_closed_stream:
            scene.simulation.reset(master.host, scene.router.host)
        else:
            await client.call("SET", KEY, "expiring", "PX", 200)
        # Tasks that are already due run once more before the server exits.
        monkeypatch.setattr(master.server, "stop", lambda: None)
        master.server.shut_down(ShutdownRequest(["now"]))
        offset = master.history.offset
        await trio.sleep(0.8)
        assert master.history.offset == offset
        scene.kill()
        scene.cluster.repair()

    play(scenario)
