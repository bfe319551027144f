"""All nodes of some shards are dead. The remaining shards serve, and the tools report the outage.

Two dead shards of four leave no majority of masters, so no node is ever declared failed.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from typing import Final

import pytest

from sentrio.testing import SENTRIO, Cluster
from tests.support.clients.wire import OK, Client, Push, call

# Each of these keys belongs to another one of four shards.
LIVE_KEYS: Final = ("b", "c")
DEAD_KEYS: Final = ("d", "a")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """The router has been restarted during the outage, and its requests wait for minutes."""
    directives = {"cluster-node-timeout": 1000, "router-timeout": 600_000}
    with Cluster(shards=4, replicas=0, sentinels=1, directives=directives) as cluster:
        masters = [cluster.master_of(key) for key in (*LIVE_KEYS, *DEAD_KEYS)]
        assert len(set(masters)) == 4
        for process in (cluster.router, *masters[2:]):
            process.kill()
        cluster.wait_until(
            lambda: all(each.cluster_info()["cluster_slots_ok"] == "8192" for each in masters[:2])
        )
        cluster.router.start()
        yield cluster


def test_requests_for_dead_shards_do_not_delay_other_requests(cluster: Cluster) -> None:
    router = cluster.router
    with Client(router) as reader, Client(router) as writer, Client(router) as client:
        reader.send("GET", "a")
        writer.send("MSET", "a", 0, "b", 0)
        assert client("MSET", "b", 1, "c", 2) == OK
        script = "return redis.call('INCR', KEYS[1]) + redis.call('INCR', KEYS[2])"
        assert client("EVAL", script, 2, *LIVE_KEYS) == 5
        assert client.pipeline([[b"GET", b"b"], [b"GET", b"c"]]) == [b"2", b"3"]


def test_requests_for_all_masters_leave_out_the_dead_ones(cluster: Cluster) -> None:
    with Client(cluster.router, 3) as subscriber, Client(cluster.router) as client:
        assert subscriber("SUBSCRIBE", "a") == Push([b"subscribe", b"a", 1])
        assert client("PUBSUB", "NUMSUB", "a") == [b"a", 1]
        assert b"redis_version" in repr(client("INFO", "server")).encode()
        for key in LIVE_KEYS:
            call(cluster.master_of(key), "PUBLISH", "a", key)
            assert subscriber.read() == Push([b"message", b"a", key.encode()])


def test_a_node_restarts_and_serves(cluster: Cluster) -> None:
    master = cluster.master_of("c")
    assert call(cluster.router, "SET", "{c}kept", 1) == OK
    master.kill()
    master.start()
    assert call(cluster.router, "INCR", "{c}kept") == 2


@pytest.mark.parametrize(("command", "code"), [("status", 6), ("cluster check", 1)])
def test_the_tools_report_the_outage(cluster: Cluster, command: str, code: int) -> None:
    words = [*SENTRIO, *command.split(), cluster.master_of("b").endpoint]
    assert subprocess.run(words, check=False).returncode == code
