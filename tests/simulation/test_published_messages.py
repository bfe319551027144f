"""A published message goes to the nodes that have subscribers for it, and to no others."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing
from functools import partial

import pytest
import trio

from sentrio.cluster.member.component import ClusterMode
from sentrio.cluster.protocol import message
from sentrio.cluster.protocol.interest import announcer, forwarder
from sentrio.cluster.protocol.interest.updates import LEASE_MS, MAX_LEASE_MS
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.login import Credentials
from sentrio.node.engine.proxies import HELLO_CHANNEL
from tests.simulation.everything import Node
from tests.simulation.two_shards import BUSY_KEY, TwoShards, get_machine, run_scenario
from tests.workload.platform import Process

LEASE_SECONDS = LEASE_MS / 1000


class Scene:
    """Two shards. ``arrivals`` has the receiver and the channel of each message on the bus."""

    def __init__(self, cluster: TwoShards, stack: ExitStack) -> None:
        self.cluster = cluster
        self.master, self.replica = cluster.first
        self.other_master, self.other_replica = cluster.second
        self.arrivals: list[tuple[str, bytes]] = []
        self._stack = stack

    def connect(self, server: Process) -> AsyncConnection:
        platform = self.cluster.platform
        address = Address(server.host, platform.port)
        connection = AsyncConnection(platform.connector, address, Credentials(), 10)
        return self._stack.enter_context(closing(connection))

    async def subscribe(self, server: Process, *words: Word) -> AsyncConnection:
        subscriber = self.connect(server)
        await subscriber.call(*words)
        return subscriber

    async def start_router(self, name: str) -> Process:
        seed = f"cluster {self.master.host}:{self.cluster.platform.port}"
        router = self.cluster.create(name, "router", [seed])
        router.start()
        await self.cluster.order(router, "DEL", BUSY_KEY)
        return router

    async def take_leases(self, publisher: AsyncConnection, node: Process) -> None:
        """Publish to nobody, until the node has fresh leases from all other nodes."""
        await trio.sleep(MAX_LEASE_MS / 1000)
        machine = get_machine(node)
        with trio.fail_after(10):
            while not machine.forwarder.is_unwanted(b"nobody", machine.now):
                await publisher.call("PUBLISH", "nobody", "")

    async def take_receivers(self, channel: bytes) -> set[str]:
        """Return the hosts that the bus has brought a channel's messages to since the last call."""
        await trio.sleep(2 * LEASE_SECONDS)
        arrivals, self.arrivals = self.arrivals, []
        return {host for host, each in arrivals if each == channel}


Play = Callable[[Callable[[Scene], Awaitable[None]]], None]


@pytest.fixture
def play(monkeypatch: pytest.MonkeyPatch) -> Play:
    def run(scenario: Callable[[Scene], Awaitable[None]]) -> None:
        async def prepare(cluster: TwoShards) -> None:
            deliver = ClusterMode.deliver

            def record(node: ClusterMode, channel: bytes, text: bytes, sharded: bool) -> None:
                if channel != HELLO_CHANNEL:
                    scene.arrivals.append((node.state.myself.ip, channel))
                deliver(node, channel, text, sharded)

            with ExitStack() as stack:
                scene = Scene(cluster, stack)
                monkeypatch.setattr(ClusterMode, "deliver", record)
                await scenario(scene)

        run_scenario(prepare)

    return run


async def read_texts(subscriber: AsyncConnection, count: int) -> list[Reply]:
    """Return the texts of the next messages, and check that no further one has arrived."""
    texts = [(await subscriber.read())[-1] for _ in range(count)]
    assert await subscriber.call("PING") == [b"pong", b""]
    return texts


