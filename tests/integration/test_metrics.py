"""Metrics and health checks of real nodes, compared with redis_exporter, whose names they use."""

from __future__ import annotations

import re

import pytest

from sentrio.node.telemetry.catalogue import METRICS, PREFIX
from sentrio.testing import SentinelProcess, ServerProcess, free_port, wait_until
from tests.conftest import StartServer
from tests.support.clients.scraping import Series, find, http_get, run_exporter, scrape
from tests.support.clients.wire import Client, Error, call
from tests.support.deployments.clusters import OURS, make_cluster
from tests.support.deployments.replicas import wait_for_link
from tests.support.deployments.servers import node_command, sentinel_command

# Metrics about the exporter itself, or about features that Sentrio does not have.
FOREIGN = (
    *("redis_exporter_", "redis_target_", "redis_last_key_groups_", "redis_config_io_threads"),
    *("redis_key_", "redis_connected_clients_details"),
)
# The metrics of Grafana's dashboard 763, which is made for the exporter.
DASHBOARD = (
    *("redis_up", "redis_uptime_in_seconds", "redis_connected_clients"),
    *("redis_memory_used_bytes", "redis_memory_max_bytes", "redis_commands_processed_total"),
    *("redis_keyspace_hits_total", "redis_keyspace_misses_total"),
    *("redis_net_input_bytes_total", "redis_net_output_bytes_total"),
    *("redis_db_keys", "redis_db_keys_expiring"),
    *("redis_expired_keys_total", "redis_evicted_keys_total", "redis_commands_total"),
)


def foreign(name: str) -> bool:
    """Return whether only the exporter has to report a metric."""
    return name.startswith(FOREIGN)


def base(name: str) -> str:
    """Return the metric that a series belongs to, which may be part of a summary or a histogram."""
    return re.sub("_(sum|count|bucket)$", "", name.removeprefix(PREFIX))


def test_metrics_port_is_disabled_by_default(node: ServerProcess) -> None:
    with Client(node) as client:
        assert client("CONFIG", "GET", "metrics-*") == [
            *(b"metrics-port", b"0", b"metrics-bind", b"127.0.0.1 -::1")
        ]


def test_config_set_changes_the_metrics_port(start_node: StartServer) -> None:
    first, second = free_port(), free_port()
    node = start_node("--metrics-port", str(first))
    assert http_get(first, "/readyz") == (200, "ok\n")
    with Client(node) as client:
        client("CONFIG", "SET", "metrics-port", second)
        assert http_get(second, "/healthz") == (200, "ok\n")
        with pytest.raises(OSError, match="refused"):
            http_get(first, "/healthz")
        # A port that is in use is refused, and the old one remains open.
        reply = client("CONFIG", "SET", "metrics-port", node.port)
        assert isinstance(reply, Error)
        assert b"Unable to listen for metrics" in reply.text
        assert http_get(second, "/healthz") == (200, "ok\n")
        client("CONFIG", "SET", "metrics-port", 0)
        with pytest.raises(OSError, match="refused"):
            http_get(second, "/healthz")


def test_a_taken_port_stops_the_start(node: ServerProcess) -> None:
    other = ServerProcess(node_command(), "--metrics-port", str(node.port), name="unlucky")
    try:
        other.launch()
        assert other.wait_for_exit() == 1
        assert f"METRICS listening socket 127.0.0.1:{node.port}" in other.log
    finally:
        other.stop()


@pytest.mark.quick
def test_ready_when_loaded(start_node: StartServer) -> None:
    port = free_port()
    node = start_node("--metrics-port", str(port), "--save", "3600 1")
    with Client(node) as client:
        for number in range(300):
            client("SET", f"key:{number}", number)
    node.directives += ["--key-load-delay", "3000"]
    with Client(node) as client:
        client.send("SHUTDOWN", "SAVE")
    node.wait_for_exit()
    node.launch()
    seen: list[tuple[int, str]] = []

    def is_ready() -> bool:
        try:
            seen.append(http_get(port, "/readyz"))
        except OSError:
            return False
        if seen[-1][0] != 200:
            assert http_get(port, "/healthz") == (200, "ok\n")
            assert find(scrape(port), "redis_loading_dump_file") in (0, 1)
        return seen[-1][0] == 200

    wait_until(is_ready, "readiness")
    assert (503, "not ready: loading the data from disk\n") in seen


def test_replica_is_ready_only_while_its_master_link_is_up(start_node: StartServer) -> None:
    ports = free_port(), free_port()
    master = start_node("--metrics-port", str(ports[0]), "--repl-diskless-sync-delay", "0")
    replica = start_node("--metrics-port", str(ports[1]))
    with Client(replica) as client:
        client("REPLICAOF", "127.0.0.1", master.port)
        wait_for_link(client)
    assert http_get(ports[1], "/readyz") == (200, "ok\n")
    wait_until(
        lambda: find(scrape(ports[0]), "redis_connected_slaves") == 1, "a replica that is counted"
    )
    address = {"slave_ip": "127.0.0.1", "slave_port": str(replica.port)}
    wait_until(
        lambda: (
            ("redis_connected_slave_lag_seconds", (*address.items(), ("slave_state", "online")))
            in scrape(ports[0])
        ),
        "a replica that is online",
    )
    found = scrape(ports[1])
    assert find(found, "redis_master_link_up", master_port=str(master.port)) == 1
    assert find(found, "redis_instance_info", role="slave") == 1
    master.stop()
    wait_until(lambda: http_get(ports[1], "/readyz")[0] == 503, "a replica that is not ready")
    assert http_get(ports[1], "/readyz")[1] == (
        f"not ready: the master 127.0.0.1:{master.port} is not connected\n"
    )
    assert http_get(ports[1], "/healthz") == (200, "ok\n")


