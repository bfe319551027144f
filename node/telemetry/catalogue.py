"""The fields of INFO and the metrics, each declared once.

``_gauge`` and ``_counter`` declare a field together with its metric, and ``InfoField`` one that is
not exported. Both say how a router merges the field (:mod:`.fields`).

Names, kinds and labels match redis_exporter (oliver006/redis_exporter), so its dashboards and
alerts work without running the exporter. Metrics of modules are not exported.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.telemetry.fields import (
    InfoField,
    MergeRule,
    Reporter,
    add,
    add_databases,
    add_limits,
    add_per_host,
    divide,
    humanize,
    join_distinct,
    list_distinct,
    omit,
    replace_with,
    take_first,
    take_max,
    take_min,
    take_oldest,
    take_slowest,
    take_worst,
)

PREFIX: Final = "redis_"
GAUGE: Final = "gauge"
COUNTER: Final = "counter"
SUMMARY: Final = "summary"
HISTOGRAM: Final = "histogram"
MASTERS: Final = Reporter.MASTERS
ROUTER: Final = Reporter.ROUTER
BOTH: Final = Reporter.BOTH


class Metric:
    """A metric: its name without the prefix ``redis_``, its kind, and its help text.

    ``field`` is the field of INFO or CLUSTER INFO that is the metric's value. It is None if the
    value is computed in another way; then the metric may have ``labels``.
    """

    __slots__ = ("name", "kind", "help", "field", "labels")

    def __init__(
        self,
        name: str,
        kind: str,
        help: str,
        field: InfoField | None = None,
        labels: tuple[str, ...] = (),
    ) -> None:
        self.name = name
        self.kind = kind
        self.help = help
        self.field = field
        self.labels = labels


Declarations = list[Metric | InfoField]


def _gauge(
    field: str, name: str, help: str, merge: MergeRule = add, reporter: Reporter = MASTERS
) -> Metric:
    return Metric(name or field, GAUGE, help, InfoField(field, merge, reporter))


def _counter(
    field: str,
    name: str,
    help: str,
    merge: MergeRule = add,
    reporter: Reporter = MASTERS,
    kind: str = COUNTER,
) -> Metric:
    """Declare a count since the start. redis_exporter gives a few of them the ``kind`` GAUGE."""
    return Metric(name or field, kind, help, InfoField(field, merge, reporter, is_cumulative=True))


def _node_gauge(field: str, name: str, help: str) -> Metric:
    """Declare a gauge about a node's place in the cluster, which a router does not show."""
    return _gauge(field, name, help, omit)


def _labelled(name: str, kind: str, labels: str, help: str) -> Metric:
    return Metric(name, kind, help, labels=tuple(labels.split()))


PROCESS: Final[Declarations] = [
    Metric("up", GAUGE, "Always 1 while the server answers."),
    _labelled(
        "instance_info",
        GAUGE,
        "role redis_version sentrio_version redis_build_id redis_mode os maxmemory_policy tcp_port "
        "run_id process_id",
        "Always 1. The labels describe the process.",
    ),
    _gauge("uptime_in_seconds", "", "Seconds since the server started.", take_first, ROUTER),
    Metric("start_time_seconds", GAUGE, "Start time of the process in Unix seconds."),
    _gauge("process_id", "", "Process ID.", take_first, ROUTER),
    _gauge("io_threads_active", "", "Active I/O threads.", take_first, ROUTER),
    _counter(
        "used_cpu_sys", "cpu_sys_seconds_total", "System CPU time of the process, in seconds."
    ),
    _counter(
        "used_cpu_user", "cpu_user_seconds_total", "User CPU time of the process, in seconds."
    ),
    _counter(
        "used_cpu_sys_children",
        "cpu_sys_children_seconds_total",
        "System CPU time of exited child processes, in seconds.",
    ),
    _counter(
        "used_cpu_user_children",
        "cpu_user_children_seconds_total",
        "User CPU time of exited child processes, in seconds.",
    ),
    _counter(
        "used_cpu_sys_main_thread",
        "cpu_sys_main_thread_seconds_total",
        "System CPU time of the main thread, in seconds.",
    ),
    _counter(
        "used_cpu_user_main_thread",
        "cpu_user_main_thread_seconds_total",
        "User CPU time of the main thread, in seconds.",
    ),
    InfoField("redis_version", take_oldest, BOTH),
    InfoField("sentrio_version", take_oldest),
    InfoField("redis_git_sha1", join_distinct),
    InfoField("redis_build_id", join_distinct),
    InfoField("sentrio_protocol", join_distinct),
    InfoField("sentrio_refused_peers", omit),
    InfoField("sentrio_core", join_distinct),
    InfoField("sentrio_extensions", join_distinct),
    InfoField("redis_git_dirty", take_max),
    InfoField("module", list_distinct),
    InfoField("module_releases", list_distinct),
    InfoField("host_id", omit),
    InfoField("stats_id", omit),
]

