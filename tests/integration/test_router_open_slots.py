"""Plain clients of a router, while a slot moves key by key: ASK and TRYAGAIN."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator

import pytest

from sentrio.node.protocol.slots import key_slot
from sentrio.testing import Cluster, RouterProcess
from tests.support.clients.wire import NULL_ARRAY, OK, QUEUED, Client, Error, Reply, call, encode
from tests.support.deployments.clusters import make_managed_cluster

SLOT = key_slot(b"t")
SCRIPT = "redis.call('mset',KEYS[1],2,KEYS[2],2)return(0)"

HalfMoved = tuple[Client, Callable[[], None]]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Two masters, between which the slot moves to and fro."""
    with make_managed_cluster(2) as formed:
        yield formed.form(2)


@pytest.fixture
def half_moved(cluster: Cluster) -> Iterator[HalfMoved]:
    """A client, and a function that completes the move once a node has refused a request.

    The keys {t}moved and {t}left are 1.
    """
    source = cluster.owner_of(SLOT)
    (target,) = (node for node in cluster.nodes if node is not source)
    call(source, "MSET", "{t}moved", 1, "{t}left", 1)
    call(source, "CONFIG", "RESETSTAT")
    call(target, "CLUSTER", "SETSLOT", SLOT, "IMPORTING", source.id)
    call(source, "CLUSTER", "SETSLOT", SLOT, "MIGRATING", target.id)
    call(source, "MIGRATE", target.ip, target.port, "{t}moved", 0, 60_000)

    def is_refused() -> bool:
        """A transaction's refusal is a status, and counts as no error."""
        has_transaction = any("transaction" in name for name in source.info("commandstats"))
        return has_transaction or bool(source.info("errorstats"))

    def complete() -> None:
        cluster.wait_until(is_refused, "a refusal")
        call(source, "MIGRATE", target.ip, target.port, "{t}left", 0, 60_000)
        call(target, "CLUSTER", "SETSLOT", SLOT, "NODE", target.id)
        cluster.wait_for_agreement()
        call(source, "CLUSTER", "SETSLOT", SLOT, "NODE", target.id)

    with Client(cluster.router) as client:
        yield client, complete


def send(client: Client, requests: str) -> None:
    """Send requests, separated by semicolons, in one write."""
    client.send_raw(b"".join(encode(each.split()) for each in requests.split(";")))


def test_single_keys_are_served_on_both_sides(half_moved: HalfMoved) -> None:
    client, complete = half_moved
    send(client, "INCR {t}moved; INCR {t}left; MULTI; INCR {t}moved; EXEC; GET {t}moved")
    assert [client.read() for _ in range(6)] == [2, 2, OK, QUEUED, [3], b"3"]
    complete()


@pytest.mark.parametrize(
    ("requests", "replies"),
    [
        ("MSET {t}moved 2 {t}left 2; GET {t}left; INCR {t}moved", [OK, b"2", 3]),
        ("MGET {t}moved {t}left; INCR {t}left", [[b"1", b"1"], 2]),
        ("MSET {t}moved 2 other 2 {t}left 2; MGET other {t}left", [OK, [b"2", b"2"]]),
        (f"EVAL {SCRIPT} 2 {{t}}moved {{t}}left; INCR {{t}}left", [0, 3]),
        ("MULTI; INCR {t}moved; INCR {t}left; EXEC; INCR {t}left", [OK, QUEUED, QUEUED, [2, 2], 3]),
        ("DEL {t}moved {t}left; MULTI; INCR {t}left; EXEC", [2, OK, QUEUED, [1]]),
        ("CLIENT REPLY SKIP; MSET {t}moved 2 {t}left 2; INCR {t}left", [3]),
    ],
    ids=["write", "read", "split", "script", "transaction", "before a transaction", "no replies"],
)
def test_multi_key_request_keeps_its_order_during_a_slot_move(
    half_moved: HalfMoved, requests: str, replies: list[Reply]
) -> None:
    """The first request has to wait until its keys are on one node, and the others need not."""
    client, complete = half_moved
    send(client, requests)
    complete()
    assert [client.read() for _ in replies] == replies


def test_exec_does_not_overtake_its_watch(half_moved: HalfMoved) -> None:
    """The watch would outlast it, and the next transaction would fail."""
    client, complete = half_moved
    send(client, "WATCH {t}moved {t}left; MULTI; PING; EXEC")
    complete()
    assert [client.read() for _ in range(4)][:3] == [OK, OK, QUEUED]
    send(client, "INCR {t}left; WATCH {t}moved; MULTI; INCR {t}moved; EXEC")
    assert [client.read() for _ in range(5)] == [2, OK, OK, QUEUED, [2]]


def test_a_moved_key_is_watched_where_exec_runs(half_moved: HalfMoved) -> None:
    """The source would execute the transaction, although the key has changed at the target."""
    client, complete = half_moved
    send(client, "WATCH {t}moved; INCR {t}moved; MULTI; INCR {t}left; EXEC; GET {t}left")
    complete()
    assert [client.read() for _ in range(6)] == [OK, 2, OK, QUEUED, NULL_ARRAY, b"1"]


def test_waiting_requests_complete_after_a_half_close(half_moved: HalfMoved) -> None:
    client, complete = half_moved
    send(client, "MSET {t}moved 2 {t}left 2; INCR {t}left; MGET {t}moved {t}left; INCR {t}left")
    client.socket.shutdown(socket.SHUT_WR)
    complete()
    assert [client.read() for _ in range(4)] == [OK, 3, [b"2", b"3"], 4]


def test_timeout_ends_with_clusterdown(cluster: Cluster, half_moved: HalfMoved) -> None:
    with (
        RouterProcess(cluster.nodes, "--router-timeout", "100") as short_timeout,
        Client(short_timeout) as client,
    ):
        cluster.wait_until(lambda: client("GET", "{t}left") == b"1", "the router's topology")
        for request in ("MGET {t}moved {t}left", "WATCH {t}moved"):
            assert client(*request.split()) == Error(b"CLUSTERDOWN Hash slot not served")
    half_moved[1]()