def test_cluster_node_is_ready_once_the_cluster_is_up() -> None:
    port = free_port()
    with make_cluster([OURS] * 3, directives=["--cluster-require-full-coverage", "yes"]) as cluster:
        call(cluster[0], "CONFIG", "SET", "metrics-port", port)
        assert http_get(port, "/readyz") == (503, "not ready: cluster_state is fail\n")
        cluster.form(3)
        assert http_get(port, "/readyz") == (200, "ok\n")
        found = scrape(port)
        assert find(found, "redis_cluster_state") == 1
        assert find(found, "redis_cluster_known_nodes") == 3
        assert find(found, "redis_cluster_slots_assigned") == 16384
        compare_with_exporter(cluster[0], port)


def test_exporter(start_node: StartServer) -> None:
    """redis_exporter works with our node, and reports the same as the node itself."""
    ports = free_port(), free_port()
    master = start_node("--metrics-port", str(ports[0]), "--repl-diskless-sync-delay", "0")
    replica = start_node("--metrics-port", str(ports[1]), "--appendonly", "yes")
    with Client(master) as client, Client(replica) as other:
        other("REPLICAOF", "127.0.0.1", master.port)
        wait_for_link(other)
        client("SET", "a", 1)
        client("SET", "b", 1, "EX", 1000)
        client("SELECT", 1)
        client("RPUSH", "list", *range(10))
        client("LPUSH", "a")
        theirs = compare_with_exporter(master, ports[0])
        assert find(theirs, "redis_db_keys", db="db0") == 2
        assert find(theirs, "redis_db_keys_expiring", db="db0") == 1
        assert find(theirs, "redis_key_size", db="db1", key="list") == 10
        assert find(theirs, "redis_connected_slaves") == 1
        assert find(theirs, "redis_errors_total", err="ERR") == 1
        theirs = compare_with_exporter(replica, ports[1])
        assert find(theirs, "redis_master_link_up") == 1
        assert find(theirs, "redis_aof_enabled") == 1


def test_exporter_finds_all_metrics_that_redis_has(
    node: ServerProcess, oracle: ServerProcess
) -> None:
    found: list[set[str]] = []
    for server in (node, oracle):
        # An earlier test may have left latency events in a shared server, which add metrics.
        server.call("CONFIG", "SET", "latency-monitor-threshold", 0)
        server.call("LATENCY", "RESET")
        with run_exporter(server.port) as exporter:
            found.append({name for name, _ in scrape(exporter)})
    ours, theirs = found
    assert theirs - {"redis_errors_total"} <= ours


def test_exporter_of_a_sentinel(node: ServerProcess) -> None:
    port = free_port()
    statements = (f"monitor shop 127.0.0.1 {node.port} 1",)
    with SentinelProcess(sentinel_command(), statements, "--metrics-port", str(port)) as sentinel:
        wait_until(
            lambda: find(scrape(port), "redis_sentinel_master_status", master_name="shop") == 1,
            "a master that is well",
        )
        with run_exporter(sentinel.port) as exporter:
            theirs = scrape(exporter)
            ours = scrape(port)
        assert find(theirs, "redis_up") == 1
        assert find(theirs, "redis_exporter_last_scrape_error") == 0
        names = {name for name, _ in theirs if name.startswith("redis_sentinel_")}
        assert "redis_sentinel_master_ckquorum_status" in names
        for name in names:
            assert find(theirs, name) == find(ours, name)
        assert {name for name, _ in theirs if not foreign(name)} <= {name for name, _ in ours}


def compare_with_exporter(server: ServerProcess, port: int) -> dict[Series, float]:
    """Check that the node has all series of the exporter; return those of the exporter."""
    with run_exporter(
        server.port, "-check-single-keys", "db1=list", "-export-client-list"
    ) as exporter:
        theirs = scrape(exporter)
        ours = scrape(port)
    assert find(theirs, "redis_up") == 1
    assert find(theirs, "redis_exporter_last_scrape_error") == 0
    assert find(theirs, "redis_db_keys", db="db0") == find(ours, "redis_db_keys", db="db0")
    assert find(theirs, "redis_memory_used_bytes") > 0
    assert find(theirs, "redis_master_repl_offset") >= 0
    for name in DASHBOARD:
        assert name in {title for title, _ in theirs} & {title for title, _ in ours}, name
    known = {(name, frozenset(dict(labels))) for name, labels in ours}
    for name, labels in theirs:
        if foreign(name):
            continue
        assert base(name) in METRICS, name
        if name == "redis_instance_info":
            assert set(dict(labels)) <= set(METRICS["instance_info"].labels)
        else:
            assert (name, frozenset(dict(labels))) in known, (name, labels)
    return theirs
