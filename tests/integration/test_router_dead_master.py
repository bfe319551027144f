"""A master without a replica is dead. Requests that do not need its keys must not wait for it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from typing import NamedTuple

import pytest

from sentrio.testing import Cluster, RouterProcess
from tests.support.clients.wire import NULL, OK, Client, Push, Verbatim, call
from tests.support.deployments.clusters import NODE_TIMEOUT, make_managed_cluster


class Scene(NamedTuple):
    """A cluster whose first master is dead."""

    cluster: Cluster
    router: RouterProcess
    inquirer: Client  # has sent INFO before the master was declared failed
    subscriber: Client  # has subscribed to news while the master was alive


@pytest.fixture(scope="module")
def scene() -> Iterator[Scene]:
    """Three masters. The key b belongs to the dead one, and a to another."""
    directives = ("--cluster-require-full-coverage", "no", "--notify-keyspace-events", "KA")
    with (
        make_managed_cluster(3, *directives, down_after_ms=NODE_TIMEOUT) as cluster,
        RouterProcess(cluster.form(3).nodes, "--router-timeout", "600000") as router,
        Client(router, 3) as inquirer,
        Client(router, 3) as subscriber,
    ):
        assert subscriber("SUBSCRIBE", "news") == Push([b"subscribe", b"news", 1])
        assert call(cluster[0], "PUBSUB", "CHANNELS", "news") == [b"news"]
        cluster[0].kill()
        inquirer.send("INFO", "server")
        yield Scene(cluster, router, inquirer, subscriber)


def test_request_for_all_masters_completes_once_the_master_has_failed(scene: Scene) -> None:
    assert isinstance(scene.inquirer.read(), Verbatim)


@pytest.fixture
def client(scene: Scene) -> Iterator[Client]:
    with Client(scene.router, 3) as connected:
        yield connected


def test_subscribers_are_disconnected_and_can_return(scene: Scene, client: Client) -> None:
    assert scene.subscriber.read_rest() == b""
    assert client("SUBSCRIBE", "news") == Push([b"subscribe", b"news", 1])
    assert call(scene.cluster[1], "PUBLISH", "news", "hello") == 1
    assert client.read() == Push([b"message", b"news", b"hello"])


def test_keyless_transaction_avoids_the_dead_master(client: Client) -> None:
    assert client.pipeline([[b"MULTI"], [b"PUBLISH", b"other", b""], [b"EXEC"]])[-1] == [0]


def test_router_script_avoids_the_dead_master(client: Client) -> None:
    assert client("EVAL", "return redis.call('PUBLISH', 'other', '')", 2, "a", "c") == 0


def test_tracking(client: Client) -> None:
    assert client("CLIENT", "TRACKING", "ON") == OK


def test_wait_counts_no_replicas_for_the_dead_master(client: Client) -> None:
    assert client("SET", "a", 1) == OK
    assert client("WAIT", 0, 0) == client("WAIT", 1, 10) == 0
    assert client("WAITAOF", 0, 1, 10) == [0, 0]


def test_blocked_commands_end_at_their_timeouts(scene: Scene) -> None:
    requests = (
        "BLPOP {a}list b 0.01",
        "BLMOVE {a}list b LEFT LEFT 0.01",
        "XREAD BLOCK 10 STREAMS {a}list b $ $",
    )
    with ExitStack() as stack:
        clients = [stack.enter_context(Client(scene.router, 3)) for _ in requests]
        for each, request in zip(clients, requests, strict=True):
            each.send(*request.split())
        assert [each.read() for each in clients] == [NULL] * 3
    scene.cluster.wait_until(lambda: scene.router.info()["router_transactions"] == "0")


@pytest.mark.long
def test_keyspace_events_and_bcast_start_without_the_dead_master(
    scene: Scene, client: Client
) -> None:
    """They hear of its keys when it is back. So this is the last test."""
    cluster, channel = scene.cluster, b"__keyspace@0__:b"
    with Client(scene.router, 3) as follower:
        assert client("SUBSCRIBE", channel) == Push([b"subscribe", channel, 1])
        assert follower("CLIENT", "TRACKING", "ON", "BCAST") == OK
        cluster[0].launch()
        assert follower.read() == Push([b"invalidate", NULL])
        cluster.wait_until(
            lambda: channel in repr(call(cluster[0], "PUBSUB", "CHANNELS", channel)).encode()
        )
