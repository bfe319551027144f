"""One connection carries a whole application's requests and subscriptions, as with Lettuce.

A fault of one shard must then neither hold up the other shard's requests, nor cost their replies.
"""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio

from sentrio.node.client.errors import ErrorReply
from tests.simulation import routed
from tests.workload.clients import Disconnected, Link

SHIPPED = "cluster-require-full-coverage no"
HEALTHY, DEAD = "{a}key", "{b}key"
TIMEOUT_SECONDS = 8


async def open_link(scene, *requests):
    platform, host = scene.cluster.platform, scene.router.host
    link = Link("client", host, await platform.connector.connect(host, platform.port))
    for request in requests:
        await link.send([request])
        await link.read()
    return link


async def read_rest(link):
    replies = []
    with suppress(Disconnected):
        while True:
            replies.append(await link.read())
    return replies


@pytest.mark.long_except("INCR-True", "MGET-False", "EXEC-False")
@pytest.mark.parametrize("power", [False, True])
@pytest.mark.parametrize(
    "doomed",
    [
        [("GET", DEAD)],
        [("INCR", DEAD)],
        [("MGET", HEALTHY, DEAD)],
        [("MSET", HEALTHY, 1, DEAD, 1)],
        [("MULTI",), ("INCR", DEAD), ("EXEC",)],
        [("EVAL", "return redis.call('GET', KEYS[2])", 2, HEALTHY, DEAD)],
        [("WATCH", DEAD)],
        [("DBSIZE",)],
        [("BLPOP", DEAD, 30)],
    ],
    ids=lambda requests: requests[-1][0],
)
def test_a_shard_that_has_long_been_down_fails_its_requests_at_once(doomed, power):
    async def scenario(scene, client):
        for node in scene.cluster.first:
            node.crash(power=power)
        await trio.sleep(TIMEOUT_SECONDS + 15)
        for _ in range(3):
            with scene.connect() as shared, trio.fail_after(0.5):
                *_, refusal, reply = await shared.pipeline([*doomed, ("SET", HEALTHY, 2)])
            assert isinstance(refusal, ErrorReply)
            assert not isinstance(reply, ErrorReply)
        scene.cluster.repair()
        await scene.cluster.settle()
        await scene.cluster.order(scene.router, "SET", DEAD, 1)
        await trio.sleep(0.1)
        # The old outage must not count towards a new one.
        scene.cluster.list_roles(scene.cluster.first)[0].crash(power=power)
        assert await client.call("INCR", DEAD) == 2

    routed.play(scenario, SHIPPED, router_line=f"router-timeout {TIMEOUT_SECONDS}000")


@pytest.mark.parametrize("victim", ["first", "second"])
def test_a_subscriber_gets_the_replies_to_all_that_was_executed(victim):
    async def scenario(scene, client):
        link = await open_link(scene, ("HELLO", 3), ("SUBSCRIBE", "news"))

        async def keep_sending():
            with suppress(Disconnected):
                for _ in range(3000):
                    await link.send([("INCR", HEALTHY)] * 5)
                    await trio.sleep(0.003)

        async def kill():
            await trio.sleep(0.5)
            getattr(scene.cluster, victim)[0].crash(power=False)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_sending)
            nursery.start_soon(kill)
            replies = await read_rest(link)
            nursery.cancel_scope.cancel()
        await trio.sleep(2)
        assert replies == list(range(1, int(await client.call("GET", HEALTHY)) + 1))

    routed.play(scenario, SHIPPED)


def test_at_the_gap_the_cache_is_cleared_and_no_pop_is_lost():
    async def scenario(scene, client):
        link = await open_link(
            scene, ("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("SUBSCRIBE", "news")
        )
        await link.send([("BLPOP", "{a}jobs", 0), ("INCR", HEALTHY)])
        await trio.sleep(1)
        scene.kill()
        replies = await read_rest(link)
        assert [b"invalidate", None] in replies
        await client.call("RPUSH", "{a}jobs", "job")
        assert await client.call("LLEN", "{a}jobs") == 1
        assert await client.call("GET", HEALTHY) is None

    routed.play(scenario, SHIPPED)


def test_a_subscriber_is_not_kept_for_a_reply_that_does_not_come():
    async def scenario(scene, client):
        link = await open_link(scene, ("HELLO", 3), ("SUBSCRIBE", "news"))
        await scene.cluster.order(scene.cluster.second[0], "CLIENT", "PAUSE", 100_000, "WRITE")
        await link.send([("INCR", HEALTHY)])
        await trio.sleep(1)
        scene.kill()
        with trio.fail_after(10):
            (reply,) = await read_rest(link)
        assert reply.code == "UNCONFIRMED"

    routed.play(scenario, SHIPPED, router_line="router-drain-timeout 3000")


def test_a_subscriber_that_is_dropped_gets_a_subscribers_pong():
    async def scenario(scene, client):
        link = await open_link(scene, ("SUBSCRIBE", "news"))
        scene.cluster.first[0].crash(power=True)
        # The PING waits behind a confirmation that needs the dead master.
        await link.send([("SUBSCRIBE", "more"), ("PING",)])
        await trio.sleep(0.1)
        scene.cluster.second[0].crash(power=False)
        replies = await read_rest(link)
        assert replies[:2] == [[b"subscribe", b"more", 2], [b"pong", b""]]

    routed.play(scenario, SHIPPED)
