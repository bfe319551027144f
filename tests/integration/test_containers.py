"""The programs of the containers, run without Docker: form and grow clusters, change addresses."""

from __future__ import annotations

import os
import re
import shutil
import signal
import ssl
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from sentrio.testing import Cluster, SentinelProcess, free_port, scale_timeout, wait_until
from tests.conftest import StartServer
from tests.support.checkout.installation import ROOT
from tests.support.checkout.pages import list_command_lines
from tests.support.clients.scraping import find, http_get, scrape
from tests.support.clients.wire import OK, Client, ask
from tests.support.deployments.servers import node_command
from tests.support.machines.containers import (
    COMPOSE_FILES,
    CONTAINER,
    ContainerNode,
    Programs,
    read_compose,
    record,
)
from tests.support.operator.consoles import Visitor

KEYS = 60


class Containers:
    """Nodes that run as in the containers of a compose file."""

    def __init__(self, count: int) -> None:
        self.programs = Programs()
        self.nodes: list[ContainerNode] = []
        for _ in range(count):
            self.add()

    def add(self) -> None:
        """Add a node, but do not start it."""
        self.nodes.append(ContainerNode(self.programs, len(self.nodes)))

    @property
    def names(self) -> str:
        """The value of the variable NODES."""
        return " ".join(node.endpoint for node in self.nodes)

    def start(self) -> None:
        """Start the nodes that do not run, and wait until they answer."""
        for node in self.nodes:
            node.port = node.port or free_port()
        for node in self.nodes:
            node.nodes = self.names
            if not node.is_running:
                node.launch()
        for node in self.nodes:
            node.wait_until_ready()

    def form(self, replicas: int) -> str:
        """Run the one-shot service that forms the cluster, and return its output."""
        done = self.programs.run("form", NODES=self.names, REPLICAS=str(replicas), FORM_LIMIT="100")
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def stop(self) -> None:
        """Stop all nodes."""
        for node in self.nodes:
            node.stop()

    def is_healthy(self) -> bool:
        """Return whether each node reports the cluster as up, and all nodes as connected.

        The nodes have to be listed at their current addresses.
        """
        places = {node.address for node in self.nodes}
        for node in self.nodes:
            rows = node.view().lines.values()
            if not node.is_up or {(row.host, row.port) for row in rows} != places:
                return False
            if not all(row.is_connected for row in rows):
                return False
        return True

    def write(self) -> None:
        """Write keys that are spread over the slots."""
        for number in range(KEYS):
            self._do("SET", f"key:{number}", number)

    def check(self) -> None:
        """Check that the nodes still have the keys."""
        for number in range(KEYS):
            assert self._do("GET", f"key:{number}") == b"%d" % number

    def _do(self, *words: str | int) -> object:
        for node in self.nodes:
            reply = ask(node, *words)
            if reply == OK or isinstance(reply, bytes):
                return reply
        raise AssertionError(words)


@pytest.fixture
def containers(request: pytest.FixtureRequest) -> Iterator[Containers]:
    containers = Containers(request.param)
    yield containers
    containers.stop()


@pytest.mark.parametrize("containers", [3], indirect=True)
def test_forming_growing_and_other_addresses(containers: Containers) -> None:
    containers.start()
    first = containers.nodes[0]
    assert http_get(first.metrics_port, "/readyz") == (503, "not ready: cluster_state is fail\n")
    ready = {"METRICS_PORT": str(first.metrics_port)}
    done = containers.programs.run("ready", **ready)
    assert (done.returncode, done.stdout) == (1, "not ready: cluster_state is fail\n")
    assert "the cluster of 3 nodes is up" in containers.form(0)
    assert containers.programs.run("ready", **ready).returncode == 0
    assert containers.programs.run("role", **ready).stdout == "master\n"
    containers.write()
    assert "Nothing to do" in containers.form(0)

    # There are enough masters, so another node becomes a replica.
    containers.add()
    containers.start()
    containers.form(1)
    replica = containers.nodes[3]
    assert "slave" in replica.myself().flags
    wait_until(
        lambda: http_get(replica.metrics_port, "/readyz")[0] == 200, "a replica that is ready"
    )

    # As after `down` and `up`, all addresses are new, and the nodes find each other through NODES.
    before = {node.id for node in containers.nodes}
    for node in containers.nodes:
        node.send_signal(signal.SIGTERM)
    for number, node in enumerate(containers.nodes):
        assert node.wait_for_exit() == 0, node.log
        node.host = f"127.0.1.{number + 1}"
    containers.start()
    wait_until(containers.is_healthy, "a cluster that has found itself again", 100)
    containers.check()
    assert {node.id for node in containers.nodes} == before
    assert sum(node.is_master for node in containers.nodes) == 3