CLIENTS: Final[Declarations] = [
    _gauge("connected_clients", "", "Connected clients, excluding replicas.", add, ROUTER),
    _gauge(
        "maxclients",
        "config_maxclients",
        "Limit for connected clients (`maxclients`).",
        take_first,
        ROUTER,
    ),
    _gauge("blocked_clients", "", "Clients blocked by a command or by a pause.", add, ROUTER),
    _gauge("tracking_clients", "", "Clients that track keys for their caches.", add, ROUTER),
    _gauge("clients_in_timeout_table", "", "Clients blocked with a timeout.", add, ROUTER),
    _gauge("total_blocking_keys", "", "Keys that blocked clients wait for."),
    _gauge(
        "total_blocking_keys_on_nokey",
        "",
        "Keys whose deletion unblocks clients that wait for them.",
    ),
    _gauge(
        "client_recent_max_input_buffer",
        "client_recent_max_input_buffer_bytes",
        "Largest recent input buffer of a client.",
        take_max,
        ROUTER,
    ),
    _gauge(
        "client_recent_max_output_buffer",
        "client_recent_max_output_buffer_bytes",
        "Largest recent output buffer of a client.",
        take_max,
        ROUTER,
    ),
    _counter(
        "total_connections_received",
        "connections_received_total",
        "Connections accepted.",
        add,
        ROUTER,
    ),
    _counter(
        "rejected_connections",
        "rejected_connections_total",
        "Rejected connections: `maxclients` reached, or protected mode.",
        add,
        ROUTER,
    ),
    InfoField("paused_reason", take_first, ROUTER),
    InfoField("paused_actions", take_first, ROUTER),
    InfoField("paused_timeout_milliseconds", take_first, ROUTER),
    _gauge("cluster_connections", "", "Connections of the cluster bus.", add, ROUTER),
    InfoField("evicted_clients", add, ROUTER, is_cumulative=True),
    InfoField("client_query_buffer_limit_disconnections", add, ROUTER, is_cumulative=True),
    InfoField("client_output_buffer_limit_disconnections", add, ROUTER, is_cumulative=True),
]

