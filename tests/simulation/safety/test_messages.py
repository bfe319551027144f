"""A subscriber gets the messages of committed requests, all of them, and in order."""

from __future__ import annotations

from typing import Final

import trio

from sentrio.cluster.protocol.interest.updates import LEASE_MS
from sentrio.node.client.codec import Reply
from sentrio.node.client.connection import AsyncConnection
from tests.simulation.network import End
from tests.simulation.routed import KEY, Scene, count_calls, play
from tests.simulation.safety.faults import (
    LATENCY_SECONDS,
    HeldTraffic,
    attempt,
    get_host,
    separate,
    stall_disks,
)
from tests.simulation.two_shards import is_recorded

CHANNEL: Final = "news"
# Steps of scripts. ECHO is for counting, since the sentinel publishes too. SPIN runs for ARGV[1]
# seconds.
WRITE: Final = "redis.call('SET', KEYS[1], 1)"
PUBLISH: Final = f"redis.call('PUBLISH', '{CHANNEL}', 'written') redis.call('ECHO', '')"
SPIN: Final = (
    "local function now() local t = redis.call('TIME') return t[1] + t[2] / 1e6 end "
    "local stop = now() + ARGV[1] repeat until now() > stop"
)


async def read_texts(subscriber: AsyncConnection) -> list[Reply]:
    """Return the texts of the messages that arrive within a second."""
    texts = []
    with trio.move_on_after(1):
        while True:
            texts.append((await subscriber.read())[-1])
    return texts


def test_the_messages_of_a_transaction_keep_their_order_across_shards() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        with scene.connect() as subscriber:
            await subscriber.pipeline([("SUBSCRIBE", CHANNEL), ("SUBSCRIBE", "__keyevent@0__:set")])
            queue = [("SET", "a", "1"), ("PUBLISH", CHANNEL, "one"), ("SET", "b", "1")]
            queue += [("PUBLISH", CHANNEL, "two"), ("SET", "a", "2"), ("SET", "b", "2")]
            await client.pipeline([("MULTI",), *queue, ("EXEC",)])
            assert await read_texts(subscriber) == [b"a", b"one", b"b", b"two", b"a", b"b"]

    play(scenario, "notify-keyspace-events E$")


def test_interleaved_scripts_publish_in_order() -> None:
    """The first script waits for a read, while the second could publish at once."""
    publish = f"redis.call('PUBLISH', '{CHANNEL}', ARGV[1])"
    scripts = [f"if redis.call('GET', KEYS[1]) ~= redis.call('GET', KEYS[2]) then {publish} end"]
    scripts += [f"{publish} redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2])"]

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        with scene.connect(scene.master) as subscriber:
            await subscriber.call("SUBSCRIBE", CHANNEL)
            for turn in range(3):
                await client.call("MSET", "a", turn, "b", "other")
                await client.pipeline(
                    [("EVAL", scripts[0], 2, "a", "b", 0), ("EVAL", scripts[1], 2, "d", "c", 1)]
                )
            assert await read_texts(subscriber) == [b"0", b"1"] * 3

    play(scenario)


def test_an_aborted_transaction_publishes_nothing() -> None:
    async def scenario(scene: Scene, _client: AsyncConnection) -> None:
        other = scene.cluster.start_router("other")
        await scene.cluster.order(other, "DBSIZE")
        with scene.connect(other) as subscriber:
            await subscriber.call("SUBSCRIBE", "__keyevent@0__:set")
            prepare = HeldTraffic([scene.router], [scene.master], b"\nPREPARE")
            queue = [("SET", "{a}", 1), ("SET", "{b}", 1)]
            await attempt(scene.router, ("MULTI",), *queue, ("EXEC",))
            await prepare.wait()
            scene.router.crash(power=False)
            assert await scene.cluster.order(other, "MGET", "{a}", "{b}") == [None, None]
            assert await read_texts(subscriber) == []

    play(scenario, "notify-keyspace-events E$")


def test_subscribe_at_a_node_waits_for_a_publisher_that_holds_a_lease() -> None:
    async def scenario(scene: Scene, _client: AsyncConnection) -> None:
        scene.simulation.set_latency(LATENCY_SECONDS)
        node = scene.cluster.second[1]
        with scene.connect(scene.master) as publisher, scene.connect(node) as subscriber:
            await subscriber.call("PING")
            await publisher.call("PUBLISH", "nobody", "")
            await trio.sleep(LEASE_MS / 1000 / 10)
            announcement = HeldTraffic([node], [scene.master], CHANNEL.encode())
            await subscriber.call("SUBSCRIBE", CHANNEL)
            await publisher.call("PUBLISH", CHANNEL, "first")
            announcement.release()
            assert await read_texts(subscriber) == [b"first"]

    play(scenario)


def test_a_message_does_not_overtake_one_that_waits_for_a_lease() -> None:
    async def scenario(scene: Scene, _client: AsyncConnection) -> None:
        scene.simulation.set_latency(LATENCY_SECONDS)
        node = scene.cluster.second[1]
        with scene.connect(scene.replica) as publisher, scene.connect(node) as subscriber:
            await subscriber.call("SUBSCRIBE", "known")
            await trio.sleep(1)
            announcement = HeldTraffic([node], [scene.replica], CHANNEL.encode())
            await subscriber.call("SUBSCRIBE", CHANNEL)
            await publisher.pipeline([("PUBLISH", CHANNEL, 0), ("PUBLISH", "known", 1)])
            announcement.release()
            assert await read_texts(subscriber) == [b"0", b"1"]

    play(scenario)