@pytest.mark.long
@pytest.mark.parametrize("containers", [3], indirect=True)
def test_form_completes_an_interrupted_scale_out(containers: Containers) -> None:
    containers.start()
    containers.form(0)
    containers.write()
    containers.add()
    containers.start()
    # The node is a member, but has no slots yet.
    first, last = containers.nodes[0].endpoint, containers.nodes[3].endpoint
    done = containers.programs.run("sentrio", "cluster", "add-node", last, first, "--yes")
    assert done.returncode == 0, done.stdout + done.stderr
    containers.form(0)
    assert containers.nodes[3].myself().slots
    containers.check()
    assert "Nothing to do" in containers.form(0)


@pytest.mark.long
@pytest.mark.parametrize("containers", [3], indirect=True)
def test_a_managed_cluster(containers: Containers) -> None:
    """The cluster forms once its sentinel runs, grows, and continues at other addresses."""
    first = containers.nodes[0]
    sentinel = SentinelProcess(statements=[f"monitor-cluster shop {first.host} {first.port} 1"])
    words = ["--sync-sentinels", sentinel.endpoint]

    def start() -> None:
        for node in containers.nodes:
            node.directives += [] if node.pid else words
        containers.start()

    def are_ready() -> bool:
        return all(is_ready(node.metrics_port) for node in containers.nodes)

    start()
    assert http_get(first.metrics_port, "/readyz")[0] == 503
    assert http_get(first.metrics_port, "/healthz")[0] == 200
    with sentinel:
        containers.form(0)
        wait_until(are_ready, "nodes that serve")
        containers.write()
        containers.add()
        start()
        containers.form(0)
        assert containers.nodes[3].myself().slots
        sentinel.terminate()
        for number, node in enumerate(containers.nodes):
            node.call("CONFIG", "REWRITE")
            node.terminate()
            node.host = f"127.0.1.{number + 1}"
        start()
        sentinel.start()
        containers.form(0)
        wait_until(are_ready, "nodes that serve again")
        containers.check()
        assert not any("sync_last_loss" in node.info() for node in containers.nodes)


@pytest.mark.long
def test_forming_with_tls(tmp_path: Path) -> None:
    programs = Programs()
    certificates = str(tmp_path / "certificates")
    Path(certificates).mkdir()
    assert programs.run("certificates", "node-1", TLS=certificates).returncode == 0
    ports = [free_port() for _ in range(3)]
    names = " ".join(f"127.0.0.1:{port}" for port in ports)
    nodes = []
    try:
        for port in ports:
            home = tmp_path / str(port)
            home.mkdir()
            variables = programs.environment(
                TLS=certificates,
                DATA=str(home),
                METRICS_PORT=str(free_port()),
                METRICS_BIND="127.0.0.1",
                OPTIONS=f"--cluster-enabled yes --cluster-port {free_port()}",
            )
            command = [str(CONTAINER / "sentrio-container"), "node", "--port", str(port)]
            nodes.append(subprocess.Popen([*command, "--bind", "127.0.0.1"], env=variables))
        done = programs.run("form", NODES=names, REPLICAS="0", TLS=certificates, FORM_LIMIT="100")
        assert "the cluster of 3 nodes is up" in done.stdout, done.stdout + done.stderr
    finally:
        for node in nodes:
            node.kill()
            node.wait()


def test_a_node_that_is_missing_is_waited_for(tmp_path: Path) -> None:
    programs = Programs()
    done = programs.run("form", NODES="127.0.0.1:1", FORM_LIMIT="0.1")
    assert done.returncode == 1
    assert "waiting for 127.0.0.1:1" in done.stdout
    assert "error: gave up waiting for 127.0.0.1:1" in done.stdout
    assert programs.run("form", NODES="").returncode == 1
    assert programs.run("form", NODES="nowhere").returncode == 1
    assert programs.run("rejoin", "a:1", NODES="b:1").returncode == 1
    assert programs.run("echo", "anything else").stdout == "anything else\n"


def test_passwords_are_on_no_command_line(tmp_path: Path) -> None:
    node = ContainerNode(Programs(), 0)
    try:
        node.port = free_port()
        os.environ["PASSWORD"] = 'two "words'
        try:
            node.launch()
        finally:
            del os.environ["PASSWORD"]
        wait_until(lambda: "Ready to accept connections" in node.log, "the node")
        command = Path(f"/proc/{node.pid}/cmdline").read_bytes()
        assert b"words" not in command
        with Client(node) as client:
            assert b"NOAUTH" in bytes(repr(client("GET", "a")), "ascii")
            assert client("AUTH", 'two "words') == OK
            assert client("CONFIG", "GET", "cluster-secret") == [b"cluster-secret", b'two "words']
    finally:
        node.stop()