MEMORY: Final[Declarations] = [
    _gauge("used_memory", "memory_used_bytes", "Memory used by data and buffers."),
    _gauge("used_memory_rss", "memory_used_rss_bytes", "Resident memory of the process."),
    _gauge("used_memory_peak", "memory_used_peak_bytes", "Peak of `memory_used_bytes`."),
    _gauge(
        "used_memory_overhead", "memory_used_overhead_bytes", "Memory used for buffers and tables."
    ),
    _gauge("used_memory_startup", "memory_used_startup_bytes", "Memory used by an empty server."),
    _gauge("used_memory_dataset", "memory_used_dataset_bytes", "Memory used by the dataset."),
    _gauge(
        "used_memory_uncompressed",
        "memory_used_uncompressed_bytes",
        "What `memory_used_bytes` would be if no string were compressed.",
    ),
    *(
        _gauge("maxmemory", name, "Memory limit (`maxmemory`), 0 for none.", add_limits)
        for name in ("memory_max_bytes", "config_maxmemory")
    ),
    _gauge(
        "mem_fragmentation_ratio",
        "",
        "Ratio of resident to used memory.",
        divide("used_memory_rss", "used_memory"),
    ),
    _gauge("mem_fragmentation_bytes", "", "Resident memory minus used memory."),
    _gauge(
        "allocator_allocated", "allocator_allocated_bytes", "Size of the allocator's blocks in use."
    ),
    _gauge("allocator_active", "allocator_active_bytes", "Size of the allocator's slabs."),
    _gauge(
        "allocator_resident",
        "allocator_resident_bytes",
        "Size of the allocator's slabs and resident free pages.",
    ),
    _gauge(
        "allocator_frag_ratio",
        "",
        "Ratio of the allocator's slabs to its blocks in use.",
        divide("allocator_active", "allocator_allocated"),
    ),
    _gauge("allocator_frag_bytes", "", "Size of the free blocks in the allocator's slabs."),
    _gauge(
        "allocator_rss_ratio",
        "",
        "Ratio of the allocator's resident pages to its slabs.",
        divide("allocator_resident", "allocator_active"),
    ),
    _gauge("allocator_rss_bytes", "", "Size of the allocator's resident free pages."),
    _gauge("used_memory_lua", "memory_used_lua_bytes", "Lua's memory for scripts."),
    _gauge("used_memory_vm_eval", "memory_used_vm_eval_bytes", "Lua's memory for scripts."),
    _gauge(
        "used_memory_scripts_eval",
        "memory_used_scripts_eval_bytes",
        "Texts of cached scripts.",
    ),
    _gauge("number_of_cached_scripts", "", "Cached scripts.", take_max),
    _gauge("number_of_functions", "", "Functions of all libraries.", take_max),
    _gauge("number_of_libraries", "", "Function libraries.", take_max),
    _gauge(
        "used_memory_vm_functions",
        "memory_used_vm_functions_bytes",
        "Lua's memory for functions.",
    ),
    _gauge("used_memory_vm_total", "memory_used_vm_total", "Lua's memory."),
    _gauge(
        "used_memory_functions",
        "memory_used_functions_bytes",
        "Texts of libraries.",
    ),
    _gauge("used_memory_scripts", "memory_used_scripts_bytes", "Texts of scripts and libraries."),
    _gauge("mem_clients_slaves", "", "Memory of replicas' output buffers."),
    _gauge("mem_clients_normal", "", "Memory of clients' buffers."),
    _gauge("mem_cluster_links", "mem_cluster_links_bytes", "Memory of the cluster bus's buffers."),
    _gauge(
        "router_mem_clients",
        "router_mem_clients_bytes",
        "Memory of a router's clients.",
        add,
        ROUTER,
    ),
    _gauge("router_workers", "", "Processes of a router that serve clients.", take_first, ROUTER),
    _gauge("router_links", "", "Connections of a router to nodes.", add, ROUTER),
    _gauge(
        "router_mem_links",
        "router_mem_links_bytes",
        "Buffer memory of a router's node links.",
        add,
        ROUTER,
    ),
    _gauge(
        "mem_not_counted_for_evict",
        "mem_not_counted_for_eviction_bytes",
        "Memory that does not count towards `maxmemory`.",
    ),
    _gauge(
        "mem_total_replication_buffers",
        "mem_total_replication_buffers_bytes",
        "Memory of the replication backlog and replicas' buffers.",
    ),
    _gauge("lazyfree_pending_objects", "", "Values waiting to be freed in the background."),
    _gauge("lazyfreed_objects", "", "Values freed in the background."),
    _gauge(
        "active_defrag_running",
        "",
        "Effort of the running defragmentation in percent, or 0.",
        take_max,
    ),
    _gauge("active_defrag_hits", "defrag_hits", "Blocks that defragmentation has moved."),
    _gauge("active_defrag_misses", "defrag_misses", "Blocks that defragmentation left in place."),
    _gauge("active_defrag_key_hits", "defrag_key_hits", "Keys that defragmentation has moved."),
    _gauge(
        "active_defrag_key_misses", "defrag_key_misses", "Keys that defragmentation left in place."
    ),
    _gauge(
        "mem_replication_backlog",
        "mem_replication_backlog_bytes",
        "Memory of the replication backlog.",
    ),
    _gauge("mem_aof_buffer", "mem_aof_buffer_bytes", "Memory of the AOF buffer."),
    _gauge(
        "migrate_cached_sockets", "migrate_cached_sockets_total", "Connections cached by MIGRATE."
    ),
    _gauge(
        "mem_router_subscriptions",
        "mem_router_subscriptions_bytes",
        "A node's memory for the routers' subscriptions, which is part of `mem_clients_normal`.",
    ),
    InfoField("used_memory_human", humanize("used_memory")),
    InfoField("used_memory_rss_human", humanize("used_memory_rss")),
    InfoField("used_memory_peak_human", humanize("used_memory_peak")),
    InfoField("used_memory_lua_human", humanize("used_memory_lua")),
    InfoField("used_memory_vm_total_human", humanize("used_memory_vm_total")),
    InfoField("used_memory_scripts_human", humanize("used_memory_scripts")),
    InfoField("maxmemory_human", humanize("maxmemory", add_limits)),
    InfoField("total_system_memory", add_per_host),
    InfoField("total_system_memory_human", humanize("total_system_memory", add_per_host)),
    InfoField("used_memory_peak_perc", divide("used_memory", "used_memory_peak", 100, "%")),
    InfoField("used_memory_dataset_perc", divide("used_memory_dataset", "used_memory", 100, "%")),
    InfoField("rss_overhead_ratio", divide("used_memory_rss", "allocator_resident")),
    InfoField("rss_overhead_bytes"),
    InfoField("total_active_defrag_time"),
    InfoField("current_active_defrag_time", take_max),
    InfoField("maxmemory_policy", join_distinct),
    InfoField("mem_allocator", join_distinct),
    InfoField("string_compression", take_min),
]

