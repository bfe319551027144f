"""Each shipped alert fires when its fault really happens, and none while all is well."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
import yaml

from bench.slow_disk import delay_fsyncs
from sentrio.testing import ServerProcess, free_port, free_port_range, wait_until
from tests.support.checkout.installation import ROOT
from tests.support.clients.alerts import RULES, Prometheus
from tests.support.clients.background import Background
from tests.support.clients.scraping import scrape
from tests.support.clients.wire import Client
from tests.support.deployments.servers import node_command
from tests.support.machines.certificates import Certificates
from tests.support.operator.archives import Archive
from tests.support.operator.local_clusters import run

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="preloads a library")
HOST = "127.0.0.1"


class Writer(Background):
    """Keeps sending a request, whatever the replies are."""

    def __init__(self, address, *words):
        super().__init__()
        self._address, self._words = address, words

    def run(self):
        with suppress(OSError, EOFError), Client(self._address) as client:
            while not self.stopping.wait(0.01):
                client(*self._words)


class Local:
    """A cluster of `sentrio up`, which is scraped as `sentrio monitoring` prescribes."""

    def __init__(self, project):
        document = json.loads(run(project, "up", "--json"))
        nodes = document["nodes"]
        self.masters = [node for node in nodes if node["role"] == "master"]
        self.replicas = [node for node in nodes if node["role"] != "master"]
        self.sentinels, self.router = document["sentinels"], document["router"]
        self.address = (HOST, self.router["port"])
        console = document["console_metrics_port"]
        wait_until(lambda: ("redis_verdict", (("state", "Healthy"),)) in scrape(console), "health")
        run(project, "monitoring")
        config = yaml.safe_load((project / "monitoring/prometheus.yml").read_text())
        targets = {
            int(each["targets"][0].rpartition(":")[2]): {"job": job["job_name"], **each["labels"]}
            for job in config["scrape_configs"]
            for each in job["static_configs"]
        }
        self.prometheus = Prometheus(project, targets)

    def call(self, server, *words):
        with Client((HOST, server["port"])) as client:
            return client(*words)


def kill(*servers):
    for server in servers:
        os.killpg(server["process_id"], signal.SIGKILL)


@contextmanager
def start_cluster(project, *words, shards=1):
    ports = ["--port", str(free_port_range(3 * shards)), "--router", str(free_port())]
    ports += ["--console", str(free_port()), "--metrics-port", str(free_port_range(2 * shards + 5))]
    try:
        run(project, "up", "--wait", "--shards", str(shards), *ports, *words)
        yield Local(project)
    finally:
        run(project, "down")


@pytest.fixture
def cluster(tmp_path):
    with start_cluster(tmp_path) as started:
        yield started


@pytest.fixture
def start(tmp_path):
    """Return a function that starts a node, and returns it with a Prometheus that scrapes it."""
    with ExitStack() as stack:

        def start_node(*words, labels=None, folder=None, prepare=None, variables=None):
            port = free_port()
            server = ServerProcess(node_command(), "--metrics-port", str(port), *words)
            server.directives += ["--dir", str(folder)] if folder else []
            if variables:
                server.variables, server.forks = variables, False
            stack.enter_context(server)
            if prepare:
                prepare(server)
            labels = {"job": "shop", "instance": server.endpoint, **(labels or {})}
            return server, Prometheus(tmp_path, {port: labels})

        yield start_node


def test_each_rule_has_a_test():
    calls = re.findall(r"\.expect\(([^)]*)\)", Path(__file__).read_text())
    assert set(re.findall(r'"(\w+)"', " ".join(calls))) == RULES.keys()


def test_a_healthy_cluster_raises_no_alert(cluster, tmp_path):
    with Writer(cluster.address, "INCR", "orders"):
        # Whether requests are slow depends on the machine's load.
        timed = {"RequestsSlow", "DiskSlow", "WaitsLong", "RouterOverloaded", "FsyncStalled"}
        assert cluster.prometheus.list_firing(RULES.keys() - timed) == []
    assert len(cluster.prometheus.targets) == 7
    subprocess.run(
        ["promtool", "check", "config", tmp_path / "monitoring/prometheus.yml"], check=True
    )
    assert json.loads((tmp_path / "monitoring/dashboard.json").read_text())["panels"]


@pytest.mark.long
def test_monitoring_keeps_edits_and_names_what_it_leaves_out(cluster, tmp_path):
    rules = tmp_path / "monitoring/alerts.yml"
    rules.write_text("mine")
    assert "Use --overwrite" in run(tmp_path, "monitoring", code=4)
    assert rules.read_text() == "mine"
    cluster.call(cluster.replicas[0], "CONFIG", "SET", "metrics-port", 0)
    output = " ".join(run(tmp_path, "monitoring", "--overwrite", code=1).split())
    assert f"{cluster.replicas[0]['address']} is left out, since it has no `metrics-port`" in output


def test_a_killed_master(cluster):
    kill(cluster.masters[0])
    cluster.prometheus.expect(
        "NodeDown", "FailedOver", "SoleMember", "MasterWithoutReplica", "DeploymentDegraded"
    )


@pytest.mark.long
def test_sentinels_that_cannot_save_are_named(cluster, tmp_path):
    for sentinel in cluster.sentinels[:2]:
        shutil.rmtree(sentinel["folder"])
        cluster.call(sentinel, "SENTINEL", "FLUSHCONFIG")
    cluster.prometheus.expect("NotSaved")
    problems = " ".join(json.loads(run(tmp_path, "status", "--json", code=1))["problems"])
    for sentinel in cluster.sentinels[:2]:
        assert f"Sentinel {sentinel['address']}: saving fails (" in problems
    assert "Start the others" not in problems


@pytest.mark.long
def test_a_killed_router(cluster):
    kill(cluster.router)
    cluster.prometheus.expect("NodeDown", "DeploymentDown")


@pytest.mark.long
def test_a_lost_quorum_and_then_a_silent_replica(cluster):
    kill(*cluster.sentinels[1:])
    cluster.prometheus.expect("NoQuorum", "VotersMissing")
    os.kill(cluster.replicas[0]["process_id"], signal.SIGSTOP)
    with Writer((HOST, cluster.masters[0]["port"]), "INCR", "orders"):
        cluster.prometheus.expect("ShardUnavailable", "RepliesUnconfirmed")


@pytest.mark.long
def test_a_lost_shard(tmp_path):
    with start_cluster(tmp_path, shards=2) as cluster:
        master = cluster.masters[0]
        kill(master, *(each for each in cluster.replicas if each["master"] == master["id"]))
        cluster.prometheus.expect("SlotsFailing", "WatchedMasterDown")


@pytest.mark.long
def test_too_few_replicas(cluster):
    cluster.call(cluster.masters[0], "CONFIG", "SET", "min-sync-replicas", 1)
    kill(cluster.replicas[0])
    cluster.prometheus.expect("ShardReadOnly")


@pytest.mark.long
def test_a_slow_disk(tmp_path):
    with (
        delay_fsyncs(300),
        start_cluster(tmp_path, "--sentinels", "1") as cluster,
        Writer(cluster.address, "INCR", "orders"),
    ):
        cluster.prometheus.expect("DiskSlow", "WaitsLong", "RequestsSlow")


@pytest.mark.long
@pytest.mark.exclusive
def test_an_overloaded_router(tmp_path):
    with start_cluster(tmp_path, "--router-workers", "1") as cluster:
        load = ["redis-benchmark", "-p", str(cluster.address[1]), "-c", "4", "-P", "1000"]
        with subprocess.Popen([*load, "-n", "500000000", "-q", "ECHO", "x"]) as process:
            try:
                cluster.prometheus.expect("RouterOverloaded")
            finally:
                process.kill()


def test_a_stopped_pod_of_a_release_with_any_name(start):
    server, prometheus = start(labels={"job": "shop-metrics"})
    server.kill()
    prometheus.expect("NodeDown")


def test_a_pod_that_has_never_answered(tmp_path):
    template = (ROOT / "deploy/helm/sentrio/templates/service-monitor.yaml").read_text()
    label, value = re.search(r"targetLabel: (\w+), replacement: (\w+)", template).groups()
    prometheus = Prometheus(tmp_path, {})
    prometheus.targets[free_port()] = {"job": "another-program", "instance": "a"}
    assert prometheus.list_firing() == []
    prometheus.targets[free_port()] = {"job": "shop-metrics", "instance": "b", label: value}
    prometheus.expect("NodeDown")


@pytest.mark.long
def test_a_container_that_dns_has_dropped(cluster, tmp_path):
    targets = cluster.prometheus.targets
    targets[cluster.replicas[0]["metrics_port"]]["discovery"] = "dns"
    prometheus = Prometheus(tmp_path, targets)
    kill(cluster.replicas[0])
    del targets[cluster.replicas[0]["metrics_port"]]
    prometheus.expect("NodeDown")
    run(
        tmp_path,
        "cluster",
        "del-node",
        cluster.masters[0]["address"],
        cluster.replicas[0]["id"],
        "--yes",
    )
    wait_until(lambda: not prometheus.list_firing(["NodeDown"]), "the end of the alert", 60)


@pytest.mark.long
def test_prometheus_itself_notices_the_stopped_containers_of_compose(tmp_path):
    # No name resolves in a network of its own, as after `docker compose stop`.
    if shutil.which("prometheus") is None or subprocess.call(["unshare", "-rn", "true"]):
        pytest.skip("needs Prometheus and network namespaces")
    config = (ROOT / "deploy/prometheus.yml").read_text().replace("interval: 15s", "interval: 1s")
    (tmp_path / "prometheus.yml").write_text(config)
    shutil.copy(ROOT / "deploy/alerts.yml", tmp_path)
    script = "ip link set lo up && exec prometheus --storage.tsdb.path=data"
    script += f" --config.file=prometheus.yml --web.listen-address={HOST}:9090"
    with subprocess.Popen(["unshare", "-rn", "sh", "-c", script], cwd=tmp_path) as process:
        enter = ["nsenter", f"--target={process.pid}", "--user", "--net", "--preserve-credentials"]
        query = [
            "promtool",
            "query",
            "instant",
            f"http://{HOST}:9090",
            'ALERTS{job="sentrio-router"}',
        ]

        def is_pending():
            done = subprocess.run([*enter, *query], capture_output=True, check=False, text=True)
            return 'alertname="NodeDown"' in done.stdout and 'instance="router"' in done.stdout

        try:
            own = Path("/proc/self/ns/net").readlink()
            wait_until(lambda: Path(f"/proc/{process.pid}/ns/net").readlink() != own, "the network")
            wait_until(is_pending, "NodeDown", 90)
        finally:
            process.kill()


def test_a_cluster_that_lacks_a_slot(start):
    def assign(server):
        server.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        wait_until(lambda: "cluster_state:ok" in server.call("CLUSTER", "INFO"), "the cluster")

    server, prometheus = start("--cluster-enabled", "yes", prepare=assign)
    server.call("CLUSTER", "DELSLOTS", 0)
    prometheus.expect("ClusterDown")


def test_a_replica_that_differs_and_then_loses_its_master(start):
    master, _ = start("--repl-diskless-sync-delay", "0")
    words = ["--replicaof", HOST, str(master.port), "--replica-read-only", "no"]
    words += ["--propagation-error-behavior", "ignore"]
    replica, prometheus = start(*words, prepare=ServerProcess.wait_until_synchronized)
    replica.call("SET", "key", "text")
    master.call("LPUSH", "key", 1)
    prometheus.expect("ReplicaDiffers")
    master.kill()
    prometheus.expect("ReplicaWithoutMaster")


@pytest.mark.long
def test_full_memory(start):
    server, prometheus = start("--maxmemory", "2mb")
    with Client(server) as client:
        for number in range(30):
            client("SET", number, os.urandom(100_000))
    server.call("CONFIG", "SET", "maxmemory", "1536kb")  # the client's buffers have left some room
    prometheus.expect("MemoryNearlyFull", "WritesRefused")
    server.call("CONFIG", "SET", "maxmemory", "1mb", "maxmemory-policy", "allkeys-lru")
    with Writer(server, "APPEND", "log", os.urandom(100_000)):
        prometheus.expect("KeysEvicted")
    assert prometheus.list_firing(["WritesRefused"]) == []


@pytest.mark.long
def test_a_disk_that_fills(start, small_disk):
    subprocess.run(["mount", "-o", "remount,size=64m", small_disk], check=True)
    server, prometheus = start(
        "--appendonly", "yes", "--appendfsync", "everysec", folder=small_disk
    )
    with (small_disk / "ballast").open("wb", buffering=0) as ballast:
        ballast.write(bytes(56 << 20))
        prometheus.expect("DiskNearlyFull")
        assert prometheus.list_firing(["NotSaved"]) == []
        with suppress(OSError):
            ballast.write(bytes(8 << 20))
    with Writer(server, "SET", "key", os.urandom(100_000)):
        prometheus.expect("NotSaved", "WritesRefused")


@pytest.mark.long
def test_a_stalled_fsync(start, tmp_path):
    with delay_fsyncs(3000):
        # The fork server must not get the library, since other tests share it.
        variables = {"LD_PRELOAD": os.environ.pop("LD_PRELOAD")}
        words = "--appendonly", "yes", "--appendfsync", "everysec"
        server, prometheus = start(*words, variables=variables)
    with Writer(server, "INCR", "orders"):
        prometheus.expect("FsyncStalled")
        server.kill()


def test_a_damaged_file(start):
    server, prometheus = start("--appendonly", "yes")
    server.call("SET", "key", "value")
    (path,) = server.folder.glob("appendonlydir/*.incr.aof")
    with path.open("r+b") as file:
        file.seek(path.read_bytes().index(b"value"))
        file.write(b"V")
    server.call("SCRUB")
    prometheus.expect("DamageFound")


def test_a_dead_archiver(start, tmp_path):
    archive = Archive(tmp_path / "archive", tmp_path / "archiver.log")
    with ExitStack() as archiver:

        def follow(server):
            archiver.enter_context(archive.following(server))
            wait_until(lambda: int(server.info().get("archive_age_seconds", -1)) >= 0, "a report")

        _, prometheus = start(prepare=follow)
    prometheus.expect("ArchiveBehind")


def test_a_certificate_that_expires_soon(start, tmp_path):
    certificates = Certificates(tmp_path / "tls")
    _, prometheus = start(*certificates.directives(free_port()))
    certificates.issue("server", days=3)
    prometheus.expect("CertificateExpires")


def test_too_many_clients(start):
    server, prometheus = start("--maxclients", "20")
    with ExitStack() as clients:
        for _ in range(19):
            clients.enter_context(Client(server))("PING")
        prometheus.expect("ClientsNearlyTooMany")
