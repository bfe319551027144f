"""INFO and MEMORY STATS have all fields of a real server, in the same order.

The oracle is Redis 7.0; `REDIS_SERVER` may name a newer one.
"""

from __future__ import annotations

import re
from typing import Final

from sentrio.testing import ServerProcess, wait_until
from tests.conftest import StartServer
from tests.support.clients.wire import Client, Map, Reply
from tests.support.deployments.replicas import wait_for_link

# Only in Sentrio.
OWN: Final = {
    *(
        "sentrio_version",
        "sentrio_protocol",
        "sentrio_core",
        "sentrio_extensions",
        "python_version",
    ),
    *("lazyfree.pending-bytes", "used_memory_uncompressed", "string_compression"),
    *("repl_group_id", "sync_setup"),
    *("slave_failed_commands", "min_slaves_missing_slaves", "host_id"),
    *("slow_read_children", "slow_read_waiting", "slow_read_memory", "total_slow_reads"),
    *("slow_read_fork_failures", "slow_read_memory_failures", "total_snapshot_paused_time"),
    *("returned_pops", "abandoned_pops", "pop_journal_size"),
    *("aof_history_size", "aof_history_files"),
    *("aof_fsync_stalls", "scrub_in_progress", "scrub_passes", "scrub_compared_parts"),
    *("scrub_damaged_files", "scrub_divergences"),
    *("paused_reason", "paused_actions", "paused_timeout_milliseconds"),  # as in Valkey
}
# New in 7.2 or later, and in Sentrio.
SINCE_7_0: Final = {
    *("listener0", "total_blocking_keys", "total_blocking_keys_on_nokey"),
    *("client_query_buffer_limit_disconnections", "client_output_buffer_limit_disconnections"),
    *("eventloop_cycles", "eventloop_duration_sum", "eventloop_duration_cmd_sum"),
    *("instantaneous_eventloop_cycles_per_sec", "instantaneous_eventloop_duration_usec"),
    *("acl_access_denied_auth", "acl_access_denied_cmd"),
    *("acl_access_denied_key", "acl_access_denied_channel"),
    *("total_net_cluster_slot_import_bytes", "total_net_cluster_slot_export_bytes"),
    *("slot_migration_fork_in_progress", "expired_subkeys"),
}
# Removed after 7.2.
UNTIL_7_2: Final = {"overhead.hashtable.slot-to-keys"}
# New after 7.2, and not in Sentrio.
LATER: Final = {
    *("pubsub_clients", "watching_clients", "total_watched_keys"),
    *("used_memory_peak_time", "allocator_muzzy", "mem_replica_full_sync_buffer"),
    *("mem_overhead_db_hashtable_rehashing", "evicted_scripts"),
    *("io_threaded_total_prefetch_batches", "io_threaded_total_prefetch_entries"),
    *("replica_full_sync_buffer_size", "replica_full_sync_buffer_peak"),
    *("master_current_sync_attempts", "master_total_sync_attempts"),
    *("master_link_up_since_seconds", "total_disconnect_time_sec"),
    *("replica.fullsync.buffer", "script.VMs", "overhead.db.hashtable.lut"),
    *("overhead.db.hashtable.rehashing", "db.dict.rehashing.count", "allocator.muzzy"),
}
# Fields for each command, error or database that has been used, and for each module.
USED: Final = re.compile(r"(cmdstat|errorstat|latency_percentiles_usec)_|db\d+:|module:")
# These may consist of digits only, by chance.
HEXADECIMAL: Final = {"redis_git_sha1", "redis_build_id", "run_id", "master_replid"}
# The formats of values, which tools parse.
SHAPES: Final = {
    "a size for people": re.compile(r"\d+(\.\d\d)?[BKMGTP]"),
    "a percentage": re.compile(r"\d+\.\d\d%"),
    "a fraction": re.compile(r"-?\d+\.\d\d"),
    "seconds of processor time": re.compile(r"\d+\.\d{6}"),
    "a number": re.compile(r"-?\d+"),
}


def read(client: Client) -> dict[str, dict[str, str]]:
    """Return the sections of INFO, without fields for single commands, databases and the like."""
    text = client("INFO", "everything")
    assert isinstance(text, bytes)
    sections: dict[str, dict[str, str]] = {}
    fields: dict[str, str] = {}
    for line in text.decode().split("\r\n"):
        if line.startswith("# "):
            fields = sections.setdefault(line[2:], {})
        elif line and not USED.match(line):
            name, value = line.split(":", 1)
            fields[name] = value
    return sections