PERSISTENCE: Final[Declarations] = [
    _gauge("loading", "loading_dump_file", "1 while the dataset is loaded from disk.", take_max),
    _gauge(
        "async_loading",
        "",
        "1 while a master's dataset is loaded and the old one is served.",
        take_max,
    ),
    _gauge("rdb_changes_since_last_save", "", "Changes since the last successful snapshot."),
    _gauge("rdb_bgsave_in_progress", "", "1 while a snapshot is being saved.", take_max),
    _gauge(
        "rdb_last_save_time",
        "rdb_last_save_timestamp_seconds",
        "Time of the last successful snapshot in Unix seconds.",
        take_min,
    ),
    _gauge("rdb_last_bgsave_status", "", "1 if the last snapshot succeeded.", take_worst),
    _gauge(
        "rdb_last_bgsave_time_sec",
        "rdb_last_bgsave_duration_sec",
        "Duration of the last snapshot, -1 for none.",
        take_max,
    ),
    _gauge(
        "rdb_current_bgsave_time_sec",
        "rdb_current_bgsave_duration_sec",
        "Duration of the current snapshot, -1 for none.",
        take_max,
    ),
    _counter("rdb_saves", "rdb_saves_total", "Snapshots saved since the start."),
    _gauge(
        "rdb_last_cow_size",
        "rdb_last_cow_size_bytes",
        "Peak memory that the last snapshot kept.",
    ),
    _gauge(
        "rdb_last_load_keys_expired",
        "rdb_last_load_expired_keys",
        "Expired keys deleted during the last load.",
    ),
    _gauge(
        "rdb_last_load_keys_loaded",
        "rdb_last_load_loaded_keys",
        "Keys loaded during the last load.",
    ),
    _gauge("aof_enabled", "", "1 if the AOF is enabled.", take_min),
    _gauge("aof_rewrite_in_progress", "", "1 while the AOF is being rewritten.", take_max),
    _gauge(
        "aof_rewrite_scheduled",
        "",
        "1 if an AOF rewrite waits for a snapshot or mass insertion to end.",
        take_max,
    ),
    _gauge(
        "aof_last_rewrite_time_sec",
        "aof_last_rewrite_duration_sec",
        "Duration of the last AOF rewrite, -1 for none.",
        take_max,
    ),
    _gauge(
        "aof_current_rewrite_time_sec",
        "aof_current_rewrite_duration_sec",
        "Duration of the current AOF rewrite, -1 for none.",
        take_max,
    ),
    _gauge("aof_last_bgrewrite_status", "", "1 if the last AOF rewrite succeeded.", take_worst),
    _gauge("aof_last_write_status", "", "1 if the last write to the AOF succeeded.", take_worst),
    _gauge(
        "aof_last_cow_size",
        "aof_last_cow_size_bytes",
        "Peak memory that the last AOF rewrite kept.",
    ),
    _gauge("aof_current_size", "aof_current_size_bytes", "Current size of the AOF."),
    _gauge("aof_base_size", "aof_base_size_bytes", "Size of the AOF after the last rewrite."),
    _gauge(
        "aof_history_size",
        "aof_history_size_bytes",
        "Size of the superseded AOF files that are kept for replicas, beyond the current size.",
    ),
    _gauge("aof_history_files", "", "Superseded AOF files that are kept for replicas."),
    _gauge("aof_pending_rewrite", "", "1 if an AOF rewrite is pending.", take_max),
    _gauge("aof_buffer_length", "", "Size of the AOF buffer."),
    _gauge("aof_pending_bio_fsync", "", "Pending fsync calls of the AOF."),
    _gauge("aof_delayed_fsync", "", "AOF writes delayed by a slow fsync."),
    _gauge("latest_fork_usec", "", "Duration of the last fork in microseconds.", take_max),
    Metric("latest_fork_seconds", GAUGE, "Duration of the last fork in seconds."),
    _gauge("module_fork_in_progress", "", "Always 0.", take_max),
    _gauge("module_fork_last_cow_size", "", "Always 0."),
    InfoField("current_cow_peak"),
    InfoField("current_cow_size"),
    InfoField("current_save_keys_processed"),
    InfoField("current_save_keys_total"),
    InfoField("total_forks"),
    InfoField("total_snapshot_paused_time"),
    InfoField("aof_rewrites"),
    InfoField("loading_total_bytes"),
    InfoField("loading_rdb_used_mem"),
    InfoField("loading_loaded_bytes"),
    InfoField("loading_start_time", take_min),
    InfoField("loading_eta_seconds", take_max),
    InfoField("current_cow_size_age", take_max),
    InfoField("aof_rewrites_consecutive_failures", take_max),
    InfoField("slot_migration_fork_in_progress", take_max),
    InfoField(
        "current_fork_perc", divide("current_save_keys_processed", "current_save_keys_total", 100)
    ),
    InfoField("loading_loaded_perc", divide("loading_loaded_bytes", "loading_total_bytes", 100)),
]

