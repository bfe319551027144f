"""Programs that log in as users with exactly the rights of docs/reference/users.md."""

from __future__ import annotations

import os
import subprocess
import urllib.request
from contextlib import ExitStack
from pathlib import Path

import pytest

from sentrio.testing import (
    NODE,
    SENTINEL,
    SENTRIO,
    RouterProcess,
    SentinelProcess,
    ServerProcess,
    free_port_range,
    scale_timeout,
    wait_until,
)
from sentrio.testing.access import Access
from tests.support.checkout.users import ON_SENTINELS, PASSWORD, RIGHTS, define
from tests.support.clients.wire import OK, Client, info, log_in
from tests.support.deployments.clusters import make_managed_cluster
from tests.support.deployments.sentinels import NAME, QUICK, start_monitored
from tests.support.deployments.servers import node_command

pytestmark = pytest.mark.timeout(scale_timeout(400))
LIMIT = 90.0


def read_denials(client: Client) -> list[object]:
    """Return the reason, context, subject and user name of what was denied."""
    entries = client("ACL", "LOG", 100)
    assert isinstance(entries, list)
    return [entry[3:10:2] for entry in entries if isinstance(entry, list)]


@pytest.mark.quick("ours")
@pytest.mark.parametrize("kind", ["ours", "redis"])
def test_replicas_and_sentinels(kind: str) -> None:
    """They fail over, and nothing that they have asked was denied."""
    users = {name: ["--user", name, *RIGHTS[name]] for name in ("replica", "sentinel", "peer")}
    with ExitStack() as stack:
        guarded = start_monitored(
            stack,
            [kind, "ours"],
            ["ours", "ours"],
            down_after_ms=round(scale_timeout(1200)),
            failover_timeout_ms=round(scale_timeout(4000)),
            periods=QUICK,
            statements=(f"auth-user {NAME} sentinel", f"auth-pass {NAME} {PASSWORD}"),
            directives=(
                *(*users["replica"], *users["sentinel"], "--requirepass", PASSWORD),
                *("--masteruser", "replica", "--masterauth", PASSWORD),
            ),
            password=PASSWORD,
            sentinel_directives=(
                *(*users["peer"], "--requirepass", PASSWORD),
                *("--sentinel", "sentinel-user", "peer"),
                *("--sentinel", "sentinel-pass", PASSWORD),
            ),
        )
        old, new = guarded.nodes

        def replication() -> dict[str, str]:
            with log_in(new) as client:  # a promotion disconnects the clients
                return info(client, "replication")

        wait_until(lambda: replication()["master_link_status"] == "up")
        with log_in(old) as client:
            assert read_denials(client) == []
        old.kill()
        wait_until(lambda: replication()["role"] == "master", timeout=LIMIT)
        for server in (new, *guarded.sentinels):
            with log_in(server) as client:
                assert read_denials(client) == []


def test_documented_node_user_suffices_at_sentinels() -> None:
    """A master has itself recorded, and nothing that it has asked was denied."""
    rights = ("--user", "node", *RIGHTS["node"], "--requirepass", PASSWORD)
    sentinel = SentinelProcess(SENTINEL, (), *rights)
    sentinel.access = Access(PASSWORD)
    with sentinel:
        words = ["--sync-replication", "yes", "--sync-sentinels", sentinel.endpoint]
        words += ["--sync-sentinel-user", "node", "--sync-sentinel-pass", PASSWORD]
        with ServerProcess(NODE, "--appendonly", "yes", *words) as master:
            wait_until(lambda: master.info()["sync_state"] == "serving", "the first record")
        assert sentinel.call("ACL", "LOG") == []


def test_the_viewer_suffices_at_a_sentinel_with_users_of_its_own() -> None:
    def grant(rights: list[str]) -> tuple[str, ...]:
        return "--requirepass", PASSWORD, "--user", "viewer", *rights

    with ExitStack() as stack:
        guarded = start_monitored(
            stack,
            ["ours"],
            ["ours"],
            statements=(f"auth-pass {NAME} {PASSWORD}",),
            directives=grant(RIGHTS["viewer"]),
            password=PASSWORD,
            sentinel_directives=grant(ON_SENTINELS["viewer"]),
        )
        (sentinel,) = guarded.sentinels
        assert '"monitored": 1' in run("top", sentinel.endpoint, "--json", "--user", "viewer")
        with log_in(sentinel) as client:
            assert read_denials(client) == []


def run(*words: str) -> str:
    """Run one of our programs, and return what it prints."""
    done = subprocess.run(
        [*SENTRIO, *words],
        env={**os.environ, "SENTRIO_AUTH": PASSWORD},
        capture_output=True,
        text=True,
        timeout=scale_timeout(LIMIT),
        check=False,
    )
    assert done.returncode == 0, (words, done)
    return done.stdout


