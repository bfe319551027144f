"""A rolling upgrade from the last version in which each server had its own users."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from sentrio.node.client.codec import parse_pairs
from sentrio.node.client.info import parse_info
from sentrio.node.protocol.ports import BUS_PORT_OFFSET
from sentrio.testing import ServerProcess, free_port, free_port_range, wait_until
from tests.support.checkout.installation import ROOT
from tests.support.clients.plain_clients import Worker
from tests.support.clients.wire import OK, Client
from tests.support.machines.containers import Programs
from tests.support.operator.rotations import NEW, OLD, accepts, await_progress

COMMIT: Final = "c1e8322307c2eefc52f318103d9efb2dba0acf61"
LIMIT_SECONDS: Final = 60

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

    def ask(self, server: Container, *words: str) -> object:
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


class Application:
    """A client that never retries, and that a balancer moves from one router to the other."""

    def __init__(self, router: Container, login: Sequence[str]) -> None:
        self.router = router
        self._login = login
        self._clients: dict[Container, Client] = {}
        self.worker = Worker(self._execute, 0)

    def _execute(self, requests: Sequence[Sequence[str]]) -> list[str]:
        router = self.router
        if router not in self._clients:
            self.close()
            self._clients[router] = Client(router.port, timeout=LIMIT_SECONDS)
            assert not self._login or self._clients[router]("AUTH", *self._login) == OK
        replies = [self._clients[router](*request) for request in requests]
        return [each.decode() if isinstance(each, bytes) else str(each) for each in replies]

    def close(self) -> None:
        """Close the connection."""
        while self._clients:
            self._clients.popitem()[1].close()


@pytest.fixture
def deployment(
    request: pytest.FixtureRequest, old: Programs, tmp_path: Path
) -> Iterator[Deployment]:
    deployment = Deployment(tmp_path, request.param)
    with ExitStack() as stack:
        for server in deployment.servers:
            stack.callback(server.stop)
            server.run(old)
        deployment.run(old, "form", REPLICAS="1")
        wait_until(deployment.is_settled, "the old cluster", LIMIT_SECONDS)
        yield deployment


def upgrade(deployment: Deployment, order: Sequence[Container], login: Sequence[str]) -> None:
    """Replace each server in turn under load, and wait until the catalog has the users."""
    new, routers = Programs(), deployment.routers
    application = Application(routers[0], login)
    with ExitStack() as stack:
        stack.callback(application.close)
        worker = stack.enter_context(application.worker)
        for server in order:
            if server is application.router:
                application.router = routers[1 - routers.index(server)]
            await_progress(worker)
            server.run(new)
            wait_until(deployment.is_settled, f"{server.name} {server.port}", LIMIT_SECONDS)

        def is_seeded() -> bool:
            replies = [deployment.ask(node, "CLUSTER", "USERS") for node in deployment.nodes]
            return all(parse_pairs(reply)["state"] == "seeded" for reply in replies)

        wait_until(is_seeded, "the users in the catalog", LIMIT_SECONDS)
        assert "disagreed" not in deployment.run(new, "form", REPLICAS="1")
        await_progress(worker)
    assert worker.uncertain == 0


def can_log_in(server: Container, user: str, password: str) -> bool:
    with Client(server.port) as client:
        return client("AUTH", user, password) == OK


@pytest.mark.parametrize("deployment", [""], indirect=True)
def test_an_open_cluster_gets_a_secret_and_stays_open(deployment: Deployment) -> None:
    assert not deployment.secret
    assert deployment.ask(deployment.routers[0], "ACL", "SETUSER", "shop", "on", ">sesame") == OK
    upgrade(deployment, deployment.servers, ())
    assert all(can_log_in(server, "shop", "sesame") for server in deployment.servers)

    def count_refusals() -> int:
        info = parse_info(deployment.ask(deployment.nodes[0], "CLUSTER", "INFO"))
        return int(info["total_cluster_links_auth_failures"])

    before = count_refusals()
    with socket.create_connection(("127.0.0.1", deployment.nodes[0].port + BUS_PORT_OFFSET)) as bus:
        bus.sendall(b"RCmb")
        wait_until(lambda: count_refusals() > before, "a bus that refuses a plain link")


@pytest.mark.parametrize("deployment", [OLD], indirect=True)
def test_a_closed_cluster_keeps_its_users_and_its_changed_password(
    deployment: Deployment, old: Programs
) -> None:
    for words in (("SETUSER", "shop", "on", ">sesame"), ("SETUSER", "gone", "on", ">sesame")):
        assert deployment.ask(deployment.routers[0], "ACL", *words) == OK
    assert deployment.ask(deployment.routers[0], "ACL", "DELUSER", "gone") == 1
    for step in ("add", "retire"):
        command = ("sentrio", "cluster", "password", step, deployment.nodes[0].endpoint, "--yes")
        deployment.run(old, *command, SENTRIO_AUTH=deployment.secret, SENTRIO_NEW_PASSWORD=NEW)
    # The containers still get the first password.
    upgrade(deployment, deployment.servers[::-1], (NEW,))
    for server in deployment.servers:
        assert (accepts(server.port, OLD), accepts(server.port, NEW)) == (False, True)
        assert can_log_in(server, "shop", "sesame")
        assert not can_log_in(server, "gone", "sesame")