TRAFFIC: Final[Declarations] = [
    _counter(
        "total_commands_processed", "commands_processed_total", "Commands executed.", add, ROUTER
    ),
    _gauge(
        "instantaneous_ops_per_sec",
        "",
        "Commands executed per second, recent average.",
        add,
        ROUTER,
    ),
    _counter(
        "total_net_input_bytes",
        "net_input_bytes_total",
        "Bytes received from clients.",
        add,
        ROUTER,
    ),
    _counter(
        "total_net_output_bytes", "net_output_bytes_total", "Bytes sent to clients.", add, ROUTER
    ),
    _counter(
        "total_net_repl_input_bytes",
        "net_repl_input_bytes_total",
        "Bytes received from the master.",
    ),
    _counter(
        "total_net_repl_output_bytes", "net_repl_output_bytes_total", "Bytes sent to replicas."
    ),
    _counter("total_reads_processed", "", "Reads from sockets.", add, ROUTER),
    _counter("total_writes_processed", "", "Writes to sockets.", add, ROUTER),
    _counter("io_threaded_reads_processed", "", "Always 0."),
    _counter("io_threaded_writes_processed", "", "Always 0."),
    _counter("reply_buffer_shrinks", "reply_buffer_shrinks_total", "Always 0."),
    _counter("reply_buffer_expands", "reply_buffer_expands_total", "Always 0."),
    _counter("dump_payload_sanitizations", "", "Always 0."),
    _counter("eventloop_cycles", "eventloop_cycles_total", "Cycles of the event loop."),
    _counter(
        "eventloop_duration_sum",
        "eventloop_duration_sum_usec_total",
        "Time spent in the event loop, in microseconds.",
    ),
    _counter(
        "eventloop_duration_cmd_sum",
        "eventloop_duration_cmd_sum_usec_total",
        "Time spent executing commands, in microseconds.",
    ),
    _gauge(
        "instantaneous_eventloop_cycles_per_sec",
        "",
        "Event loop cycles per second, recent average.",
    ),
    _gauge(
        "instantaneous_eventloop_duration_usec",
        "",
        "Microseconds per event loop cycle, recent average.",
        take_max,
    ),
    _counter("total_error_replies", "", "Error replies.", add, ROUTER),
    _counter(
        "unexpected_error_replies", "", "Error replies caused by bugs in the server.", add, BOTH
    ),
    _labelled("errors_total", COUNTER, "err", "Error replies by error code."),
    _labelled("commands_total", COUNTER, "cmd", "Calls of the command."),
    _labelled(
        "commands_duration_seconds_total", COUNTER, "cmd", "Total duration of the command's calls."
    ),
    _labelled("commands_rejected_calls_total", COUNTER, "cmd", "Calls rejected before execution."),
    _labelled("commands_failed_calls_total", COUNTER, "cmd", "Calls that failed during execution."),
    _labelled(
        "latency_percentiles_usec",
        SUMMARY,
        "cmd",
        "Latency percentiles of the command in microseconds.",
    ),
    _labelled(
        "latency_spike_last",
        GAUGE,
        "event_name",
        "Time of the event's latest latency spike in Unix seconds.",
    ),
    _labelled(
        "latency_spike_duration_seconds",
        GAUGE,
        "event_name",
        "Duration of the event's latest latency spike.",
    ),
    Metric("slowlog_length", GAUGE, "Entries in the slow log."),
    Metric("slowlog_last_id", GAUGE, "ID of the slow log's newest entry."),
    Metric(
        "last_slow_execution_duration_seconds", GAUGE, "Duration of the slow log's newest entry."
    ),
    _counter("returned_pops", "", "Blocking pops of direct clients that were undone."),
    _counter(
        "abandoned_pops",
        "",
        "Blocking pops of direct clients that could not be undone.",
    ),
    InfoField("pop_journal_size", add),
    _counter("acl_access_denied_auth", "", "Failed authentication attempts.", kind=GAUGE),
    _counter(
        "acl_access_denied_cmd",
        "",
        "Requests denied because of their commands.",
        add,
        BOTH,
        kind=GAUGE,
    ),
    _counter(
        "acl_access_denied_key", "", "Requests denied because of their keys.", add, BOTH, kind=GAUGE
    ),
    _counter(
        "acl_access_denied_channel",
        "",
        "Requests denied because of their channels.",
        add,
        BOTH,
        kind=GAUGE,
    ),
    _gauge("tracking_total_keys", "", "Keys that clients may have in their caches.", add, ROUTER),
    _gauge(
        "tracking_total_items", "", "Tracked keys, counted once per tracking client.", add, ROUTER
    ),
    _gauge(
        "tracking_total_prefixes", "", "Prefixes of keys that clients follow (BCAST).", add, ROUTER
    ),
    _gauge("pubsub_channels", "", "Channels with subscribers.", take_max),
    _gauge("pubsub_patterns", "", "Patterns with subscribers.", take_max),
    _gauge("pubsubshard_channels", "", "Shard channels with subscribers.", take_max),
    InfoField("instantaneous_input_kbps", add, ROUTER),
    InfoField("instantaneous_output_kbps", add, ROUTER),
    InfoField("instantaneous_input_repl_kbps"),
    InfoField("instantaneous_output_repl_kbps"),
    InfoField("total_net_cluster_slot_import_bytes"),
    InfoField("total_net_cluster_slot_export_bytes"),
    InfoField("total_slow_reads"),
    InfoField("slow_read_children"),
    InfoField("slow_read_waiting"),
    InfoField("slow_read_memory"),
    InfoField("slow_read_fork_failures"),
    InfoField("slow_read_memory_failures"),
    InfoField("hotkeys-tracking-active", take_max),
    InfoField("hotkeys-cmd-cpu-time", take_max),
]

KEYSPACE: Final[Declarations] = [
    _labelled("db_keys", GAUGE, "db", "Keys in the database."),
    _labelled("db_keys_expiring", GAUGE, "db", "Keys with an expiry time."),
    _labelled("db_avg_ttl_seconds", GAUGE, "db", "Average TTL of keys with an expiry time."),
    _counter("expired_keys", "expired_keys_total", "Expired keys.", add, BOTH),
    _counter("expired_subkeys", "expired_fields_total", "Expired fields of hashes.", add, BOTH),
    _counter(
        "evicted_keys", "evicted_keys_total", "Keys evicted because of `maxmemory`.", add, BOTH
    ),
    _counter("keyspace_hits", "keyspace_hits_total", "Lookups of existing keys.", add, BOTH),
    _counter("keyspace_misses", "keyspace_misses_total", "Lookups of missing keys.", add, BOTH),
    _gauge(
        "expired_stale_perc",
        "expired_stale_percentage",
        "Estimated percentage of expired keys not deleted yet.",
        take_max,
    ),
    _gauge(
        "expired_time_cap_reached_count",
        "expired_time_cap_reached_total",
        "Active expiry cycles that reached their time limit.",
    ),
    _counter(
        "expire_cycle_cpu_milliseconds",
        "expire_cycle_cpu_time_ms_total",
        "Time spent on active expiry, in milliseconds.",
    ),
    _gauge(
        "current_eviction_exceeded_time",
        "current_eviction_exceeded_time_ms",
        "Milliseconds since memory usage exceeded `maxmemory`, 0 if it does not.",
        take_max,
    ),
    _counter(
        "total_eviction_exceeded_time",
        "eviction_exceeded_time_ms_total",
        "Total time that memory usage exceeded `maxmemory`.",
    ),
]

