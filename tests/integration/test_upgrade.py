"""The upgrade from the last build without a protocol version, beside that build itself."""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from sentrio.node.client.info import parse_info
from sentrio.node.protocol.peer_version import UPGRADE_STEP
from sentrio.testing import ServerProcess, free_port, free_port_range, wait_until
from tests.support.checkout.installation import ROOT
from tests.support.clients.wire import OK, Client
from tests.support.machines.containers import Programs

COMMIT: Final = "0a4a408f24c8cf59be76b8c61b8b2b687f9db638"
LIMIT_SECONDS: Final = 60
PASSWORD: Final = "the-applications-password"
KEYS: Final = [b"cart:%d" % number for number in range(100)]

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Programs:
    """The programs of COMMIT, which run interpreted."""
    parts = "sentrio", "node", "cluster", "sentinel", "deploy/container"
    command = ["git", "archive", COMMIT, *parts]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"needs the commit {COMMIT[:8]} (git fetch --unshallow)")
    folder = tmp_path_factory.mktemp("old")
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    return Programs(source=folder)


class Container(ServerProcess):
    """A server that the entry point of some version starts."""

    def __init__(self, role: str, port: int, **settings: str) -> None:
        super().__init__([], name=role)
        self.port = port
        self._settings = settings
        self._script = Path()

    def run(self, programs: Programs) -> None:
        """Start the server with these programs, after stopping it if it runs."""
        self.terminate()
        self._script = programs.scripts / "sentrio-container"
        self.variables = programs.environment(
            DATA=str(self.folder),
            METRICS_PORT=str(free_port()),
            METRICS_BIND=self.host,
            **self._settings,
        )
        self.launch()

    def build_command(self) -> list[str]:
        return [str(self._script), self.name, "--port", str(self.port), "--bind", self.host]


class Deployment:
    """Two shards with a replica each, three sentinels and two routers, as Compose runs them."""

    def __init__(self, folder: Path, password: str) -> None:
        first = free_port_range(4)
        ports, sentinel_ports = range(first, first + 4), [free_port() for _ in range(3)]
        self.secret_file = folder / "secret"
        access = {"PASSWORD": password, "PROTECTED_CONTROL": "yes"}
        access |= {"SECRET_FILE": str(self.secret_file), "FORM_LIMIT": "30"}
        self.variables = {**access, "NODES": " ".join(f"127.0.0.1:{port}" for port in ports)}
        voters = " ".join(f"127.0.0.1:{port}" for port in sentinel_ports)
        options = (
            "--cluster-enabled yes --cluster-require-full-coverage no --appendonly yes "
            f"--repl-diskless-sync-delay 0 --sync-sentinels {voters}"
        )
        monitor = f"sentinel monitor-cluster cluster 127.0.0.1 {first} 2"
        self.nodes = [
            Container("node", port, **self.variables, NODE_NAME="127.0.0.1", OPTIONS=options)
            for port in ports
        ]
        self.sentinels = [
            Container("sentinel", port, **access, MONITORED="cluster", SENTINEL=monitor)
            for port in sentinel_ports
        ]
        self.routers = [
            Container("router", free_port(), **self.variables, OPTIONS="--router-timeout 120000")
            for _ in range(2)
        ]
        self.servers = [*self.nodes, *self.sentinels, *self.routers]

    @property
    def secret(self) -> str:
        """The cluster secret, or "" if no container has generated it yet."""
        return self.secret_file.read_text().strip() if self.secret_file.exists() else ""

    def run(self, programs: Programs, *words: str, **variables: str) -> str:
        """Run a container that must succeed, and return its output."""
        done = programs.run(*words, **self.variables, **variables)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def ask(self, server: Container, *words: str | bytes) -> object:
        """Send a request as an operator."""
        with Client(server.port) as client:
            assert client("AUTH", "default", self.secret or "none") == OK
            return client(*words)

    def is_settled(self) -> bool:
        """Return whether all servers answer, and each master has its replica in sync."""
        try:
            infos = [parse_info(self.ask(node, "INFO", "replication")) for node in self.nodes]
            shards = [self.ask(each, "SENTINEL", "MASTERS") for each in self.sentinels]
            is_watching = all(isinstance(each, list) and len(each) >= 2 for each in shards)
            is_routing = all(self.ask(each, "EXISTS", "none") == 0 for each in self.routers)
        except OSError:
            return False
        masters = [each for each in infos if each["role"] == "master"]
        is_in_sync = [each.get("sync_replicas") for each in masters] == ["1", "1"]
        return is_in_sync and is_watching and is_routing