@pytest.mark.long
def test_programs_for_clusters(tmp_path: Path) -> None:
    """`up`, `cluster`, `top` and `chaos` do their work, and nothing was denied."""
    operator = dict.fromkeys([*RIGHTS["operator"], *RIGHTS["cluster-sentinel"]])
    users = tmp_path / "users.acl"
    users.write_text(define("viewer", "chaos") + f"user operator {' '.join(operator)}\n")
    folder = str(tmp_path / "cluster")
    port = free_port_range(6)
    metrics = free_port_range(6)
    nodes = [port + number for number in range(6)]
    sentinels = [port + 20000 + number for number in range(3)]
    at = f"127.0.0.1:{port}"
    words = ["--wait", "--dir", folder, "--port", str(port), "--metrics-port", str(metrics)]

    def connect(port: int) -> Client:
        client = Client(("127.0.0.1", port), timeout=scale_timeout(20))
        assert client("AUTH", Path(folder, "secret.conf").read_text().split()[1]) == OK
        return client

    run("up", *words, "--router", "no", "--user", "operator", "--aclfile", str(users))
    try:
        with connect(port) as client:
            for number in range(300):
                client("SET", f"key:{number}", number)
        as_operator = ("--user", "operator")
        run("cluster", "check", at, *as_operator)
        words = ["--slots", "0-1000", "--to", f"127.0.0.1:{port + 1}"]
        run("cluster", "reshard", at, *words, "--yes", *as_operator)
        run("cluster", "backup", at, str(tmp_path / "backup"), *as_operator)
        assert str(port) in run("cluster", "nodes", at, "--user", "viewer")
        assert '"monitored": 3' in run("top", at, "--json", "--user", "viewer")
        with urllib.request.urlopen(f"http://127.0.0.1:{metrics}/metrics") as page:
            assert b"redis_acl_access_denied_auth 0" in page.read()
        for number in (*nodes, *sentinels):
            with connect(number) as client:
                assert read_denials(client) == []
        faults = ("--faults", "1", "--kinds", "kill", "--length", "1", "2", "--pause", "0.5")
        run("chaos", "--dir", folder, "--user", "chaos", *faults)
        for number in (*nodes, *sentinels):
            with connect(number) as client:
                assert read_denials(client) == []
    finally:
        run("down", "--dir", folder)


EXPORTED = (
    *("PING", "INFO all", "CONFIG GET *", "CLIENT SETNAME redis_exporter", "CLIENT LIST"),
    *("SLOWLOG LEN", "SLOWLOG GET 1", "LATENCY LATEST", "LATENCY HISTOGRAM", "CLUSTER INFO"),
)


def test_an_exporter_reads_no_data() -> None:
    words = ["--user", "exporter", *RIGHTS["exporter"]]
    with ServerProcess(node_command(), *words) as server, Client(server) as client:
        assert client("AUTH", "exporter", PASSWORD) == OK
        for request in EXPORTED:
            reply = client(*request.split())
            assert b"NOPERM" not in getattr(reply, "text", b""), request
        for request in ("GET x", "KEYS *", "CONFIG SET maxmemory 1", "ACL LIST"):
            assert b"NOPERM" in getattr(client(*request.split()), "text", b""), request


def test_the_user_of_a_router_without_the_secret_cannot_be_restricted() -> None:
    with make_managed_cluster(1) as cluster, Client(cluster.form(1)[0]) as admin:
        assert admin("ACL", "SETUSER", "router", *RIGHTS["router"]) == OK
        words = ("--masteruser", "router", "--masterauth", PASSWORD)
        with RouterProcess(cluster.nodes, *words) as router, Client(router) as client:
            assert client("SET", "a", 1) == client("CONFIG", "SET", "timeout", 0) == OK
            assert read_denials(admin) == []
            assert "cluster-secret" in repr(admin("ACL", "SETUSER", "router", "-acl|setuser"))
            assert client("GET", "a") == b"1"


def test_a_router_without_the_secret_needs_the_right_to_act_for_clients() -> None:
    with make_managed_cluster(1, secret="bus") as cluster, Client(cluster.form(1)[0]) as admin:
        assert admin("ACL", "SETUSER", "router", *RIGHTS["router"]) == OK
        words = ("--masteruser", "router", "--masterauth", PASSWORD)
        with RouterProcess(cluster.nodes, *words) as router, Client(router) as client:
            assert client("SET", "a", 1) == OK
            assert admin("ACL", "SETUSER", "router", "-acl|setuser") == OK
            assert "may not act for clients" in repr(client("GET", "a"))
            assert admin("ACL", "SETUSER", "router", "+@all") == OK
            assert client("GET", "a") == b"1"