def test_the_password_is_a_secret_only_in_a_cluster() -> None:
    for words, has_secret in ((["node"], False), (["node", "--cluster-enabled", "yes"], True)):
        assert ('cluster-secret "sesame"' in record(words, {"PASSWORD": "sesame"})[1]) == has_secret


def test_containers_that_start_together_generate_one_secret(tmp_path: Path) -> None:
    programs = Programs()
    path = tmp_path / "secret"
    variables = {"PASSWORD": "sesame", "PROTECTED_CONTROL": "yes", "SECRET_FILE": str(path)}
    with ThreadPoolExecutor(6) as pool:
        (secret,) = set(pool.map(lambda _: programs.run("secret", **variables).stdout, range(6)))
    assert len(secret.strip()) == 64
    assert (list(tmp_path.iterdir()), path.stat().st_mode & 0o77) == ([path], 0)
    for role in ("node", "sentinel", "router"):
        _, text = record([role], {**variables, "NODES": "a:1"})
        assert {f'cluster-secret "{secret.strip()}"', "protected-control yes"} <= {
            *text.split("\n")
        }
    assert programs.run("secret", **{**variables, "PROTECTED_CONTROL": "no"}).stdout == "sesame\n"


def test_a_cluster_without_a_password_has_a_secret(tmp_path: Path) -> None:
    variables = {"PROTECTED_CONTROL": "yes", "SECRET_FILE": str(tmp_path / "secret")}
    for role in ("node", "sentinel"):
        assert (
            "cluster-secret" not in record([role], {**variables, "SENTINEL": "sentinel monitor"})[1]
        )
    secret = Programs().run("secret", **variables, NODES="a:1").stdout.strip()
    assert len(secret) == 64
    for role, own in (
        ("sentinel", {"SENTINEL": "sentinel monitor-cluster"}),
        ("router", {"NODES": "a:1"}),
    ):
        _, text = record([role], variables | own)
        assert {f'cluster-secret "{secret}"', "protected-control no"} <= {*text.split("\n")}


@pytest.mark.parametrize("names", COMPOSE_FILES, ids=lambda names: names[-1])
def test_all_containers_with_the_password_share_the_secret(names: tuple[str, ...]) -> None:
    for name, service in read_compose(names)["services"].items():
        if "PASSWORD" in service.get("environment", {}):
            assert service["environment"]["SECRET_FILE"].startswith("/secrets/"), name
            assert "secrets:/secrets" in service["volumes"], name


def start_chaos(folder: Path, exit_code: int = 0, **variables: str) -> subprocess.Popen[str]:
    """Start five rounds with a fake Docker that records its requests in the file `requests`.

    Its clients end with ``exit_code``: 1 after their report, and 4 before they begin.
    """
    requests = folder / "requests"
    requests.write_text("")
    docker = folder / "docker"
    docker.write_text(
        f"""#!/bin/sh
case "$*" in
    ps*) for name in node-1 node-2 node-3 node-4 node-5 node-6 form router; do
        echo "$name p_${{name}}_1"; done ;;
    "exec -i p_router_1 sentrio-container workload --router router:6379 --rate 5")
        [ {exit_code} != 4 ] || {{ echo "Error: not healthy"; exit 4; }}
        echo clients >> {requests}; echo "Clients are running"; cat
        echo report >> {requests}; echo "Verdict: {exit_code}"; exit {exit_code} ;;
    exec*-[123]_1*role) echo master ;;
    exec*role) echo slave ;;
    *) echo "$@" >> {requests} ;;
esac
"""
    )
    docker.chmod(0o755)
    path = f"{folder}{os.pathsep}{os.environ['PATH']}"
    return subprocess.Popen(
        [ROOT / "deploy" / "chaos" / "kill-masters", "--rate", "5"],
        env={"PATH": path, "ROUNDS": "5", "EVERY": "0 0", "DOWN": "0 0", **variables},
        stdout=subprocess.PIPE,
        text=True,
    )


def run_chaos(folder: Path, exit_code: int = 0, **variables: str) -> tuple[str, list[str]]:
    """Return the log and the requests of :func:`start_chaos`, which must exit as its clients do."""
    with start_chaos(folder, exit_code, **variables) as process:
        log, _ = process.communicate(timeout=scale_timeout(60))
    assert process.returncode == exit_code, log
    return log, (folder / "requests").read_text().splitlines()


