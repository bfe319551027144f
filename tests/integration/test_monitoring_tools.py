"""The fields of INFO that monitoring tools read. test_metrics.py tests redis_exporter."""

from __future__ import annotations

from typing import Final

import pytest

from sentrio.testing import ServerProcess, wait_until
from tests.conftest import StartServer
from tests.support.clients.wire import Client
from tests.support.deployments.replicas import wait_for_link

# By section, because RedisInsight looks for each field in its section.
REDIS_INSIGHT: Final = {
    "Server": {"redis_version", "uptime_in_seconds"},
    "Clients": {"connected_clients"},
    "Memory": {"used_memory", "number_of_cached_scripts"},
    "Stats": {
        *("instantaneous_ops_per_sec", "instantaneous_input_kbps", "instantaneous_output_kbps"),
        *("keyspace_hits", "keyspace_misses"),
    },
    "Replication": {"role"},
    "CPU": {"used_cpu_sys", "used_cpu_user"},
}
# The fields of Datadog's check redisdb, without those that only older versions, Azure, or servers
# that are loading or synchronizing have.
DATADOG: Final = {
    *("active_defrag_running", "active_defrag_hits", "active_defrag_misses"),
    *("active_defrag_key_hits", "active_defrag_key_misses"),
    *("aof_last_rewrite_time_sec", "aof_rewrite_in_progress", "aof_current_size"),
    *("aof_buffer_length", "connected_clients", "connected_slaves", "rejected_connections"),
    *("blocked_clients", "evicted_keys", "expired_keys", "latest_fork_usec"),
    *("pubsub_channels", "pubsub_patterns", "rdb_bgsave_in_progress"),
    *("rdb_changes_since_last_save", "rdb_last_bgsave_time_sec", "mem_fragmentation_ratio"),
    *("used_memory", "used_memory_lua", "used_memory_peak", "used_memory_rss"),
    *("used_memory_startup", "used_memory_overhead", "maxmemory"),
    *("master_last_io_seconds_ago", "master_sync_in_progress", "repl_backlog_histlen"),
    *("master_repl_offset", "slave_repl_offset", "master_link_status"),
    *("used_cpu_sys", "used_cpu_sys_children", "used_cpu_user", "used_cpu_user_children"),
    *("keyspace_hits", "keyspace_misses", "total_commands_processed"),
    *("instantaneous_ops_per_sec", "role", "redis_version"),
}
NETDATA: Final = {
    *("total_connections_received", "rejected_connections", "connected_clients"),
    *("blocked_clients", "tracking_clients", "clients_in_timeout_table"),
    *("total_commands_processed", "keyspace_hits", "keyspace_misses"),
    *("maxmemory", "used_memory", "used_memory_rss", "used_memory_peak", "used_memory_dataset"),
    *("used_memory_lua", "used_memory_scripts", "mem_fragmentation_ratio", "evicted_keys"),
    *("total_net_input_bytes", "total_net_output_bytes", "connected_slaves"),
    *("master_link_status", "master_last_io_seconds_ago", "rdb_changes_since_last_save"),
    *("rdb_current_bgsave_time_sec", "rdb_last_bgsave_status", "rdb_last_save_time"),
    *("aof_enabled", "aof_current_size", "aof_base_size", "expired_keys", "uptime_in_seconds"),
}
# Fields that the tools read as text; all others must be numbers.
WORDS: Final = {"redis_version", "role", "master_link_status", "rdb_last_bgsave_status"}


def read(client: Client) -> dict[str, dict[str, str]]:
    """Return the fields of INFO, by section."""
    text = client("INFO")
    assert isinstance(text, bytes)
    sections: dict[str, dict[str, str]] = {}
    for part in text.decode().split("# ")[1:]:
        title, *lines = part.split("\r\n")
        sections[title] = dict(line.split(":", 1) for line in lines if line)
    return sections


@pytest.fixture
def replica(node: ServerProcess, start_node: StartServer) -> ServerProcess:
    """A replica with an append-only file, which has all fields that the tools read."""
    server = start_node("--appendonly", "yes")
    with Client(server) as client:
        client("REPLICAOF", "127.0.0.1", node.port)
        wait_for_link(client)
        # The full resync starts a new append-only file.
        wait_until(lambda: "aof_base_size" in read(client)["Persistence"], "an append-only file")
    return server


@pytest.mark.long
def test_info_has_all_fields_that_monitoring_tools_read(replica: ServerProcess) -> None:
    with Client(replica) as client:
        sections = read(client)
    for title, wanted in REDIS_INSIGHT.items():
        assert wanted <= {*sections[title]}, title
    fields = {name: value for section in sections.values() for name, value in section.items()}
    for wanted in (DATADOG, NETDATA):
        assert wanted <= {*fields}
    for name in DATADOG | NETDATA:
        if name not in WORDS:
            float(fields[name])


def test_commandstats_and_keyspace_have_the_expected_format(node: ServerProcess) -> None:
    with Client(node) as client:
        client("SET", "key", "value", "EX", 100)
        text = client("INFO", "commandstats", "keyspace")
    assert isinstance(text, bytes)
    lines = dict(line.split(":", 1) for line in text.decode().splitlines() if ":" in line)
    names = [pair.split("=")[0] for pair in lines["cmdstat_set"].split(",")]
    assert names == ["calls", "usec", "usec_per_call", "rejected_calls", "failed_calls"]
    assert lines["db0"].startswith("keys=1,expires=1,avg_ttl=")
