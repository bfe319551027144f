"""The life of a release, with the commands of docs/how-to/kubernetes.md, under clients' writes.

The scenarios run in the cluster that `--kubeconfig` names. Without it, Helm and the control plane
are real, and a stand-in runs the pods' own commands (:mod:`tests.kubernetes`).
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from sentrio.node.client.info import parse_info
from sentrio.testing import wait_until
from tests.conftest import require_fetched
from tests.kubernetes.namespaces import open_namespace
from tests.kubernetes.release import Release
from tests.kubernetes.workload import checking_history, writing
from tests.support.checkout.installation import ROOT
from tests.tools import seaweed

pytestmark = [pytest.mark.exclusive, pytest.mark.timeout(0)]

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


def test_a_trial_on_one_host(release: Release) -> None:
    namespace = release.namespace
    release.enable_tls()
    namespace.create("Secret", "users", stringData={"users.acl": "user shop on >sesame ~* +@all"})
    hosts = [each for each in namespace.get("nodes")["items"] if not each["spec"].get("taints")]
    release.follow(
        "Try it on one machine",
        shards=2,
        replicas=0,
        auth={"usersSecret": "users"},
        modules={"limiter": (ROOT / "examples/modules/limiter.py").read_text()},
        nodeSelector=hosts[0]["metadata"]["labels"],
    )
    sentrio = ("sentrio-shard-0-0", "sentrio")
    assert "the loss of a host is not covered" in namespace.run("helm", "status", "sentrio")
    status = release.execute("sentrio-sentinel-0", "sh", "-c", "sentrio status || true")
    assert "single-host, whose loss is not covered" in status
    shop = (*sentrio, "cli", "--user=shop", "--pass=sesame")
    assert release.execute(*shop, "LIMITER.ALLOW", "ada", "1") == "1\n"
    release.execute(*shop, "SET", "cart", "tea")

    # Installing again keeps the data, and the passwords that the client pod has.
    release.run_section("Uninstall")
    wait_until(
        lambda: len(namespace.get("pods")["items"]) == 1, "the pods to stop", 180, interval=2
    )
    release.follow("Install", singleHost=True)
    assert release.execute(*shop, "GET", "cart") == "tea\n"

    # Neither a refused upgrade nor a plain one restarts a pod or moves a slot.
    master = release.find_master(0)
    target = release.call(master, "CLUSTER", "MYID")
    release.execute(
        *sentrio, "cluster", "reshard", f"--to={target}", "--from=all", "--slots=500", "--yes"
    )
    before = release.list_pods(*SERVERS), release.call(master, "CLUSTER", "SLOTS")
    with pytest.raises(RuntimeError, match="sentrio-check"):
        release.run_section("Upgrade", routers={"config": {"timeout": "never"}})
    release.run_section("Upgrade", routers={})
    assert (release.list_pods(*SERVERS), release.call(master, "CLUSTER", "SLOTS")) == before

    # This is the state after growing from one shard was interrupted.
    record = json.dumps({"data": {"shards": "1"}})
    namespace.run("kubectl", "patch", "configmap/sentrio-completed", "--patch", record)
    release.follow("Scale")


@pytest.fixture
def store(release: Release, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of a bucket beside the pods. The Secret `store` has its variables."""
    if (kubelet := release.namespace.kubelet) is None:
        pytest.skip("only the stand-in has an object store")
    require_fetched(seaweed.fetch_program())
    with ExitStack() as stack:
        with kubelet.gateway.inside():
            running = seaweed.running_store(tmp_path_factory.mktemp("store"), kubelet.gateway.ip)
            port = stack.enter_context(running)
        variables = {
            "AWS_ACCESS_KEY_ID": seaweed.ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": seaweed.SECRET_KEY,
            "AWS_ENDPOINT_URL": f"http://{kubelet.gateway.ip}:{port}",
        }
        release.namespace.create("Secret", "store", stringData=variables)
        yield f"s3://{seaweed.BUCKET}"


def test_a_new_cluster_from_an_archive_and_larger_volumes(release: Release, store: str) -> None:
    namespace = release.namespace
    storage_class = {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": "elastic"},
        "provisioner": "example.com/none",
        "allowVolumeExpansion": True,
    }
    namespace.run("kubectl", "create", "--filename=-", given=json.dumps(storage_class))
    storage = release.values["nodes"]["storage"] = {"className": "elastic"}
    cli = ("sentrio-shard-0-0", "sentrio", "cli")
    release.follow(
        "Install", shards=1, replicas=0, routers={"count": 1}, console={"enabled": False}
    )
    release.execute(*cli, "SET", "cart", "tea")
    release.follow("Upgrade", archive={"url": f"{store}/old", "existingSecret": "store"})
    master = release.find_master(0)

    def is_archived() -> bool:
        return int(parse_info(release.call(master, "INFO")).get("archive_age_seconds", -1)) >= 0

    wait_until(is_archived, "a restore point", 120, interval=1)
    release.run_section("Uninstall")
    namespace.run("kubectl", "delete", "pvc", "--selector=app.kubernetes.io/instance=sentrio")
    release.follow("Install", archive={"restoreFrom": f"{store}/old", "existingSecret": "store"})
    assert release.execute(*cli, "GETDEL", "cart") == "tea\n"

    before = release.list_pods(*SERVERS)
    storage["size"] = "16Gi"
    release.follow("Grow the volumes")
    assert release.list_pods(*SERVERS) == before
    assert release.execute(*cli, "DBSIZE") == "0\n", "the upgrade has restored the archive again"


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