def compare(ours: Client, theirs: Client) -> None:
    """Compare the sections, the fields and their order, and the formats of the values."""
    own, real = read(ours), read(theirs)
    # The real servers have no modules.
    own = {name: fields for name, fields in own.items() if not name.startswith("search_")}
    del own["Waits"], own["Health"]  # only in Sentrio
    late = {"Keysizes", "Threads"}  # sections of Redis 8
    if "Hotkeys" not in real:
        assert own.pop("Hotkeys") == {}  # of Redis 8.6
    assert list(own) == [name for name in real if name not in late]
    for name, fields in own.items():
        told = [field for field in real[name] if field not in LATER]
        assert SINCE_7_0 & {*told} <= {*fields}
        mine = [
            field
            for field in fields
            if field not in OWN
            and not field.startswith("cluster_transactions_")
            and (field in real[name] or field not in SINCE_7_0)
        ]
        assert mine == told, name
        for field in set(mine) - HEXADECIMAL:
            assert shape_of(fields[field]) == shape_of(real[name][field]), field


def shape_of(value: str) -> str:
    """Return the name of a value's format."""
    return next((name for name, shape in SHAPES.items() if shape.fullmatch(value)), "text")


def start_pair(
    start_node: StartServer, start_oracle: StartServer, *directives: str
) -> tuple[ServerProcess, ServerProcess]:
    """Start both servers with the same directives."""
    return start_node(*directives), start_oracle(*directives)


def test_master_and_replica(start_node: StartServer, start_oracle: StartServer) -> None:
    quick = ("--repl-diskless-sync-delay", "0")
    masters = start_pair(start_node, start_oracle, *quick)
    replicas = start_pair(start_node, start_oracle)
    with (
        Client(masters[0]) as ours,
        Client(masters[1]) as theirs,
        Client(replicas[0]) as our_replica,
        Client(replicas[1]) as their_replica,
    ):
        compare(ours, theirs)
        for master, replica in zip(masters, (our_replica, their_replica), strict=True):
            replica("REPLICAOF", "127.0.0.1", master.port)
            wait_for_link(replica)
        for client in (ours, theirs):
            await_field(client, "slave0", "state=online")
        compare(ours, theirs)
        compare(our_replica, their_replica)
        # Both servers count the link to a master as a client, but not replicas.
        for client, count in ((ours, "1"), (theirs, "1"), (our_replica, "2"), (their_replica, "2")):
            assert read(client)["Clients"]["connected_clients"] == count
        for server in masters:
            server.stop()
        for replica in (our_replica, their_replica):
            await_field(replica, "master_link_status", "down")
        compare(our_replica, their_replica)


def await_field(client: Client, field: str, text: str) -> None:
    """Wait until a field of the section on replication contains `text`."""
    wait_until(lambda: text in read(client)["Replication"].get(field, ""), field)


def test_append_only_file(start_node: StartServer, start_oracle: StartServer) -> None:
    ours, theirs = start_pair(
        start_node,
        start_oracle,
        "--appendonly",
        "yes",
        "--appendfsync",
        "everysec",
        "--min-replicas-to-write",
        "1",
    )
    with Client(ours) as our_client, Client(theirs) as their_client:
        compare(our_client, their_client)


def test_node_of_a_cluster(start_node: StartServer, start_oracle: StartServer) -> None:
    ours, theirs = start_pair(start_node, start_oracle, "--cluster-enabled", "yes")
    with Client(ours) as our_client, Client(theirs) as their_client:
        compare(our_client, their_client)


def test_memory_stats(node: ServerProcess, oracle: ServerProcess) -> None:
    names: list[list[str]] = []
    for server in (node, oracle):
        with Client(server, 3) as client:
            client("SET", "key", "value", "EX", 100)
            names.append(name_figures(client("MEMORY", "STATS")))
    ours, theirs = names
    told = [name for name in theirs if name not in LATER]
    gone = UNTIL_7_2 - {*theirs}
    assert [name for name in ours if name not in OWN and name not in gone] == told


def name_figures(reply: Reply) -> list[str]:
    """Return the keys of a map and of the maps inside it, in order."""
    assert isinstance(reply, Map)
    found: list[str] = []
    for name, value in reply.pairs:
        assert isinstance(name, bytes)
        found.append(name.decode())
        if isinstance(value, Map):
            found += name_figures(value)
    return found