@pytest.fixture
def deployment(old: Programs, tmp_path: Path) -> Iterator[Deployment]:
    deployment = Deployment(tmp_path, PASSWORD)
    with ExitStack() as stack:
        for server in deployment.servers:
            stack.callback(server.stop)
            server.run(old)
        deployment.run(old, "form", REPLICAS="1")
        wait_until(deployment.is_settled, "the old cluster", LIMIT_SECONDS)
        assert deployment.ask(deployment.routers[0], "ACL", "SETUSER", "shop", "on", ">pw") == OK
        assert (
            deployment.ask(deployment.routers[0], "MSET", *(w for k in KEYS for w in (k, k))) == OK
        )
        yield deployment


def await_step(server: ServerProcess, about: str) -> None:
    """Wait until a server has logged the upgrade step, in a line that contains ``about``."""

    def is_logged() -> bool:
        return any(about in line and UPGRADE_STEP in line for line in server.log.splitlines())

    wait_until(is_logged, f"{server.name} to refuse {about}", LIMIT_SECONDS)


def read_status(deployment: Deployment, new: Programs) -> str:
    words = "sentrio", "status", *(node.endpoint for node in deployment.nodes[:1])
    done = new.run(*words, SENTRIO_AUTH=deployment.secret)
    return " ".join(done.stdout.split())


def test_mixed_servers_refuse_each_other_until_all_have_stopped(
    deployment: Deployment, old: Programs
) -> None:
    new = Programs()
    assert "would refuse a server of this build" in read_status(deployment, new)
    infos = {node: parse_info(deployment.ask(node, "INFO")) for node in deployment.nodes}
    replica = next(node for node in deployment.nodes if infos[node]["role"] == "slave")
    sentinel, router = deployment.sentinels[0], deployment.routers[0]
    for server in (replica, sentinel, router):
        server.run(new)
    await_step(replica, "The master has")
    await_step(replica, f"Sentinel {deployment.sentinels[1].endpoint}")
    await_step(replica, "is refused")  # on the bus
    await_step(sentinel, "The master 127.")
    await_step(sentinel, f"The sentinel {deployment.sentinels[1].endpoint}")
    await_step(sentinel, "is refused")  # the votes of the old nodes
    await_step(router, "Cannot ask the cluster")
    assert parse_info(deployment.ask(replica, "INFO"))["master_link_status"] == "down"
    status = read_status(deployment, new)
    assert ("protocol versions differ" in status, UPGRADE_STEP in status) == (True, True), status

    stop_all_and_start(deployment, new)
    assert deployment.ask(router, "MGET", *KEYS) == KEYS
    with Client(router.port) as client:
        assert client("AUTH", "shop", "pw") == OK
    wait_until(lambda: "Healthy" in read_status(deployment, new), "a good status", LIMIT_SECONDS)

    infos = {node: parse_info(deployment.ask(node, "INFO")) for node in deployment.nodes}
    replica = next(node for node in deployment.nodes if infos[node]["role"] == "slave")
    for server in (replica, router):
        server.run(old)
    await_step(replica, "REPLCONF")  # the master's error
    wait_until(lambda: "connection closed" in router.log, "the nodes to hang up", LIMIT_SECONDS)
    assert parse_info(deployment.ask(replica, "INFO"))["master_link_status"] == "down"
    assert deployment.ask(deployment.routers[1], "MGET", *KEYS) == KEYS


def stop_all_and_start(deployment: Deployment, programs: Programs) -> None:
    for server in (*deployment.routers, *deployment.sentinels, *deployment.nodes):
        server.send_signal(signal.SIGTERM)
    for server in deployment.servers:
        server.wait_for_exit(LIMIT_SECONDS)
    for server in deployment.servers:
        server.run(programs)
    wait_until(deployment.is_settled, "the restarted cluster", LIMIT_SECONDS)


def test_the_tools_still_copy_an_old_cluster_s_data(deployment: Deployment, tmp_path: Path) -> None:
    new, source = Programs(), f"redis://:{deployment.secret}@{deployment.nodes[0].endpoint}"
    done = new.run("sentrio", "cluster", "backup", source, str(tmp_path / "backup"))
    assert done.returncode == 0, done.stdout + done.stderr
    with ServerProcess() as restored, ServerProcess() as migrated:
        for words in (
            ("cluster", "restore", restored.endpoint, str(tmp_path / "backup"), "--yes"),
            (
                "migrate",
                source,
                migrated.endpoint,
                "--yes",
                "--cutover",
                "--switch-command",
                "true",
            ),
        ):
            done = new.run("sentrio", *words)
            assert done.returncode == 0, done.stdout + done.stderr
        for server in (restored, migrated):
            assert server.call("MGET", *KEYS) == [key.decode() for key in KEYS]
