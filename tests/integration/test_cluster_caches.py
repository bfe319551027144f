"""Client-side caches of a cluster's clients, while slots move and after a failover."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

import pytest
from redis.cache import CacheConfig
from redis.cluster import RedisCluster
from redis.exceptions import RedisError

from sentrio.node.protocol.slots import key_slot
from sentrio.testing import Cluster, ClusterNode, wait_until
from tests.support.clients.wire import OK, Client, Error, Push
from tests.support.deployments.clusters import OURS, make_cluster, run_tool

MOVED = 500  # slots


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Three masters. The first has a replica."""
    with make_cluster([OURS] * 4) as formed:
        yield formed.form(3, {3: 0})


def move_slots(source: ClusterNode, target: ClusterNode) -> None:
    """Move slots with `sentrio cluster reshard`."""
    outcome = run_tool(
        *("reshard", f"127.0.0.1:{source.port}", "--from", source.id, "--to", target.id),
        *("--slots", str(MOVED), "--yes"),
    )
    assert outcome.code == 0, outcome


def take_messages(client: Client) -> set[bytes]:
    """Return the keys of all messages that have arrived."""
    found: set[bytes] = set()
    while client.has_input():
        message = client.read()
        assert isinstance(message, Push)
        assert message.items[0] == b"invalidate"
        keys = message.items[1]
        assert isinstance(keys, list)
        found.update(key for key in keys if isinstance(key, bytes))
    return found


@pytest.mark.long
def test_slot_move_invalidates_all_tracked_keys_of_the_slot(cluster: Cluster) -> None:
    """Tell clients also about keys that did not exist: only the other node will know them."""
    source, target = cluster[1], cluster[2]
    with Client(source, 3) as reader, Client(source) as writer:
        assert reader("CLIENT", "TRACKING", "ON") == OK
        read: set[bytes] = set()
        for number in range(1000):
            key = b"%d" % number
            if number % 2:
                writer("SET", key, "x")
            if not isinstance(reader("GET", key), Error):  # another node's key
                read.add(key)
        move_slots(source, target)
        gone = {key for key in read if cluster.owner_of(key_slot(key)) is target}
        assert 0 < len(gone) < len(read)
        told: set[bytes] = set()

        def are_told() -> bool:
            told.update(take_messages(reader))
            return told >= gone

        wait_until(are_told, "messages about all keys in these slots")
        assert told == gone


@pytest.mark.quick
def test_redis_py_cache_stays_current_across_reshard_and_failover(cluster: Cluster) -> None:
    """redis-py's cache follows the keys to other nodes: by a reshard, and by a failover."""
    writer = RedisCluster(host="127.0.0.1", port=cluster[1].port)
    reader = RedisCluster(
        host="127.0.0.1", port=cluster[1].port, protocol=3, cache_config=CacheConfig()
    )
    keys = [f"cached:{number}" for number in range(100)]

    def reads(value: bytes) -> bool:
        with suppress(RedisError):  # while the replica takes over
            return all(reader.get(key) == value for key in keys)
        return False

    def write(value: bytes) -> bool:
        with suppress(RedisError):
            return all(writer.set(key, value) for key in keys)
        return False

    def change(value: bytes) -> None:
        wait_until(partial(write, value), f"all keys get {value!r}")
        wait_until(partial(reads, value), f"all caches have {value!r}")

    change(b"before")
    move_slots(cluster[1], cluster[2])
    assert reads(b"before")
    change(b"moved")
    cluster[0].kill()
    cluster.wait_until(lambda: cluster[3].is_master, "a new master")
    change(b"after the failover")
    reader.close()
    writer.close()