REPLICATION: Final[Declarations] = [
    _gauge("connected_slaves", "", "Connected replicas.", replace_with("0")),
    _labelled(
        "connected_slave_offset_bytes",
        GAUGE,
        "slave_ip slave_port slave_state",
        "Replication offset that the replica has acknowledged.",
    ),
    _labelled(
        "connected_slave_lag_seconds",
        GAUGE,
        "slave_ip slave_port slave_state",
        "Seconds since the replica's last acknowledgement.",
    ),
    _gauge("master_repl_offset", "", "The server's replication offset.", replace_with("0")),
    _node_gauge(
        "second_repl_offset",
        "",
        "Offset up to which the second replication ID is valid, -1 for none.",
    ),
    _gauge(
        "repl_backlog_active",
        "repl_backlog_is_active",
        "1 if there is a replication backlog.",
        replace_with("0"),
    ),
    _node_gauge(
        "repl_backlog_size", "replication_backlog_bytes", "Size of the replication backlog."
    ),
    _node_gauge(
        "repl_backlog_first_byte_offset", "", "Replication offset of the backlog's first byte."
    ),
    _node_gauge(
        "repl_log_first_byte_offset", "", "Oldest replication offset in the append-only file."
    ),
    _node_gauge(
        "repl_backlog_histlen",
        "repl_backlog_history_bytes",
        "Bytes of data in the replication backlog.",
    ),
    _node_gauge(
        "archive_age_seconds",
        "",
        "Age of the newest instant in the archive, or -1 if none is known. Absent until an "
        "archiver has reported to this node.",
    ),
    _node_gauge(
        "archiver_silent_seconds",
        "",
        "Seconds since the archiver's last report, or since the node's start if it has had none.",
    ),
    _gauge("sync_full", "replica_resyncs_full", "Full resyncs with replicas."),
    _gauge(
        "sync_partial_ok",
        "replica_partial_resync_accepted",
        "Partial resyncs with replicas.",
    ),
    _gauge(
        "sync_partial_err",
        "replica_partial_resync_denied",
        "Rejected requests for a partial resync.",
    ),
    _gauge(
        "slave_expires_tracked_keys",
        "",
        "Keys with an expiry time that clients wrote to this replica.",
    ),
    _node_gauge(
        "slave_priority",
        "",
        "Priority for promotion by sentinels: `replica-priority`, or 0 if the replica is unfit.",
    ),
    _node_gauge(
        "slave_failed_commands",
        "",
        "Commands of the master that have failed since the last full resync. The data then differ.",
    ),
    _labelled(
        "slave_info",
        GAUGE,
        "master_host master_port read_only",
        "Always 1 on a replica. The labels name its master.",
    ),
    _labelled(
        "master_link_up", GAUGE, "master_host master_port", "1 if the link to the master is up."
    ),
    _labelled(
        "master_last_io_seconds_ago",
        GAUGE,
        "master_host master_port",
        "Seconds since the last data from the master, -1 if disconnected.",
    ),
    _labelled(
        "master_sync_in_progress",
        GAUGE,
        "master_host master_port",
        "1 during a full resync with the master.",
    ),
    _labelled(
        "slave_repl_offset",
        GAUGE,
        "master_host master_port",
        "Replication offset that the replica has processed.",
    ),
    # A router presents one master without replicas, as its ROLE does.
    InfoField("role", replace_with("master")),
    InfoField("master_failover_state", replace_with("no-failover")),
    InfoField("master_replid", take_first, ROUTER),
]

SYNC_REPLICATION: Final[Declarations] = [
    _labelled("sync_state", GAUGE, "state", "Always 1. The label is `sync_state` of INFO."),
    _labelled(
        "sync_guarantee", GAUGE, "guarantee", "Always 1. The label is `sync_guarantee` of INFO."
    ),
    _node_gauge("sync_epoch", "", "Epoch of the shard's in-sync set."),
    _node_gauge("sync_master_epoch", "", "Epoch in which the shard's master was promoted."),
    _node_gauge("sync_member", "", "1 if the node is in the in-sync set."),
    _node_gauge("sync_replicas", "", "Replicas in the in-sync set."),
    _node_gauge("sync_async_replicas", "", "Connected replicas that cannot join the in-sync set."),
    _node_gauge("sync_sentinels", "", "Sentinels that store the in-sync set."),
    _node_gauge(
        "sync_sentinels_ok", "", "Sentinels that store the in-sync set and answer this node."
    ),
    _node_gauge("sync_waiting_replies", "", "Batches of replies that wait for their confirmation."),
    _counter(
        "sync_unconfirmed_replies",
        "sync_unconfirmed_replies_total",
        "Replies that were replaced by the error UNCONFIRMED.",
        omit,
    ),
]