def test_a_message_on_the_bus_waits_for_no_transaction_s_fsync() -> None:
    """The replica gets the message in one chunk with a prepare, and acknowledges the sync."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.simulation.set_latency(LATENCY_SECONDS)
        node = scene.cluster.second[1]
        with scene.connect(scene.master) as publisher, scene.connect(node) as subscriber:
            await subscriber.call("SUBSCRIBE", CHANNEL)
            await client.call("MSET", "{a}", 0, "{b}", 0)
            await trio.sleep(2)
            stream = HeldTraffic([scene.master], [scene.replica])
            await publisher.call("PUBLISH", CHANNEL, "prompt")
            stall_disks(scene.replica)
            await client.send("MSET", "{a}", 1, "{b}", 1)
            await stream.wait()
            stream.release()
            with trio.fail_after(0.02):
                assert (await subscriber.read())[-1] == b"prompt"

    play(scenario)


def test_the_reply_to_publish_leaves_before_the_packets_for_the_bus() -> None:
    """After a quiet spell, a message costs a packet for each node, which would delay the reply."""
    events: list[str] = []

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        node = scene.cluster.second[1]

        def record(end: End, data: bytes) -> bool:
            route = (end.host, end.peer.host)
            if route == (scene.master.host, node.host) and b"lone" in data:
                events.append("message")
            elif end.host == scene.master.host and data.startswith(b":"):
                events.append("reply")
            return True

        with scene.connect(scene.master) as publisher, scene.connect(node) as subscriber:
            await subscriber.call("SUBSCRIBE", CHANNEL)
            await publisher.call("PING")
            get_host(scene.master).network.taps.append(record)
            await publisher.call("PUBLISH", CHANNEL, "lone")
            with trio.fail_after(0.02):
                assert (await subscriber.read())[-1] == b"lone"
            assert events == ["reply", "message"]

    play(scenario)


def test_a_timer_s_message_does_not_wait_for_the_next_tick() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        with scene.connect(scene.cluster.second[1]) as subscriber:
            await subscriber.call("SUBSCRIBE", "time")
            for _ in range(10):
                sent_at = float((await subscriber.read())[-1])
                assert trio.current_time() - sent_at < 0.02

    play(scenario, "loadmodule tests.support.samples.timers")


def test_a_suspended_script_s_message_waits_for_its_writes() -> None:
    """The script's write is not in the log yet, so the whole log is committed."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.simulation.set_latency(LATENCY_SECONDS)
        with scene.connect(scene.cluster.second[1]) as subscriber:
            await subscriber.call("SUBSCRIBE", CHANNEL)
            await attempt(scene.master, ("EVAL", f"{WRITE} {PUBLISH} {SPIN}", 1, KEY, 10))
            assert count_calls(scene.master, b"echo") == 1
            scene.kill()
            assert await client.call("GET", KEY) is None
            assert await read_texts(subscriber) == []

    play(scenario)


async def replace_master(scene: Scene, script: str, seconds: int = 0) -> None:
    """Replace the master before a script commits, and check that no subscriber hears of its write.

    A script that spins for ``seconds`` outlasts the failover. The links to the other shard stay up.
    """
    scene.simulation.set_latency(LATENCY_SECONDS)
    with scene.connect(scene.cluster.second[1]) as subscriber:
        await subscriber.call("SUBSCRIBE", CHANNEL)
        separate([scene.master], [scene.replica, scene.cluster.sentinel])
        await attempt(scene.master, ("EVAL", script, 1, KEY, seconds))
        await scene.cluster.wait_until(lambda: is_recorded(scene.replica))
        scene.simulation.heal()
        await scene.cluster.wait_until(lambda: not is_recorded(scene.master))
        assert count_calls(scene.master, b"echo") == (0 if seconds else 1)
        await scene.cluster.wait_until(lambda: count_calls(scene.master, b"echo") == 1)
        assert await scene.cluster.order(scene.replica, "GET", KEY) is None
        assert await read_texts(subscriber) == []


def test_a_replaced_master_drops_the_messages_that_it_holds() -> None:
    play(lambda scene, _: replace_master(scene, f"{WRITE} {PUBLISH}"))


def test_a_script_publishes_nothing_after_its_master_has_been_replaced() -> None:
    play(lambda scene, _: replace_master(scene, f"{WRITE} {SPIN} {PUBLISH}", 4))


def test_a_master_without_its_lease_publishes_nothing_that_it_has_read() -> None:
    """The script only reads, and the master does not hear that it has been replaced."""
    script = f"{SPIN} if redis.call('GET', KEYS[1]) == 'old' then {PUBLISH} end"

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.simulation.set_latency(LATENCY_SECONDS)
        await client.call("SET", KEY, "old")
        with scene.connect(scene.cluster.second[1]) as subscriber:
            await subscriber.call("SUBSCRIBE", CHANNEL)
            await trio.sleep(1)
            separate([scene.master], [scene.replica, scene.cluster.sentinel])
            HeldTraffic(scene.cluster.second, [scene.master])  # or they would report the failover
            await attempt(scene.master, ("EVAL", script, 1, KEY, 4))
            await scene.cluster.wait_until(lambda: is_recorded(scene.replica))
            await scene.cluster.order(scene.replica, "SET", KEY, "new")
            await scene.cluster.wait_until(lambda: count_calls(scene.master, b"echo") == 1)
            assert await read_texts(subscriber) == []

    play(scenario)