def test_messages_reach_only_the_nodes_with_subscribers(play: Play) -> None:
    async def scenario(scene: Scene) -> None:
        by_name = await scene.subscribe(scene.other_master, "SUBSCRIBE", "news")
        by_pattern = await scene.subscribe(scene.other_replica, "PSUBSCRIBE", "n?w*")
        publishers = [scene.connect(scene.master), scene.connect(scene.replica)]
        texts = [b"%d" % number for number in range(10)]
        for publisher in publishers:
            requests = [("PUBLISH", name, text) for text in texts for name in ("news", "sports")]
            assert await publisher.pipeline(requests) == [0] * 20  # as in Redis Cluster
            assert await read_texts(by_name, 10) == await read_texts(by_pattern, 10) == texts
        assert await scene.take_receivers(b"news") == {
            scene.other_master.host,
            scene.other_replica.host,
        }
        await by_name.call("UNSUBSCRIBE")
        by_pattern.close()
        await trio.sleep(LEASE_SECONDS)
        for publisher in publishers:
            await publisher.call("PUBLISH", "news", "unheard")
        assert not await scene.take_receivers(b"news")

    play(scenario)


def test_a_message_right_after_subscribe_is_delivered(play: Play) -> None:
    async def scenario(scene: Scene) -> None:
        for number, node in enumerate((scene.master, scene.replica) * 2):
            publisher, subscriber = scene.connect(node), scene.connect(scene.other_replica)
            await scene.take_leases(publisher, node)
            request = ("SUBSCRIBE", f"channel{number}")
            await subscriber.pipeline([request] if number < 2 else [("MULTI",), request, ("EXEC",)])
            machine = get_machine(node)
            assert machine.forwarder.count_subscribers(request[1].encode()) == 1
            await publisher.call("PUBLISH", request[1], "first")
            assert await read_texts(subscriber, 1) == [b"first"]

    play(scenario)


async def subscribe_in_a_partition(scene: Scene, is_first: bool = False) -> None:
    publisher = scene.connect(scene.master)
    if not is_first:
        await scene.subscribe(scene.other_replica, "SUBSCRIBE", "weather")
    await scene.take_leases(publisher, scene.master)
    scene.cluster.platform.cut([scene.other_replica.host], [scene.master.host])
    began = trio.current_time()
    subscriber = await scene.subscribe(scene.other_replica, "SUBSCRIBE", "news")
    assert trio.current_time() - began < 1.1 * (MAX_LEASE_MS if is_first else LEASE_MS) / 1000
    await publisher.call("PUBLISH", "news", "delayed")
    began = trio.current_time()
    await scene.subscribe(scene.other_replica, "SUBSCRIBE", "sports")
    waited = trio.current_time() - began
    scene.cluster.platform.heal()
    await trio.sleep(2)
    assert await subscriber.call("PING") == [b"message", b"news", b"delayed"], "lost"
    assert waited < LEASE_SECONDS / 2, "only the first SUBSCRIBE waits"


def test_a_publisher_that_is_cut_off_neither_stops_subscribe_nor_loses_messages(play: Play) -> None:
    play(subscribe_in_a_partition)


def test_a_node_s_first_subscriber_waits_for_the_longer_lease(play: Play) -> None:
    play(partial(subscribe_in_a_partition, is_first=True))


@pytest.mark.long
@pytest.mark.interpreted
def test_a_lease_that_lasts_too_long_is_caught(play: Play, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forwarder, "USABLE_LEASE_MS", 10 * LEASE_MS)
    with pytest.raises(AssertionError, match="lost"):
        play(subscribe_in_a_partition)


def test_subscriptions_are_known_after_a_restart_and_a_failover(play: Play) -> None:
    async def scenario(scene: Scene) -> None:
        subscriber = await scene.subscribe(scene.other_replica, "SUBSCRIBE", "news")
        scene.master.crash(power=False)
        await scene.cluster.order(scene.replica, "SET", BUSY_KEY, 1)
        scene.master.start()
        await scene.cluster.settle()
        await trio.sleep(LEASE_SECONDS)
        for node in scene.cluster.first:
            await scene.connect(node).call("PUBLISH", "news", "again")
            assert await read_texts(subscriber, 1) == [b"again"]
        assert await scene.take_receivers(b"news") == {scene.other_replica.host}

    play(scenario)


