"""The life of a release, with the commands of docs/how-to/kubernetes.md, under clients' writes.

The scenarios run in the cluster that `--kubeconfig` names. Without it, Helm and the control plane
are real, and a stand-in runs the pods' own commands (:mod:`tests.kubernetes`).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from tests.kubernetes.namespaces import open_namespace
from tests.kubernetes.release import Release
from tests.kubernetes.workload import checking_history, writing
from tests.support.checkout.installation import ROOT

pytestmark = [pytest.mark.long, pytest.mark.timeout(0)]

SERVERS: Final = ("node", "sentinel", "router")
LIBRARY: Final = "#!lua name=shop\nredis.register_function('greet', function() return 'hi' end)"
# A cluster client that checks the host names in certificates.
CLUSTER_CLIENT: Final = """
import os, sys, redis
tls = {"ssl": True, "ssl_ca_certs": os.environ["TLS"] + "/ca.crt", "ssl_check_hostname": True}
host = f"sentrio-cluster.{sys.argv[1]}.svc"
client = redis.RedisCluster(host, 6379, password=os.environ["PASSWORD"], **tls)
print(all(client.set(f"direct:{number}", number) for number in range(20)))
"""


@pytest.fixture
def release(pytestconfig: pytest.Config, tmp_path: Path) -> Iterator[Release]:
    """A release that is not installed yet. None of its containers may crash."""
    with open_namespace(pytestconfig, tmp_path) as namespace, ExitStack() as stack:
        release = Release(namespace, tmp_path, stack)
        yield release
        assert not [
            pod for pod in release.list_pods(*SERVERS, "manager", "console") if pod.restarts
        ]


@pytest.mark.parametrize("variant", ["plain", "tls-and-workers"])
def test_an_upgrade_delays_no_write_for_longer_than_down_after(
    release: Release, variant: str
) -> None:
    if variant != "plain":
        release.enable_tls()
        release.values |= {"shards": 2, "routers": {"config": {"router-workers": 2}}}
    release.follow("Install")
    before = {pod.uid for pod in release.list_pods(*SERVERS)}
    with checking_history(release), writing(release) as writers:
        release.follow("Upgrade", podAnnotations={"version": "next"})
    assert before.isdisjoint(pod.uid for pod in release.list_pods(*SERVERS))
    down_after = release.values["sentinels"]["downAfterMilliseconds"] / 1000
    assert max(writer.max_wait_seconds for writer in writers) <= down_after


def test_scaling(release: Release) -> None:
    release.follow("Install")
    release.follow("Check the cluster")
    release.call(release.list_pods("router")[0], "FUNCTION", "LOAD", LIBRARY)
    first = set(release.list_pods("node"))
    with writing(release):
        release.follow("Scale", shards=4)
        assert release.call(release.find_master(3), "FCALL", "greet", 0) == "hi"
        release.follow("Scale", shards=2)
        release.follow("Scale", shards=3, replicas=2)  # onto the volumes of before
        release.promote("sentrio-shard-0-2")
        release.follow("Scale", replicas=1)
    assert len(first & set(release.list_pods("node"))) == 4


def test_lost_volumes_and_changed_addresses(release: Release) -> None:
    release.enable_tls()
    release.follow("Install", shards=2)
    client = ("python3", "-c", CLUSTER_CLIENT, release.namespace.name)
    assert release.execute("sentrio-shard-0-0", *client) == "True\n"
    with writing(release):
        release.replace(release.find_master(0), lose_volumes=True)
        release.promote("sentrio-shard-1-0")
        release.follow("Replace a lost volume")
        release.replace(release.find_pod("sentrio-sentinel-0"), lose_volumes=True)
        release.replace(release.find_master(1))
    with writing(release, has_outage=True):
        release.replace(*release.list_pods("node", "sentinel", "manager"))
    with writing(release):
        release.replace(release.find_master(0))


def test_nodes_and_routers_load_the_modules(release: Release) -> None:
    modules = {"limiter": (ROOT / "examples/modules/limiter.py").read_text()}
    release.follow("Install", shards=1, replicas=0, modules=modules)
    router = release.list_pods("router")[0]
    assert [release.call(router, "LIMITER.ALLOW", "ada", 1) for _ in range(2)] == [1, 0]


def test_a_shard_whose_keys_fit_nowhere_else_stays(release: Release) -> None:
    release.follow("Install", shards=2, replicas=0)
    release.call(release.list_pods("router")[0], "MSET", *range(200))
    release.call(release.find_master(0), "CONFIG", "SET", "maxmemory", 1)
    with pytest.raises(RuntimeError, match="pre-upgrade hooks failed"):
        release.follow("Scale", shards=1)
    release.call(release.find_master(0), "CONFIG", "SET", "maxmemory", 0)
    assert release.call(release.find_master(1), "DBSIZE") > 10
    with writing(release):
        release.follow("Scale")
    assert release.call(release.list_pods("router")[0], "EXISTS", *range(200)) == 100