@pytest.mark.long
def test_chaos_kills_masters_and_starts_them_again(tmp_path: Path) -> None:
    log, everything = run_chaos(tmp_path, SEED="1")
    first, *requests, last = everything
    assert (first, last) == ("clients", "report")
    assert log.endswith("Verdict: 0\n")
    assert len(requests) == 10
    for killed, started in zip(requests[::2], requests[1::2], strict=True):
        victim = killed.removeprefix("kill --signal KILL ")
        assert victim in {f"p_node-{number}_1" for number in (1, 2, 3)}
        assert started == f"start {victim}"
        assert f"kill -9 {victim}" in log
    assert len(set(requests)) > 2
    assert run_chaos(tmp_path, SEED="1")[1] == everything
    assert run_chaos(tmp_path, SEED="2")[1] != everything


def test_the_chaos_of_the_tour_sleeps_only_a_few_seconds(tmp_path: Path) -> None:
    """The verdict is due within half a minute, and the clients need time to start and to check."""
    lines = list_command_lines(ROOT / "README.md")
    (settings,) = (each.text.split()[:-1] for each in lines if "kill-masters" in each.text)
    sleep, slept = tmp_path / "sleep", tmp_path / "slept"
    sleep.write_text(f'#!/bin/sh\n[ "$1" != 1 ] || echo >> {slept}\n')
    sleep.chmod(0o755)
    defaults = dict.fromkeys(("ROUNDS", "EVERY", "DOWN"), "")
    log, _ = run_chaos(tmp_path, 0, **defaults | dict(each.split("=") for each in settings))
    assert log.count("kill -9") == 1
    assert 0 < len(slept.read_text()) <= 10


def test_chaos_ends_at_the_first_bad_report(tmp_path: Path) -> None:
    assert run_chaos(tmp_path, REPORT="2")[0].count("Verdict: 0") == 3
    log, requests = run_chaos(tmp_path, 1, REPORT="2", ROUNDS="0")
    assert log.endswith("Verdict: 1\n")
    assert len(requests) == 6
    log, requests = run_chaos(tmp_path, 4)
    assert log.endswith("Error: not healthy\n")
    assert requests == []


def test_chaos_restarts_the_master_and_reports_when_it_is_stopped(tmp_path: Path) -> None:
    requests = tmp_path / "requests"
    # Like a child that the shell has only just forked, this `sleep` does not end on SIGTERM.
    sleep, asleep = tmp_path / "sleep", tmp_path / "asleep"
    sleep.write_text(
        f"""#!/bin/sh
trap '' TERM
! grep -q kill {requests} || touch {asleep}
exec {shutil.which("sleep")} "$@"
"""
    )
    sleep.chmod(0o755)
    with start_chaos(tmp_path, 1, DOWN="600 600") as process:
        wait_until(asleep.exists, "the pause after the first kill")
        process.terminate()
        process.communicate(timeout=scale_timeout(60))
    assert process.returncode == 1
    words = [line.split()[0] for line in requests.read_text().splitlines()]
    assert words == ["clients", "kill", "start", "report"]