@pytest.mark.parametrize(
    ("limit", "value"), [("MAX_UPDATES_PER_WINDOW", 5), ("MAX_ANNOUNCED_BYTES", 200)]
)
def test_a_node_with_too_many_changes_gets_all_messages_for_a_while(
    play: Play, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    async def scenario(scene: Scene) -> None:
        publisher, subscriber = scene.connect(scene.master), scene.connect(scene.other_master)
        counts = get_machine(scene.other_master).counts
        await scene.take_leases(publisher, scene.master)
        before = counts.sent[message.MODULE]
        names = [f"result{number}" for number in range(60)]
        for name in names:
            await subscriber.call("SUBSCRIBE", name)
            await publisher.call("PUBLISH", name, name)
            assert await read_texts(subscriber, 1) == [name.encode()]
        assert counts.sent[message.MODULE] - before < len(names)
        await publisher.call("PUBLISH", "sports", "unheard")
        assert await scene.take_receivers(b"sports") == {scene.other_master.host}
        subscriber.close()
        await trio.sleep(3 * announcer.WINDOW_MS / 1000)
        await publisher.call("PUBLISH", "sports", "unheard")
        assert not await scene.take_receivers(b"sports")

    monkeypatch.setattr(announcer, limit, value)
    play(scenario)


def test_publish_through_a_router_counts_the_subscribers_of_all_nodes(play: Play) -> None:
    async def scenario(scene: Scene) -> None:
        one, other = await scene.start_router("one"), await scene.start_router("other")
        await trio.sleep(4)  # a link that a MEET has opened is identified by its next ping
        subscribers = [
            await scene.subscribe(one, "SUBSCRIBE", "news"),
            await scene.subscribe(other, "SUBSCRIBE", "news"),
            await scene.subscribe(other, "PSUBSCRIBE", "n*"),
            await scene.subscribe(other, "PSUBSCRIBE", "*"),
            await scene.subscribe(scene.other_replica, "SUBSCRIBE", "news"),
        ]
        publisher = scene.connect(one)
        assert await publisher.call("PUBLISH", "news", "plain") == len(subscribers)
        await trio.sleep(2 * announcer.BATCH_INTERVAL_MS / 1000)  # the other master's count lags
        for key in ("{a}", "{b}"):  # of the two shards
            script = "return redis.call('PUBLISH', 'news', KEYS[1])"
            assert await publisher.call("EVAL", script, 1, key) == len(subscribers)
            requests = [("MULTI",), ("DEL", key), ("PUBLISH", "news", key), ("EXEC",)]
            assert (await publisher.pipeline(requests))[-1] == [0, len(subscribers)]
        for subscriber in subscribers:
            texts: list[bytes] = []
            while len(texts) < 5:
                *_, channel, text = await subscriber.read()
                texts += [text] * (channel != HELLO_CHANNEL)
            assert texts == [b"plain", b"{a}", b"{a}", b"{b}", b"{b}"]

    play(scenario)


def test_a_router_s_subscriptions_wait_for_no_other_node(play: Play) -> None:
    async def scenario(scene: Scene) -> None:
        router = await scene.start_router("router")
        subscriber = await scene.subscribe(router, "SUBSCRIBE", "first")
        publisher = scene.connect(router)
        await trio.sleep(3 * announcer.WINDOW_MS / 1000)
        await subscriber.call("UNSUBSCRIBE")
        scene.cluster.platform.cut([scene.master.host], [scene.other_master.host])
        began = trio.current_time()
        await subscriber.call("SUBSCRIBE", "second")
        assert trio.current_time() - began < LEASE_SECONDS / 2
        scene.cluster.platform.heal()
        for key in ("{a}", "{b}"):  # of the two shards
            await publisher.call("EVAL", "redis.call('PUBLISH', 'second', KEYS[1])", 1, key)
            assert await subscriber.read() == [b"message", b"second", key.encode()]

    play(scenario)


def test_only_a_message_with_receivers_needs_a_completion_record(play: Play) -> None:
    async def scenario(scene: Scene) -> None:
        router = await scene.start_router("router")
        await scene.subscribe(router, "SUBSCRIBE", "news")
        publisher = scene.connect(router)
        assert isinstance(scene.master, Node)
        history = scene.master.replication.history
        for channel, count in (("sports", 0), ("news", 1)):
            await scene.take_leases(publisher, scene.master)
            before = history.offset
            assert await publisher.call("PUBLISH", channel, "hello") == count
            assert (history.offset > before) == (count > 0)

    play(scenario)
