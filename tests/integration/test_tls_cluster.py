"""Clusters whose nodes, replicas and sentinels speak TLS, ours and Redis's together."""

from __future__ import annotations

import json
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from sentrio.testing import (
    SENTRIO,
    ClusterNode,
    SentinelProcess,
    free_port,
    free_port_range,
    scale_timeout,
    wait_until,
)
from tests.conftest import StartServer, require_oracle, require_oracle_sentinel
from tests.support.clients.wire import Client, call, info
from tests.support.deployments.clusters import OURS, REAL, ask_owner, make_cluster
from tests.support.deployments.replicas import wait_for_link
from tests.support.deployments.sentinels import NAME, fields
from tests.support.deployments.servers import node_command, sentinel_command
from tests.support.machines.certificates import Certificates


def ask(certificates: Certificates, port: int, request: str) -> str:
    """Send an inline request over TLS, and return the reply."""
    with socket.create_connection(("127.0.0.1", port), scale_timeout(10)) as plain:
        client = certificates.context().wrap_socket(plain, server_hostname="127.0.0.1")
        client.sendall(request.encode() + b"\r\n")
        return client.recv(65536).decode()


@pytest.mark.long_except("ours")
@pytest.mark.parametrize("first", [OURS, REAL])
def test_mixed_cluster_fails_over(tmp_path: Path, first: str) -> None:
    certificates = Certificates(tmp_path / "certificates")
    other = REAL if first == OURS else OURS
    with make_cluster((), require_oracle()) as cluster:
        ports = {}
        for kind in (first, other, first, other):
            port = free_port()
            node = cluster.add(
                node_command() if kind == OURS else require_oracle(),
                *certificates.directives(port),
                *("--tls-cluster", "yes", "--tls-replication", "yes"),
            )
            ports[node] = port
        cluster.form(3, {3: 0})
        for number in range(100):
            ask_owner(cluster, f"key:{number}", "SET", f"key:{number}", number)
        # Each client is told the ports that it can use.
        ours = next(node for node in cluster.nodes if node.is_ours)
        other_node = next(node for node in cluster.nodes[:3] if node is not ours)
        # Replicas are listed once the others know that they have data.
        cluster.wait_until(
            lambda: all(
                f":{port}\r\n" in ask(certificates, ports[ours], "CLUSTER SLOTS")
                for port in ports.values()
            ),
            "all nodes in CLUSTER SLOTS",
        )
        slots = ask(certificates, ports[ours], "CLUSTER SLOTS")
        plain = str(call(ours, "CLUSTER", "SLOTS"))
        for node in cluster.nodes:
            assert f":{node.port}\r\n" not in slots
            assert f" {node.port}," in plain
            assert f"{ports[node]}" not in plain
        key = next(f"k{n}" for n in range(1000) if cluster.owner_of(_slot(ours, n)) is other_node)
        moved = ask(certificates, ports[ours], f"GET {key}")
        assert moved.startswith("-MOVED")
        assert moved.endswith(f":{ports[other_node]}\r\n")
        cluster.nodes[0].kill()
        cluster.wait_until(lambda: cluster.nodes[3].is_master, "the failover")
        cluster.wait_for_agreement()
        for number in range(100):
            assert ask_owner(cluster, f"key:{number}", "GET", f"key:{number}") == b"%d" % number


def _slot(node: ClusterNode, number: int) -> int:
    slot = call(node, "CLUSTER", "KEYSLOT", f"k{number}")
    assert isinstance(slot, int)
    return slot


@pytest.mark.long
def test_sentinels_of_both_kinds(start_node: StartServer, tmp_path: Path) -> None:
    """Redis's and our sentinels, which find each other, agree and fail over on encrypted lines."""
    certificates = Certificates(tmp_path / "certificates")
    own = ("--tls-replication", "yes", "--repl-diskless-sync-delay", "0")
    ports = [free_port(), free_port()]
    master, replica = (start_node(*certificates.directives(port), *own) for port in ports)
    with Client(replica) as client:
        client("REPLICAOF", "127.0.0.1", ports[0])
        wait_for_link(client)
    lines = (
        f"monitor {NAME} 127.0.0.1 {ports[0]} 2",
        f"down-after-milliseconds {NAME} 2000",
        f"failover-timeout {NAME} 20000",
    )
    with ExitStack() as stack:
        sentinels: dict[int, SentinelProcess] = {}
        for command in (require_oracle_sentinel(), sentinel_command(), require_oracle_sentinel()):
            port = free_port()
            sentinel = SentinelProcess(
                command, lines, *certificates.directives(port), "--tls-replication", "yes"
            )
            stack.callback(sentinel.stop)
            sentinel.start()
            sentinels[port] = sentinel

        def report(name: str) -> set[str]:
            """Return what the sentinels say of the master."""
            rows = []
            for sentinel in sentinels.values():
                with Client(sentinel) as client:
                    rows.append(fields(client("SENTINEL", "MASTER", NAME)))
            return {row[name] for row in rows}

        wait_until(lambda: report("num-other-sentinels") == {"2"}, "sentinels that know all")
        wait_until(lambda: report("num-slaves") == {"1"}, "sentinels that know the replica")
        # A sentinel names the port on which the others can reach it.
        assert any(
            f"127.0.0.1 {port} " in sentinel.file.read_text()
            for port in sentinels
            for sentinel in sentinels.values()
        )
        master.kill()
        wait_until(lambda: report("port") == {str(ports[1])}, "the failover", 60)
        with Client(replica) as client:
            assert info(client, "replication")["role"] == "master"


@pytest.mark.long
def test_guarded_cluster_of_up(tmp_path: Path) -> None:
    """`sentrio up --tls`: the tools, and a failover by the sentinels."""

    def sentrio(*words: str) -> str:
        done = subprocess.run(
            [*SENTRIO, *words],
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=scale_timeout(90),
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    running = json.loads(
        sentrio("up", "--tls", "--wait", "--json", "--shards", "1", f"--port={free_port_range(3)}")
    )
    try:
        command = running["connect"]["command"].split()
        assert "--tls" in command
        done = subprocess.run(
            [*command, "SET", "a", "1"], capture_output=True, timeout=scale_timeout(20), check=False
        )
        assert done.stdout == b"OK\n"
        address = running["nodes"][0]["address"]
        options = command[4:]
        assert "All 16384 slots are covered" in sentrio("cluster", "check", address, *options)
        # The seed's fault is a kill of the master.
        chaos = ("--kinds", "kill", "--faults", "1", "--seed", "2", "--length", "10", "12")
        report = json.loads(sentrio("chaos", "--json", *chaos))
        assert [fault["kind"] for fault in report["faults"]] == ["kill"]
        assert len(report["failovers"]) == 1
        routed, direct = report["clients"]["router"], report["clients"]["direct"]
        assert routed["refused"] == routed["unknown"] == routed["failed_reads"] == 0
        assert direct["refused"]
    finally:
        sentrio("down")