SCRUB: Final[Declarations] = [
    _counter("scrub_passes", "scrub_passes_total", "Completed passes of the scrub."),
    _counter(
        "scrub_compared_parts",
        "scrub_compared_parts_total",
        "Parts of keys that were compared between a master and its replicas.",
    ),
    _counter("scrub_damaged_files", "scrub_damaged_files_total", "Files that were found damaged."),
    _counter(
        "scrub_divergences",
        "scrub_divergences_total",
        "Times that this replica's data were found to differ from its master's.",
    ),
    _gauge(
        "scrub_last_finding_seconds_ago",
        "",
        "Age of the scrub's last finding, if it has any.",
        take_min,
    ),
    _counter(
        "aof_fsync_stalls",
        "aof_fsync_stalls_total",
        "Times that writes had to wait, because earlier ones were not on disk after two seconds.",
    ),
    InfoField("scrub_in_progress", take_max),
    InfoField("scrub_last_finding", join_distinct),
]

PACKETS: Final = (
    *("ping", "pong", "meet", "fail", "publish", "publishshard", "auth-req", "auth-ack"),
    *("update", "mfstart", "module"),
)
CLUSTER: Final[Declarations] = [
    _gauge("cluster_enabled", "", "1 in cluster mode.", replace_with("0")),
    _gauge("cluster_state", "", "1 while the node considers the cluster up."),
    _gauge("cluster_slots_assigned", "", "Assigned slots."),
    _gauge("cluster_slots_ok", "", "Slots whose owner is neither in PFAIL nor in FAIL."),
    _gauge("cluster_slots_pfail", "", "Slots whose owner is in PFAIL."),
    _gauge("cluster_slots_fail", "", "Slots whose owner is in FAIL."),
    _gauge("cluster_known_nodes", "", "Known nodes."),
    _gauge("cluster_size", "", "Masters with slots."),
    _gauge("cluster_current_epoch", "", "Current epoch of the cluster."),
    _gauge("cluster_my_epoch", "", "Config epoch of the node's shard."),
    _counter(
        "total_cluster_links_auth_failures",
        "cluster_links_auth_failures_total",
        "Links of the cluster bus that failed to authenticate with `cluster-secret`.",
    ),
    _node_gauge(
        "cluster_transactions_open", "", "Transactions over several slots, not yet prepared."
    ),
    _node_gauge(
        "cluster_transactions_prepared", "", "Prepared transactions that await a decision."
    ),
    _node_gauge("cluster_transactions_outcomes", "", "Records of committed transactions."),
    _node_gauge(
        "cluster_transactions_decisions", "", "Decisions that other shards may still ask for."
    ),
    _node_gauge(
        "cluster_transactions_busy", "", "Scripts across shards past busy-reply-threshold."
    ),
    _node_gauge("cluster_transactions_writing", "", "Transactions with uncommitted changes."),
    _node_gauge("cluster_transactions_bytes", "", "Memory of transactions and their records."),
    # These three names have no `_total` suffix, to match redis_exporter.
    _node_gauge("cluster_transactions_committed", "", "Transactions committed since the start."),
    _node_gauge(
        "cluster_transactions_aborted", "", "Writing transactions aborted since the start."
    ),
    _node_gauge(
        "cluster_transactions_resolved", "", "Transactions that ended without their router."
    ),
    _gauge(
        "cluster_stats_messages_sent",
        "cluster_messages_sent_total",
        "Messages sent on the cluster bus.",
    ),
    _gauge(
        "cluster_stats_messages_received",
        "cluster_messages_received_total",
        "Messages received on the cluster bus.",
    ),
    *(
        _gauge(
            f"cluster_stats_messages_{kind}_{way}",
            f"cluster_stats_messages_{kind.replace('-', '_')}_{way}",
            f"Messages of the type `{kind}` {way}.",
        )
        for kind in PACKETS
        for way in ("sent", "received")
    ),
]

HEALTH: Final[Declarations] = [
    _labelled(
        "server_state",
        GAUGE,
        "state",
        "Always 1. The label is `ok`, or the server's fault as `sentrio status` names it.",
    ),
    _labelled(
        "verdict",
        GAUGE,
        "state",
        "Always 1. The label is the verdict of `sentrio status`. Only the console exports it.",
    ),
    _gauge("disk_free_bytes", "", "Free space on the disk of `dir`.", take_min),
    _gauge(
        "disk_needed_bytes", "", "Free space that the next rewrite or snapshot needs.", take_max
    ),
    InfoField("disk_measured_seconds_ago", take_max),
    InfoField("aof_current_fsync_time_sec", take_max),
    InfoField("write_refusal", join_distinct),
    InfoField("expects_router", omit),
]

TLS: Final[Declarations] = [
    _gauge(
        f"tls_{role}_cert_expires_in_seconds",
        "",
        f"Seconds until {what} expires.",
        take_min,
        ROUTER,
    )
    for role, what in (
        ("server", "the server's certificate"),
        ("client", "`tls-client-cert-file`, if there is one,"),
        ("ca", "the first certificate of a trusted authority"),
    )
]