@pytest.mark.long
def test_the_workload_reports_what_a_cluster_loses() -> None:
    programs = Programs()
    with Cluster.of([node_command()], "--requirepass", "secret", password="secret") as cluster:
        (node,) = cluster.form(1).nodes
        with subprocess.Popen(
            [CONTAINER / "sentrio-container", "workload"],
            env=programs.environment(NODES=f"127.0.0.1:1 {node.endpoint}", PASSWORD="secret"),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:
            # The clients have left the first list when they are at the third.
            wait_until(lambda: node.call("KEYS", "chaos:*:2:*"), "the clients' third list", 60)
            (key,) = node.call("KEYS", "chaos:*:0:*")
            value = node.call("RPOP", key)
            report, _ = process.communicate(timeout=scale_timeout(60))
        assert process.returncode == 1
        assert report.startswith("Clients are running\n")
        assert f"Lost: in {key}, {value} was acknowledged, but is missing at the end" in report
        assert "Replication is asynchronous" in report
        assert "Verdict: 1 acknowledged writes lost" in report
        assert node.call("DBSIZE") == 0


@pytest.mark.long
def test_a_sentinel_keeps_its_config_file(tmp_path: Path) -> None:
    programs = Programs()
    port, metrics = free_port(), free_port()
    service = read_compose(["deploy/compose-sentinel.yml"])["services"]["sentinel-1"]
    lines = service["environment"]["SENTINEL"].replace("redis-1 6379", f"127.0.0.1 {free_port()}")
    variables = {
        "DATA": str(tmp_path),
        "METRICS_PORT": str(metrics),
        "METRICS_BIND": "127.0.0.1",
        "MONITORED": "shop",
        "PASSWORD": 'a "b',
        "SENTINEL": lines,
        "OUTSIDE_ADDRESS": "203.0.113.1",
    }
    files: list[str] = []
    for _ in range(2):
        process = subprocess.Popen(
            [CONTAINER / "sentrio-container", "sentinel", "--port", str(port)],
            env=programs.environment(**variables),
            stdin=subprocess.DEVNULL,
        )
        try:
            wait_until(lambda: is_ready(metrics), "a sentinel that is ready", 60)
            assert find(scrape(metrics), "redis_sentinel_masters") == 1
            with Client(("127.0.0.1", port)) as client:
                assert b"NOAUTH" in repr(client("SENTINEL", "REMOVE", "shop")).encode()
                assert client("AUTH", variables["PASSWORD"]) == OK
            # The quorum is 2, and there is one sentinel.
            assert find(scrape(metrics), "redis_sentinel_master_ckquorum_status") == 0
            assert find(scrape(metrics), "redis_sentinel_master_ok_sentinels") == 1
            assert find(scrape(metrics), "redis_sentinel_master_slaves", master_name="shop") == 0
        finally:
            process.send_signal(signal.SIGTERM)
            assert process.wait(scale_timeout(30)) == 0
        files.append((tmp_path / "sentinel.conf").read_text())
        variables["SENTINEL"] = "sentinel monitor another 127.0.0.1 1 1"
        variables["PASSWORD"] = "changed"
    assert "sentinel announce-for 0.0.0.0/0 * * 203.0.113.1 *\n" in files[0]
    assert files[0].count("announce-for") == files[1].count("announce-for")
    assert 'sentinel auth-pass shop "a \\"b"' in files[0]
    assert re.findall("auth-pass.*", files[1]) == ["auth-pass shop changed"]
    ids = [re.findall(r"sentinel myid (\w{40})", text) for text in files]
    assert ids[0] == ids[1] != []
    assert "another" not in files[1]


def is_ready(port: int) -> bool:
    """Return whether the server with that metrics port is ready."""
    try:
        return http_get(port, "/readyz")[0] == 200
    except OSError:
        return False


@pytest.mark.long
@pytest.mark.parametrize("containers", [1], indirect=True)
def test_the_console_waits_for_its_nodes(containers: Containers) -> None:
    containers.nodes[0].port, port = free_port(), free_port()
    variables = containers.programs.environment(NODES=containers.names)
    words = ["console", "--bind", "127.0.0.1", "--port", str(port)]
    with subprocess.Popen([CONTAINER / "sentrio-container", *words], env=variables) as console:
        try:
            containers.start()
            containers.form(0)
            wait_until(lambda: "Healthy" in http_get(port, "/")[1], "the console")
            assert containers.programs.run("ready", METRICS_PORT=str(port)).returncode == 0
        finally:
            console.terminate()


@pytest.mark.long
def test_the_console_has_the_certificate_of_the_deployment(
    start_node: StartServer, tmp_path: Path
) -> None:
    programs, node_port, port = Programs(), free_port(), free_port()
    assert programs.run("certificates", TLS=str(tmp_path)).returncode == 0
    (tmp_path / "secret").write_text("the-secret")
    start_node(
        *("--cluster-secret", "the-secret"),
        *("--tls-port", str(node_port), "--tls-ca-cert-file", str(tmp_path / "ca.crt")),
        *(
            "--tls-cert-file",
            str(tmp_path / "tls.crt"),
            "--tls-key-file",
            str(tmp_path / "tls.key"),
        ),
    )
    service = read_compose(["docker-compose.yml", "deploy/compose-tls.yml"])["services"]["console"]
    variables = {name: str(value) for name, value in service["environment"].items() if value}
    variables |= {
        "TLS": str(tmp_path),
        "SECRET_FILE": str(tmp_path / "secret"),
        "METRICS_PORT": str(port),
        "NODES": f"127.0.0.1:{node_port}",
    }
    words = ["console", "--bind", "127.0.0.1", "--port", str(port)]
    with subprocess.Popen(
        [CONTAINER / "sentrio-container", *words], env=programs.environment(**variables)
    ) as console:
        try:
            wait_until(lambda: programs.run("ready", **variables).returncode == 0, "the console")
            trust = ssl.create_default_context(cafile=tmp_path / "ca.crt")
            with Visitor(f"https://localhost:{port}/", verify=trust) as visitor:
                assert visitor.get("/").status_code == 200
        finally:
            console.terminate()
