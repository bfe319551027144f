"""A router's subscriber gets every message once and in order, or is disconnected."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager, closing

import pytest
import trio

from sentrio.cluster.managed.commands import completions
from sentrio.cluster.managed.feeds.frames import MAX_BACKLOG_BYTES
from sentrio.cluster.router.router import Router
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import Unreachable
from sentrio.node.client.login import Credentials
from sentrio.node.engine.component import find_component
from sentrio.node.engine.session import CLASS_PUBSUB
from sentrio.node.server.barriers import BARRIER_SUBSCRIPTIONS
from tests.simulation.everything import Helper, Node
from tests.simulation.two_shards import BUSY_KEY, TwoShards, is_recorded, run_scenario
from tests.workload.messages import MessageClient, Messages
from tests.workload.platform import Broken, Process


class Scene:
    """Two shards and two routers. Publishers use ``near``, and subscribers ``far`` as well."""

    def __init__(self, cluster: TwoShards, stack: ExitStack) -> None:
        self.cluster = cluster
        self.master, self.replica = cluster.first
        seed = [f"cluster {node.host}:{cluster.platform.port}" for node in cluster.second[:1]]
        self.near, self.far = (cluster.create(name, "router", seed) for name in ("near", "far"))
        cluster.helpers += [self.near, self.far]
        self.messages = Messages()
        self._stack = stack

    async def connect(self, server: Process, *requests: tuple[Word, ...]) -> AsyncConnection:
        platform = self.cluster.platform
        address = Address(server.host, platform.port)
        connection = AsyncConnection(platform.connector, address, Credentials(), 60)
        for request in requests:
            await connection.call(*request)
        return self._stack.enter_context(closing(connection))

    async def await_messages(self, count: int = 40) -> None:
        goal = len(self.messages.acknowledged) + count
        await self.cluster.wait_until(lambda: len(self.messages.acknowledged) >= goal)

    @asynccontextmanager
    async def check_traffic(self) -> AsyncIterator[None]:
        """Publish throughout the block, and then check what the subscribers have received."""
        cluster, messages = self.cluster, self.messages

        async def publish(client: MessageClient) -> None:
            while not ended.is_set():
                await client.act()
                await trio.sleep(0.02)

        ended = trio.Event()
        async with trio.open_nursery() as listeners:
            for router in (self.near, self.far):
                listeners.start_soon(MessageClient(router.name, cluster, messages, router).listen)
            await cluster.wait_until(lambda: len(messages.connected) == 2)
            async with trio.open_nursery() as publishers:
                for name in ("p", "q"):
                    publishers.start_soon(
                        publish, MessageClient(name, cluster, messages, self.near)
                    )
                await self.await_messages()
                yield
                await cluster.wait_until(lambda: len(messages.connected) == 2)
                await self.await_messages()
                ended.set()
            await cluster.insist(messages.check)
            listeners.cancel_scope.cancel()

    async def hand_over(self) -> None:
        await self.cluster.order(self.replica, "CLUSTER", "FAILOVER")
        await self.cluster.wait_until(lambda: is_recorded(self.replica))


def play(scenario: Callable[[Scene], Awaitable[None]]) -> None:
    async def prepare(cluster: TwoShards) -> None:
        with ExitStack() as stack:
            scene = Scene(cluster, stack)
            for router in (scene.near, scene.far):
                router.start()
                await cluster.order(router, "DEL", BUSY_KEY)
            await scenario(scene)

    run_scenario(prepare, "notify-keyspace-events K$x")


async def expect_disconnection(subscriber: AsyncConnection, seconds: float) -> None:
    with trio.fail_after(seconds), pytest.raises(Unreachable):
        await subscriber.listen(("PING",), lambda _: None)


async def delay_one_feed(scene: Scene) -> None:
    async with scene.check_traffic():
        scene.cluster.platform.cut([scene.master.host], [scene.far.host])
        await scene.await_messages(200)
        scene.cluster.platform.heal()
    assert scene.messages.disconnections == 0


def test_messages_keep_their_order_although_one_master_s_arrive_late() -> None:
    play(delay_one_feed)


@pytest.mark.long
@pytest.mark.interpreted
def test_a_node_that_ignores_receipts_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(completions, "parse_positions", lambda text: {})
    with pytest.raises(Broken, match="overtaken"):
        play(delay_one_feed)


def test_a_message_that_a_replaced_master_still_holds_is_not_overtaken() -> None:
    async def scenario(scene: Scene) -> None:
        subscriber = await scene.connect(scene.far, ("PSUBSCRIBE", "__keyspace*"))
        publisher = await scene.connect(scene.near, ("GET", "b"))
        platform = scene.cluster.platform
        heard: list[object] = []
        platform.cut([scene.master.host], [scene.near.host, scene.far.host])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(publisher.call, "SET", "b", "first")
            await trio.sleep(0.1)
            await scene.cluster.order(scene.replica, "CLUSTER", "FAILOVER", "FORCE")
        await publisher.call("SET", "a", "second")
        await trio.sleep(0.1)
        platform.heal()
        with trio.fail_after(1), pytest.raises(Unreachable):
            await subscriber.listen(("PING",), heard.append)
        assert not heard

    play(scenario)


def test_a_step_that_runs_early_does_not_publish_early() -> None:
    async def scenario(scene: Scene) -> None:
        subscriber = await scene.connect(scene.far, ("PSUBSCRIBE", "__keyspace*"))
        publisher = await scene.connect(scene.near)
        for key in (b"c", b"a"):  # on the shard of `b`, and on the other one
            # CLIENT ID makes the router coordinate. It has a new script checked in the slot of
            # its key, so the second SET runs first.
            queue: list[tuple[Word, ...]] = [("CLIENT", "ID"), ("SET", "b", 1), ("SET", key, 1)]
            queue.append(("EVAL", b"redis.call('SET', 'f', '%b')" % key, 1, key))
            await publisher.pipeline([("MULTI",), *queue, ("EXEC",)])
            channels = [(await subscriber.read())[2] for _ in range(3)]
            assert [each[-1:] for each in channels] == [b"b", key, b"f"]

    play(scenario)


def test_planned_changes_neither_lose_messages_nor_disconnect() -> None:
    async def scenario(scene: Scene) -> None:
        cluster = scene.cluster
        async with scene.check_traffic():
            await cluster.move(cluster.second, key_by_key=False)
            await scene.hand_over()
            await cluster.settle()
            scene.master.terminate()
            await cluster.wait_until(lambda: not scene.master.is_running)
        assert scene.messages.disconnections == 0

    play(scenario)


@pytest.mark.long
def test_subscribers_get_the_first_messages_of_a_new_shard() -> None:
    async def scenario(scene: Scene) -> None:
        cluster = scene.cluster
        async with scene.check_traffic():
            new = cluster.create("c1", "node", cluster.node_directives)
            new.start()
            await cluster.meet(scene.master, new)
            await cluster.move([new], key_by_key=False)
        assert scene.messages.disconnections == 0

    play(scenario)


@pytest.mark.parametrize("power", [False, True])
def test_subscribers_are_disconnected_when_a_master_dies(power: bool) -> None:
    async def scenario(scene: Scene) -> None:
        async with scene.check_traffic():
            scene.master.crash(power=power)
            await scene.cluster.wait_until(lambda: scene.messages.disconnections == 2)
        assert scene.messages.disconnections == 2

    play(scenario)


@pytest.mark.parametrize("heals", [False, True])
def test_a_new_master_that_lacks_a_subscription_causes_a_disconnection(heals: bool) -> None:
    async def scenario(scene: Scene) -> None:
        scene.cluster.platform.isolate(scene.far.host, [scene.replica.host], from_clients=False)
        subscriber = await scene.connect(scene.far, ("SUBSCRIBE", "news"))
        await scene.hand_over()
        assert await scene.cluster.call(scene.replica, "PUBLISH", "news", "missed") == 0
        if heals:
            scene.cluster.platform.heal()
        await expect_disconnection(subscriber, 10)

    play(scenario)


@pytest.mark.long
def test_a_frozen_router_harms_only_its_own_subscribers() -> None:
    async def scenario(scene: Scene) -> None:
        frozen = await scene.connect(scene.far, ("SUBSCRIBE", "news"))
        healthy = await scene.connect(scene.near, ("SUBSCRIBE", "news"))
        publisher, text = await scene.connect(scene.near), bytes(MAX_BACKLOG_BYTES // 32)
        scene.far.freeze(True)
        with trio.fail_after(60):
            while await publisher.call("PUBLISH", "news", text) == 2:
                assert await healthy.read() == [b"message", b"news", text]
        scene.far.freeze(False)
        await expect_disconnection(frozen, 5)

    play(scenario)


def test_a_feed_that_is_given_up_is_closed_instead_of_losing_messages():
    async def scenario(scene):
        subscriber = await scene.connect(scene.far, ("SUBSCRIBE", "news"))
        for session in scene.master.engine.sessions.values():
            session.killed |= session.client_class == CLASS_PUBSUB and session.modes.is_link
        await scene.cluster.call(scene.master, "PUBLISH", "news", "missed")
        assert await scene.cluster.call(scene.master, "PUBSUB", "NUMSUB", "news") == [b"news", 0]
        await expect_disconnection(subscriber, 5)

    play(scenario)


def test_subscribers_share_their_connections_and_are_counted_once() -> None:
    def count_connections(scene: Scene) -> int:
        return sum(len(n.engine.sessions) for n in scene.cluster.nodes if isinstance(n, Node))

    async def scenario(scene: Scene) -> None:
        requests = ("SUBSCRIBE", "news"), ("PSUBSCRIBE", "n*"), ("SSUBSCRIBE", "news")
        first, *_ = [await scene.connect(scene.far, *requests) for _ in range(10)]
        before = count_connections(scene)
        for _ in range(40):
            await scene.connect(scene.far, *requests)
        assert count_connections(scene) < before + 5  # the routers open a few on demand
        await scene.connect(scene.master, requests[0])
        client = await scene.connect(scene.near)
        await first.call("PUNSUBSCRIBE")
        assert await client.call("PUBLISH", "news", "") == 100
        assert await client.call("SPUBLISH", "news", "") == 50
        assert await client.call("PUBSUB", "NUMSUB", "news", "none") == [b"news", 51, b"none", 0]
        assert await client.call("PUBSUB", "SHARDNUMSUB", "news") == [b"news", 50]
        assert await client.call("PUBSUB", "CHANNELS", "n*") == [b"news"]
        assert await client.call("PUBSUB", "NUMPAT") == 1
        script = "return redis.call('PUBSUB', 'NUMSUB', 'news')[2]"
        assert await client.call("EVAL", script, 2, "{a}", "{b}") == 51
        cluster = scene.cluster
        counts = [await cluster.call(node, "PUBSUB", "NUMSUB", "news") for node in cluster.nodes]
        assert sum(count for _, count in counts) == 51

    play(scenario)


def test_a_revoked_right_disconnects_only_that_user_s_subscribers() -> None:
    async def scenario(scene: Scene) -> None:
        admin = await scene.connect(scene.near)
        other = await scene.connect(scene.far, ("SUBSCRIBE", "news"))
        for change in (("SETUSER", "ann", "resetchannels"), ("DELUSER", "ann")):
            await admin.call("ACL", "SETUSER", "ann", "on", ">pass", "+@all", "&news")
            ann = await scene.connect(scene.far, ("AUTH", "ann", "pass"), ("SUBSCRIBE", "news"))
            await scene.cluster.call(scene.master, "ACL", *change)
            await expect_disconnection(ann, 0.1)
        assert await other.call("PING") == [b"pong", b""]

    play(scenario)


def test_loading_the_log_repeats_no_event() -> None:
    async def scenario(scene: Scene) -> None:
        async with scene.check_traffic():
            await scene.cluster.order(scene.master, "DEBUG", "LOADAOF")

    play(scenario)


PUBLISHING = "return(redis.call('PUBLISH','news',1))"


def test_a_message_follows_unconfirmed_changes_of_subscriptions() -> None:
    cases = [
        ("SUBSCRIBE news", "PUBLISH news 1"),
        ("PSUBSCRIBE n*", "PUBLISH news 1"),
        ("SSUBSCRIBE news", "SPUBLISH news 1"),
        ("SUBSCRIBE news", "MULTI; MSET a 1 b 1; PUBLISH news 1; EXEC"),
        ("SUBSCRIBE news", f"EVAL {PUBLISHING} 0"),
        ("SUBSCRIBE news", f"EVAL {PUBLISHING} 2 a b"),
        ("PSUBSCRIBE __keyspace*", "SET a 1"),
        ("SUBSCRIBE other; PSUBSCRIBE __keyspace*", "SET a 1"),
        ("SUBSCRIBE __keyevent@0__:keymiss", "STRLEN missing"),
    ]

    async def scenario(scene: Scene) -> None:
        events = ("CONFIG", "SET", "notify-keyspace-events", "KEAm")
        publisher = await scene.connect(scene.near, events)
        hosts = [node.host for node in scene.cluster.nodes]

        async def race(subscriber: AsyncConnection, change: str, requests: str) -> object:
            """Return the last reply to requests that reach the router before any confirmation."""
            scene.cluster.platform.cut(hosts, [scene.near.host])
            for request in change.split(";"):
                await subscriber.send(*request.split())
            await trio.sleep(0.02)
            for request in requests.split(";"):
                await publisher.send(*request.split())
            await trio.sleep(0.02)
            scene.cluster.platform.heal()
            for _ in change.split(";"):
                await subscriber.read()
            return [await publisher.read() for _ in requests.split(";")][-1]

        for change, requests in cases:
            subscriber = await scene.connect(scene.near)
            await subscriber.connect()
            await race(subscriber, change, requests)
            assert (await subscriber.read())[0].endswith(b"message")
            reply = await race(subscriber, change.replace("SUB", "UNSUB"), requests)
            assert reply in (0, [b"OK", 0], b"OK"), requests

    play(scenario)


def test_a_silent_master_delays_only_matching_requests_and_only_briefly() -> None:
    async def scenario(scene: Scene) -> None:
        subscriber = await scene.connect(scene.near, ("SUBSCRIBE", "first"))
        publisher = await scene.connect(scene.near, ("EVAL", PUBLISHING, 1, "a"))
        scene.cluster.platform.cut([scene.master.host], [scene.near.host])
        await subscriber.send("SUBSCRIBE", "news")
        await trio.sleep(0.02)
        with trio.fail_after(0.2):
            assert await publisher.pipeline([("INCR", "a"), ("PUBLISH", "a", 1)]) == [1, 0]
        with trio.fail_after(1):
            assert await publisher.call("EVAL", PUBLISHING, 1, "a") == 1

    play(scenario)


def test_the_first_subscription_is_confirmed_if_a_tick_opens_the_feeds() -> None:
    async def scenario(scene: Scene) -> None:
        assert isinstance(scene.near, Helper)
        server = scene.near.server
        assert server is not None
        router = find_component(server.engine.components, Router)

        def tick_first() -> None:
            if BARRIER_SUBSCRIPTIONS in server.loop.barriers:
                router.tick(server.engine.ended_ns)

        server.loop.barriers.add(BARRIER_SUBSCRIPTIONS - 1, tick_first)
        with trio.fail_after(1):
            await scene.connect(scene.near, ("SUBSCRIBE", "news"))

    play(scenario)


def test_a_subscriber_is_disconnected_if_its_router_cannot_reach_a_new_master() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.connect(scene.far, ("SUBSCRIBE", "other"))
        scene.cluster.platform.isolate(scene.far.host, [scene.replica.host], from_clients=False)
        await trio.sleep(5)
        subscriber = await scene.connect(scene.far, ("SUBSCRIBE", "news"))
        await scene.hand_over()
        await scene.cluster.call(scene.replica, "PUBLISH", "news", "missed")
        await expect_disconnection(subscriber, 10)

    play(scenario)
