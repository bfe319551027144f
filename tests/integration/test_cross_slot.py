"""The router's promises for keys in several slots, on real processes without faults."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from sentrio.testing import Cluster, RouterProcess
from tests.support.clients.wire import NULL_BULK, OK, Client, Error, Reply, call, encode
from tests.support.deployments.clusters import (
    make_managed_cluster,
    pause_writes,
)

SELL = """
if tonumber(redis.call('GET', KEYS[1])) < 1 then return 0 end
redis.call('DECR', KEYS[1])
return redis.call('RPUSH', KEYS[2], ARGV[1])
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Two masters. The keys b and c belong to the first one, and a to the second."""
    with make_managed_cluster(2) as formed:
        yield formed.form(2)


@pytest.fixture(scope="module")
def by_key(cluster: Cluster) -> Iterator[RouterProcess]:
    with RouterProcess(cluster.nodes, "--router-order", "key") as running:
        yield running


@pytest.fixture
def client(cluster: Cluster) -> Iterator[Client]:
    with Client(cluster.router) as connected:
        assert connected("FLUSHALL") == OK
        yield connected


@contextmanager
def held_up(cluster: Cluster, client: Client, requests: str) -> Iterator[None]:
    """Send a pipeline whose first write waits at the second master until the block ends."""
    is_held = pause_writes(cluster[1])
    try:
        client.send_raw(b"".join(encode(each.split()) for each in requests.split(";")))
        cluster.wait_until(is_held, "the paused write")
        yield
    finally:
        call(cluster[1], "CLIENT", "UNPAUSE")


def text_of(reply: Reply) -> bytes:
    assert isinstance(reply, Error), reply
    return reply.text


def test_concurrent_cross_slot_scripts_sell_the_last_item_once(
    cluster: Cluster, by_key: RouterProcess, client: Client
) -> None:
    with ExitStack() as stack:
        buyers = [stack.enter_context(Client(each)) for each in (cluster.router, by_key) * 2]
        for sold in range(1, 31):
            assert client("SET", "a", 1) == OK
            for buyer in buyers:
                buyer.send("EVAL", SELL, 2, "a", "b", "order")
            assert [reply for buyer in buyers if (reply := buyer.read())] == [sold]


def test_with_order_by_key_other_keys_do_not_wait(
    cluster: Cluster, by_key: RouterProcess, client: Client
) -> None:
    with Client(by_key) as writer:
        assert writer("GET", "b") == NULL_BULK
        with held_up(cluster, writer, "SET a 1; SET b 2"):
            cluster.wait_until(lambda: call(cluster[0], "GET", "b") == b"2", "the second write")
        assert [writer.read(), writer.read()] == [OK, OK]


def test_by_default_all_writes_keep_their_order(cluster: Cluster, client: Client) -> None:
    with Client(cluster.router) as writer, Client(cluster.router) as reader:
        with held_up(cluster, writer, "SET a 1; SET b 2"):
            assert reader("GET", "b") == NULL_BULK  # it would be behind the write
        assert [writer.read(), writer.read()] == [OK, OK]


@pytest.mark.parametrize("channel", ["a", "b"])
def test_publish_waits_for_earlier_writes(cluster: Cluster, client: Client, channel: str) -> None:
    with Client(cluster.router) as reader, Client(cluster[0]) as subscriber:
        subscriber("SUBSCRIBE", channel)
        with held_up(cluster, client, f"SET a 1; PUBLISH {channel} x"):
            assert reader("GET", "b") == NULL_BULK  # it would be behind the message
            assert subscriber("PING") == [b"pong", b""]
        assert [client.read(), client.read()] == [OK, 1]


def test_flushall_is_atomic_across_shards(cluster: Cluster, client: Client) -> None:
    """No reader sees one shard empty and the other not."""
    assert client("MSET", "a", 1, "b", 1) == OK
    with Client(cluster.router) as reader:
        with held_up(cluster, client, "FLUSHALL"):
            reader.send("MGET", "a", "b")
        assert reader.read() in ([b"1", b"1"], [NULL_BULK, NULL_BULK])
    assert client.read() == OK
    assert client("DBSIZE") == 0


def test_a_script_may_compute_the_names_of_keys(client: Client) -> None:
    script = "for i = 1, 20 do redis.call('SET', KEYS[1] .. ':' .. i, i) end return 1"
    assert client("EVAL", script, 1, "job") == 1
    assert client("MGET", "job:1", "job:20") == [b"1", b"20"]
    assert client("DBSIZE") == 20


def test_cross_slot_write_checks_the_clients_key_permissions(
    cluster: Cluster, client: Client
) -> None:
    assert client("ACL", "SETUSER", "clerk", "on", ">pw", "~b", "~c", "+@all") == OK
    with Client(cluster.router) as clerk:
        assert clerk("AUTH", "clerk", "pw") == OK
        assert text_of(clerk("MSET", "b", 1, "a", 1)).startswith(b"NOPERM")
        assert client("DBSIZE") == 0
        assert clerk("MSET", "b", 1, "c", 1) == OK
