"""The directive `redis-version`: all places that report the version agree."""

from __future__ import annotations

from sentrio.testing import Cluster, ServerProcess

SCRIPT = "return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}"


def list_versions(server: ServerProcess) -> list[object]:
    hello = server.call("HELLO", 2)
    return [server.info("server")["redis_version"], hello[3], *server.call("EVAL", SCRIPT, 0)]


def test_nodes_and_routers_report_the_configured_version() -> None:
    with Cluster(
        shards=1, replicas=0, sentinels=1, directives={"redis-version": "7.2.4"}
    ) as cluster:
        for server in (cluster[0], cluster.router):
            assert list_versions(server) == ["7.2.4", "7.2.4", "7.2.4", 0x070204]