SENTINEL: Final[Declarations] = [
    _gauge("sentinel_masters", "", "Monitored masters."),
    _gauge("sentinel_tilt", "", "1 in TILT mode."),
    _gauge("sentinel_saving_fails", "", "1 if the config file cannot be written, else absent."),
    _gauge("sentinel_running_scripts", "", "Running scripts."),
    _gauge("sentinel_scripts_queue_length", "", "Queued scripts."),
    _gauge(
        "sentinel_simulate_failure_flags", "", "Simulated failures (SENTINEL SIMULATE-FAILURE)."
    ),
    _labelled(
        "sentinel_master_status",
        GAUGE,
        "master_name master_address master_status",
        "1 if the master is up. `master_status` is its status.",
    ),
    _labelled(
        "sentinel_master_slaves",
        GAUGE,
        "master_name master_address",
        "Known replicas of the master.",
    ),
    _labelled(
        "sentinel_master_sentinels",
        GAUGE,
        "master_name master_address",
        "Sentinels that monitor the master.",
    ),
    _labelled(
        "sentinel_master_ok_slaves",
        GAUGE,
        "master_name master_address",
        "Replicas of the master that are up.",
    ),
    _labelled(
        "sentinel_master_ok_sentinels",
        GAUGE,
        "master_name master_address",
        "Sentinels of the master that are up.",
    ),
    _labelled(
        "sentinel_master_ckquorum_status",
        GAUGE,
        "master_name message",
        "1 if the quorum for a failover can be reached (SENTINEL CKQUORUM).",
    ),
]

ROUTING: Final[Declarations] = [
    InfoField("router_state", take_first, ROUTER),
    InfoField("pending_rotations", take_first, ROUTER),
    InfoField("router_transactions", add, ROUTER),
    InfoField("router_awaited_keys", add, ROUTER),
    InfoField("router_recoveries", add, ROUTER),
    InfoField("router_slow_reads", add, ROUTER),
    InfoField("router_distributed_requests", add, ROUTER, is_cumulative=True),
    InfoField("router_transaction_batches", add, ROUTER, is_cumulative=True),
    InfoField("router_transaction_retries", add, ROUTER, is_cumulative=True),
    InfoField("router_script_mispredictions", add, ROUTER, is_cumulative=True),
    InfoField("router_returned_pops", add, ROUTER, is_cumulative=True),
    InfoField("router_abandoned_pops", add, ROUTER, is_cumulative=True),
    InfoField("router_colocated_slots", add, ROUTER, is_cumulative=True),
]

REQUEST_TIMES: Final[Declarations] = [
    _labelled(
        "router_request_duration_seconds",
        HISTOGRAM,
        "kind",
        "Time from the arrival of a `read` or a `write` at a router until its reply.",
    ),
    _labelled(
        "wait_duration_seconds",
        HISTOGRAM,
        "cause",
        "Waits of requests for the node's `disk`, for its `replicas`, or for `locks`.",
    ),
    Metric("fsync_duration_seconds", HISTOGRAM, "Duration of the append-only file's fsyncs."),
    _gauge(
        "recent_busy_percent",
        "",
        "Share of the last five seconds that the node spent serving requests.",
        take_max,
    ),
    _gauge(
        "router_recent_busy_percent",
        "",
        "Share of the last five seconds that the router's busiest worker spent serving requests.",
        take_max,
        ROUTER,
    ),
    # The main process of a router has the histograms of all its workers.
    InfoField("router_recent_latency_usec", take_first, ROUTER),
    *(
        InfoField(f"router_{period}{name}_usec", take_first, ROUTER)
        for period in ("", "recent_")
        for name in ("read_latency", "write_latency", "lock_wait", "slow_command")
    ),
]

SECTIONS: Final = [
    ("Process", PROCESS),
    ("Health", HEALTH),
    ("Clients", CLIENTS),
    ("Memory", MEMORY),
    ("Persistence", PERSISTENCE),
    ("Commands and traffic", TRAFFIC),
    ("Latency and waits", REQUEST_TIMES),
    ("Keys", KEYSPACE),
    ("Replication", REPLICATION),
    ("Synchronous replication", SYNC_REPLICATION),
    ("Damaged and stalled disks", SCRUB),
    ("Cluster", CLUSTER),
    ("TLS", TLS),
    ("Sentinel", SENTINEL),
    ("Router", ROUTING),
]
# These sections of INFO have one declaration for all fields that lack their own, because their
# names vary, or because they all describe a single process.
SECTION_FIELDS: Final = {
    field.name: field
    for field in (
        InfoField("Server", take_first, ROUTER),
        InfoField("Commandstats", take_first, ROUTER),
        InfoField("Errorstats", take_first, ROUTER),
        InfoField("Latencystats", take_first, ROUTER),
        InfoField("TLS", take_first, ROUTER),
        InfoField("Router", add, ROUTER),
        InfoField("Waits", take_slowest),
        InfoField("Keyspace", add_databases),
        InfoField("Replication", omit),
        InfoField("Cluster", omit),
    )
}
_DECLARATIONS: Final = [each for _, section in SECTIONS for each in section]
METRICS: Final = {each.name: each for each in _DECLARATIONS if isinstance(each, Metric)}
FIELDS: Final = {each.name: each for each in _DECLARATIONS if isinstance(each, InfoField)}
BY_FIELD: Final[dict[str, list[Metric]]] = {}
for _metric in METRICS.values():
    if _metric.field is not None:
        FIELDS[_metric.field.name] = _metric.field
        BY_FIELD.setdefault(_metric.field.name, []).append(_metric)
