"""The router of a cluster fixture."""

from __future__ import annotations

import pytest
import redis

from sentrio.testing import Cluster
from sentrio.testing.process import RouterProcess, launched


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
