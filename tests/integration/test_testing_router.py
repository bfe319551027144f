"""The router of a cluster fixture."""

from __future__ import annotations

import asyncio

import pytest
import redis

from sentrio.testing import Cluster
from sentrio.testing.process import RouterProcess, launched


@pytest.mark.quick
def test_the_default_clients_need_no_hash_tags(sentrio_cluster: Cluster) -> None:
    assert sentrio_cluster.master_of("answer") is not sentrio_cluster.master_of("greeting")
    values = {"answer": "42", "greeting": "hello"}
    assert sentrio_cluster.client().mset(values)
    with pytest.raises(redis.exceptions.RedisClusterException, match="same key slot"):
        sentrio_cluster.cluster_client().mset(values)

    async def read() -> None:
        async with sentrio_cluster.async_client() as client:
            assert await client.mget(list(values)) == [b"42", b"hello"]
        async with sentrio_cluster.async_cluster_client() as direct:
            assert await direct.mget_nonatomic(list(values)) == [b"42", b"hello"]

    asyncio.run(read())


@pytest.mark.long
def test_the_default_client_waits_for_a_slow_reply_without_resending() -> None:
    """After five seconds, redis-py would send the increment again."""
    with Cluster(shards=1, replicas=0, sentinels=1) as cluster:
        pipeline = cluster.client().pipeline(transaction=False)
        pipeline.incr("visits")
        pipeline.blpop(["nothing"], 6)
        assert pipeline.execute() == [1, None]


def test_the_default_clients_of_a_plain_cluster_are_cluster_clients() -> None:
    with Cluster(shards=1, replicas=0, sentinels=0) as cluster:
        assert isinstance(cluster.client(), redis.RedisCluster)
        assert isinstance(cluster.async_client(), redis.asyncio.RedisCluster)


@pytest.mark.long
def test_the_router_starts_on_first_use_and_is_repaired_with_the_cluster() -> None:
    with Cluster(shards=2, replicas=0, sentinels=1, password="secret", tls=True) as cluster:
        assert not any(
            isinstance(each, RouterProcess) and each.group is cluster for each in launched
        )
        url = cluster.url
        with redis.Redis.from_url(url.replace("/0?", "/15?")) as client:
            client.set("a", 1)
            client.set("b", 2)
        assert all("db15" in master.info("keyspace") for master in cluster.masters)
        router = cluster.router
        router.killed().begin()
        cluster.empty()
        assert cluster.url == url
        assert "db15" not in router.info("keyspace")
    assert not router.is_running


def test_the_router_gets_its_directives() -> None:
    with Cluster(shards=1, replicas=0, sentinels=1, directives={"router-timeout": 100}) as cluster:
        client = cluster.router.client(retry=None, socket_timeout=20)  # below the default timeout
        client.set("a", 1)
        cluster.masters[0].killed().begin()
        with pytest.raises(redis.exceptions.ClusterDownError):
            client.get("a")
