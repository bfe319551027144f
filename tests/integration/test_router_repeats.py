"""Requests that a router repeats, later or at another node, must still mean the same."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from functools import partial

import pytest

from sentrio.testing import Cluster, ClusterNode, RouterProcess, wait_until
from tests.support.clients.wire import NULL_BULK, OK, QUEUED, Client, Error, Reply, call, encode
from tests.support.deployments.clusters import (
    count_blocked,
    make_managed_cluster,
    pause_writes,
)

NAMES = {b"name %d" % number for number in range(1000)}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """A master and its replica."""
    with make_managed_cluster(2) as formed:
        yield formed.form(1, {1: 0})


@pytest.fixture(scope="module")
def router(cluster: Cluster) -> Iterator[RouterProcess]:
    with RouterProcess(cluster.nodes) as running:
        yield running


@pytest.fixture
def client(router: RouterProcess) -> Iterator[Client]:
    with Client(router) as connected:
        assert connected("FLUSHALL") == OK
        yield connected


def fail_over(cluster: Cluster) -> None:
    (replica,) = (node for node in cluster.nodes if not node.is_master)
    replica.wait_until_synchronized()
    call(replica, "CLUSTER", "FAILOVER")
    cluster.wait_until(lambda: replica.is_master, "the failover")
    cluster.wait_for_agreement()


def take_down(cluster: Cluster, node: ClusterNode) -> None:
    """Make the node answer CLUSTERDOWN, because a slot that no test uses has no owner."""
    call(node, "CLUSTER", "DELSLOTS", 0)
    cluster.wait_until(lambda: not node.is_up, "the outage")


def test_node_refuses_a_proxys_later_requests_after_a_refusal(cluster: Cluster) -> None:
    master = cluster.owner_of(0)
    with Client(master) as proxy:
        assert not isinstance(proxy("HELLO", 2, "PROXY"), Error)
        take_down(cluster, master)
        assert proxy("SET", "a", 1) == Error(b"CLUSTERDOWN The cluster is down")
        call(master, "CLUSTER", "ADDSLOTS", 0)
        cluster.wait_for_agreement()
        assert b"earlier request" in repr(proxy("SET", "a", 2)).encode()
        assert proxy("ECHO", "no keys") == b"no keys"
        assert not isinstance(proxy("HELLO", 2, "PROXY"), Error)
        assert proxy("SET", "a", 3) == OK


def test_an_outage_that_ends_within_a_pipeline_keeps_the_order() -> None:
    """Each script that keeps the node busy gives the outage a chance to end behind a refusal."""
    spin = ["EVAL", "for i = 1, 1e5 do end", "0"]
    pushes = [["RPUSH", "log", f"{number:020000}"] for number in range(40)]
    with (
        make_managed_cluster(1) as cluster,
        RouterProcess(cluster.form(1).nodes) as router,
    ):
        (node,) = cluster.nodes
        with Client(router) as client, Client(node) as operator:
            assert client("DEL", "log") == 0
            take_down(cluster, node)
            client.send_raw(b"".join(encode(push) + encode(spin) for push in pushes))
            wait_until(lambda: b"CLUSTERDOWN" in repr(operator("INFO", "errorstats")).encode(), "")
            assert operator("CLUSTER", "ADDSLOTS", 0) == OK
            replies = [client.read() for _ in range(2 * len(pushes))][::2]
            done = [number for number, reply in enumerate(replies) if isinstance(reply, int)]
            found = client("LRANGE", "log", 0, -1)
            assert found == [pushes[number][2].encode() for number in done]
            assert len(done) == len(pushes)


def test_a_read_is_not_repeated_after_a_later_write(cluster: Cluster, client: Client) -> None:
    """The connection breaks while both wait. Had DEL been executed, LRANGE would find nothing."""
    assert client("RPUSH", "jobs", "mail") == 1
    master = cluster.owner_of(0)
    is_held = pause_writes(master)
    try:
        requests = (["SET", "other", "1"], ["LRANGE", "jobs", "0", "-1"], ["DEL", "jobs"])
        client.send_raw(b"".join(map(encode, [*requests, ["GET", "unrelated"]])))
        cluster.wait_until(is_held, "the paused write")
        call(master, "CLIENT", "KILL", "TYPE", "normal")
    finally:
        call(master, "CLIENT", "UNPAUSE")
    assert [client.read() for _ in range(4)] == [OK, [b"mail"], 1, NULL_BULK]


def test_held_writes_are_dropped_when_their_client_leaves(
    cluster: Cluster, router: RouterProcess, client: Client
) -> None:
    master = cluster.owner_of(0)
    take_down(cluster, master)
    try:
        with Client(router) as leaving:
            leaving.send_raw(encode(["RPUSH", "jobs", "mail"]) + encode(["BLPOP", "other", "0"]))
            leaving.send("RPUSH", "jobs", "behind")
            leaving.socket.shutdown(socket.SHUT_WR)
            assert leaving.read_rest().startswith(b"-CLUSTERDOWN The command was not executed")
        client.send("RPUSH", "jobs", "mail")
    finally:
        call(master, "CLUSTER", "ADDSLOTS", 0)
    assert client.read() == 1
    assert client("LRANGE", "jobs", 0, -1) == [b"mail"]
    cluster.wait_for_agreement()


class Scan:
    """One scan, whose requests may be in transactions."""

    def __init__(self, client: Client, *words: str, in_transaction: bool = False) -> None:
        self._client = client
        self._words = words
        self._in_transaction = in_transaction
        self._cursor = b""
        self.found: set[Reply] = set()

    def advance(self, enough: int = 1 << 30) -> None:
        while self._cursor != b"0" and len(self.found) < enough:
            assert not self._in_transaction or self._client("MULTI") == OK
            reply = self._client(*self._words, self._cursor or b"0", "COUNT", 100)
            if reply == QUEUED:
                replies = self._client("EXEC")
                assert isinstance(replies, list)
                (reply,) = replies
            assert isinstance(reply, list)
            cursor, elements = reply
            assert isinstance(cursor, bytes)
            assert isinstance(elements, list)
            assert int(cursor) < 1 << 53
            self._cursor = cursor
            self.found.update(elements)


def test_scans_are_complete_across_a_failover(cluster: Cluster, client: Client) -> None:
    client.send_all([b"SET", name, b""] for name in NAMES)
    client("SADD", "set", *NAMES)
    client("HSET", "hash", *(word for name in NAMES for word in (name, name)))
    client("ZADD", "zset", *(word for name in NAMES for word in (b"1", name)))
    scans = [
        Scan(client, *words.split(), in_transaction=in_transaction)
        for words in ("SCAN", "SSCAN set", "HSCAN hash", "ZSCAN zset")
        for in_transaction in (False, True)
    ]
    for scan in scans:
        scan.advance(len(NAMES) // 2)
    fail_over(cluster)
    assert client("SET", "tells the router", "") == OK
    for scan in scans:
        scan.advance()
        assert scan.found >= NAMES


def test_a_repeated_xread_misses_no_entry(cluster: Cluster, client: Client) -> None:
    """The entry is added while the router's request is between two connections."""
    master = cluster.owner_of(0)
    assert client("XADD", "news", "1-1", "old", "") == b"1-1"
    client.send("XREAD", "BLOCK", 0, "STREAMS", "news", "$")
    cluster.wait_until(partial(count_blocked, master), "the blocked reader")
    with Client(master) as writer:
        kill = [b"CLIENT", b"KILL", b"TYPE", b"normal"]
        writer.pipeline([kill, [b"XADD", b"news", b"2-1", b"new", b""]])
    assert client.read() == [[b"news", [[b"2-1", [b"new", b""]]]]]


def test_a_transaction_without_a_master_gets_an_error(cluster: Cluster) -> None:
    """Null would mean that a watched key has changed."""
    master = cluster.owner_of(0)
    with (
        RouterProcess(cluster.nodes, "--router-timeout", "100") as short_timeout,
        Client(short_timeout) as client,
    ):
        assert client("MULTI") == OK
        assert client("INCR", "a") == QUEUED
        take_down(cluster, master)
        try:
            reply = client("EXEC")
        finally:
            call(master, "CLUSTER", "ADDSLOTS", 0)
    cluster.wait_for_agreement()
    assert isinstance(reply, Error)
    assert reply.text.startswith(b"CLUSTERDOWN")
