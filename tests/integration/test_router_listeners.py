"""Clients that only wait for a router to tell them something, while slots get other owners."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from sentrio.node.protocol.slots import key_slot
from sentrio.testing import Cluster, RouterProcess
from tests.support.clients.wire import NULL, NULL_ARRAY, OK, Client, Push, call
from tests.support.deployments.clusters import make_managed_cluster

EVERYTHING = Push([b"invalidate", NULL])


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Two masters, and a replica of the second one, which owns the key a."""
    with make_managed_cluster(3) as formed:
        yield formed.form(2, {2: 1})


def await_invalidation(reader: Client, key: bytes) -> None:
    while (message := reader.read()) != Push([b"invalidate", [key]]):
        assert message == EVERYTHING


@pytest.mark.long
@pytest.mark.parametrize("is_planned", [True, False], ids=["planned", "killed"])
def test_listeners_follow_a_failover(cluster: Cluster, is_planned: bool) -> None:
    old, new = cluster[1], cluster[2]
    with (
        RouterProcess(cluster.nodes) as router,
        Client(router) as client,
        Client(router, 3) as subscriber,
        Client(router, 3) as reader,
        Client(router, 3) as follower,
        Client(router) as worker,
    ):
        assert subscriber("SSUBSCRIBE", "a") == Push([b"ssubscribe", b"a", 1])
        assert reader("CLIENT", "TRACKING", "ON") == OK
        assert reader("GET", "a") == NULL
        assert follower("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "a") == OK
        worker.send("BLPOP", "{b}jobs", "{a}jobs", 0)
        cluster.wait_until(lambda: router.info()["blocked_clients"] == "1")
        if not is_planned:
            old.kill()
        call(new, "CLUSTER", "FAILOVER", *([] if is_planned else ["TAKEOVER"]))
        cluster.wait_until(lambda: new.is_master, "the failover")

        assert client("RPUSH", "{a}jobs", "job") == 1
        assert worker.read() == [b"{a}jobs", b"job"]
        assert reader.read() == EVERYTHING
        if is_planned:
            assert client("SPUBLISH", "a", "news") == 1
            assert subscriber.read() == Push([b"smessage", b"a", b"news"])
        else:
            assert subscriber.read_rest() == b""
        cluster.wait_until(lambda: new.info("stats")["tracking_total_prefixes"] == "1")
        assert client("SET", "a", "1") == OK
        await_invalidation(follower, b"a")


def test_a_subscriber_is_disconnected_when_a_master_closes_the_feed() -> None:
    """Otherwise it would wait for messages that never come."""
    with (
        make_managed_cluster(1) as cluster,
        RouterProcess(cluster.form(1).nodes) as router,
        Client(router, 3) as subscriber,
        Client(cluster[0]) as admin,
    ):
        assert subscriber("SUBSCRIBE", "news") == Push([b"subscribe", b"news", 1])
        admin("CLIENT", "KILL", "TYPE", "pubsub")
        assert subscriber.read_rest() == b""


@pytest.mark.long
def test_a_watch_outlasts_the_connection_to_a_replica(cluster: Cluster) -> None:
    with RouterProcess(cluster.nodes) as router, Client(router) as client:
        assert client("WATCH", "a") == OK

        def reaches_replica() -> bool:
            client("SLOWLOG", "RESET")  # it goes to all nodes that the router knows
            return "cmdstat_slowlog|reset" in cluster[2].info("commandstats")

        cluster.wait_until(reaches_replica, "a connection to the replica")
        cluster.wait_until(
            lambda: "cmd=slowlog" not in repr(call(cluster[2], "CLIENT", "LIST")), "its end"
        )
        assert client.pipeline([[b"MULTI"], [b"INCR", b"a"], [b"EXEC"]])[-1] == [1]


@pytest.mark.long
def test_blpop_keeps_waiting_at_an_importing_master_without_slots() -> None:
    """The router leaves a former master that is silent for a second, but not a future one."""
    slot = key_slot(b"a")
    with make_managed_cluster(2) as cluster:
        source, target = cluster.form(1).nodes
        call(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", source.id)
        call(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
        with (
            RouterProcess([source], "--router-timeout", "500") as router,
            Client(router) as worker,
        ):
            assert worker("BLPOP", "a", 3) == NULL_ARRAY
