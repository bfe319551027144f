"""INFO: formats the sections of all components as Redis does.

Many clients may send INFO at once, so its text is cached line by line. Only lines whose values have
changed are formatted again.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final, cast

from librt.strings import BytesWriter
from mypy_extensions import i64

from sentrio.node.system.escaping import escape_text

Fields = list[tuple[str, object]]

# The maximum age of cached fields, in nanoseconds.
INFO_CACHE_NS: Final = 10_000_000

# Redis's order of sections. Others follow these, in the order of installation.
SECTION_ORDER: Final = (
    *("server", "clients", "memory", "persistence", "stats", "replication", "cpu"),
    *("hotkeys", "modules"),
    *("commandstats", "errorstats", "latencystats", "cluster", "keyspace"),
)

# Redis's order of fields (genRedisInfoString), for sections to which several components contribute.
# A field that is missing here follows the one that was collected before it.
_FIELD_ORDER: Final = (
    # Server
    *("shutdown_in_milliseconds", "listener0"),
    # Clients
    *("connected_clients", "cluster_connections", "maxclients"),
    *("client_recent_max_input_buffer", "client_recent_max_output_buffer", "blocked_clients"),
    *("tracking_clients", "clients_in_timeout_table"),
    *("total_blocking_keys", "total_blocking_keys_on_nokey"),
    # Persistence
    *("loading", "async_loading"),
    *("current_cow_peak", "current_cow_size", "current_cow_size_age", "current_fork_perc"),
    *("current_save_keys_processed", "current_save_keys_total"),
    *("rdb_changes_since_last_save", "rdb_bgsave_in_progress", "rdb_last_save_time"),
    *("rdb_last_bgsave_status", "rdb_last_bgsave_time_sec", "rdb_current_bgsave_time_sec"),
    *("rdb_saves", "rdb_last_cow_size", "rdb_last_load_keys_expired", "rdb_last_load_keys_loaded"),
    *("aof_enabled", "aof_rewrite_in_progress", "aof_rewrite_scheduled"),
    *("aof_last_rewrite_time_sec", "aof_current_rewrite_time_sec", "aof_last_bgrewrite_status"),
    *("aof_rewrites", "aof_rewrites_consecutive_failures", "aof_last_write_status"),
    *("aof_last_cow_size", "module_fork_in_progress", "module_fork_last_cow_size"),
    "slot_migration_fork_in_progress",
    *("aof_current_size", "aof_base_size", "aof_pending_rewrite", "aof_buffer_length"),
    *("aof_pending_bio_fsync", "aof_delayed_fsync"),
    *("loading_start_time", "loading_total_bytes", "loading_rdb_used_mem"),
    *("loading_loaded_bytes", "loading_loaded_perc", "loading_eta_seconds"),
    # Stats
    *("total_connections_received", "total_commands_processed", "instantaneous_ops_per_sec"),
    *("total_net_input_bytes", "total_net_output_bytes"),
    *("total_net_repl_input_bytes", "total_net_repl_output_bytes"),
    *("total_net_cluster_slot_import_bytes", "total_net_cluster_slot_export_bytes"),
    *("instantaneous_input_kbps", "instantaneous_output_kbps"),
    *("instantaneous_input_repl_kbps", "instantaneous_output_repl_kbps"),
    *("rejected_connections", "sync_full", "sync_partial_ok", "sync_partial_err"),
    *("expired_subkeys", "expired_keys", "expired_stale_perc", "expired_time_cap_reached_count"),
    *("expire_cycle_cpu_milliseconds", "evicted_keys", "evicted_clients"),
    *("total_eviction_exceeded_time", "current_eviction_exceeded_time"),
    *("keyspace_hits", "keyspace_misses"),
    *("pubsub_channels", "pubsub_patterns", "pubsubshard_channels"),
    *("latest_fork_usec", "total_forks", "migrate_cached_sockets", "slave_expires_tracked_keys"),
    *("active_defrag_hits", "active_defrag_misses"),
    *("active_defrag_key_hits", "active_defrag_key_misses"),
    *("total_active_defrag_time", "current_active_defrag_time"),
    *("tracking_total_keys", "tracking_total_items", "tracking_total_prefixes"),
    *("unexpected_error_replies", "total_error_replies", "dump_payload_sanitizations"),
    *("total_reads_processed", "total_writes_processed"),
    *("io_threaded_reads_processed", "io_threaded_writes_processed"),
    *("client_query_buffer_limit_disconnections", "client_output_buffer_limit_disconnections"),
    *("reply_buffer_shrinks", "reply_buffer_expands"),
    *("eventloop_cycles", "eventloop_duration_sum", "eventloop_duration_cmd_sum"),
    *("instantaneous_eventloop_cycles_per_sec", "instantaneous_eventloop_duration_usec"),
    *("acl_access_denied_auth", "acl_access_denied_cmd"),
    *("acl_access_denied_key", "acl_access_denied_channel"),
)
_FIELD_RANKS: Final = {field: index for index, field in enumerate(_FIELD_ORDER, 1)}


class Section:
    """A component's contribution to a section of INFO. Sections of the same name are merged.

    - ``collect``: returns the current (field, value) pairs. Values are formatted with ``str``,
      floats with two decimals.
    - ``default``: whether INFO without arguments shows the section. Otherwise INFO shows it only by
      name, or with ``all`` or ``everything``.
    - ``watch``: returns a value that changes when the fields must be collected again. While the
      value stays equal, the fields may be up to ``INFO_CACHE_NS`` old. None: collect the fields for
      each INFO.
    - ``is_shown``: returns whether the section exists at the moment. None: always.
    - ``module``: the module that the section belongs to. Such a section is shown only for the
      module's name, the section's name, ``modules`` or ``everything``.
    """

    __slots__ = ("name", "collect", "default", "watch", "is_shown", "module")

    def __init__(
        self,
        name: str,
        collect: Callable[[], Fields],
        default: bool = True,
        watch: Callable[[], object] | None = None,
        is_shown: Callable[[], bool] | None = None,
        module: str = "",
    ) -> None:
        self.name = name
        self.collect = collect
        self.default = default
        self.watch = watch
        self.is_shown = is_shown
        self.module = module.lower()


class LineGroup:
    """Consecutive lines of a merged section that come from the same :class:`Section`.

    Lines are cached together with the (field, value) pairs that they were made from, because most
    values stay the same between two INFOs.

    section   the index of that section in the merged section
    text      all lines
    """

    __slots__ = ("section", "text", "_indexes", "_pairs", "_fields", "_values", "_lines")

    def __init__(self, section: int) -> None:
        self.section = section
        self.text = b""
        # Parallel lists with one item per line: the index among the collected pairs, the (field,
        # value) pair, the field, the value, and the formatted line.
        self._indexes: list[int] = []
        self._pairs: list[object] = []
        self._fields: list[str] = []
        self._values: list[object] = []
        self._lines: list[bytes] = []

    def add(self, index: int, pair: object) -> None:
        """Append a line for a (field, value) pair, which is at ``index`` in its section's list."""
        field, value = cast("tuple[str, object]", pair)
        self._indexes.append(index)
        self._pairs.append(pair)
        self._fields.append(field)
        self._values.append(value)
        self._lines.append(_make_line(field, value))
        self.text += self._lines[-1]

    def update(self, pairs: list[object]) -> bool:
        """Reformat the lines whose values have changed. Return False if a field name differs."""
        changed = False
        count: i64 = len(self._indexes)
        at: i64 = 0
        while at < count:
            pair = pairs[self._indexes[at]]
            if pair is not self._pairs[at]:
                field, value = cast("tuple[str, object]", pair)
                if field != self._fields[at]:
                    return False
                self._pairs[at] = pair
                known = self._values[at]
                if value is not known and (type(value) is not type(known) or value != known):
                    self._values[at] = value
                    self._lines[at] = _make_line(field, value)
                    changed = True
            at += 1
        if changed:
            self.text = b"".join(self._lines)
        return True


class MergedSection:
    """All sections of the same name, printed as one."""

    __slots__ = (
        *("name", "default", "is_shown", "module", "_sections", "_title"),
        *("_period", "_watched", "_collected", "_fresh", "_groups"),
    )

    def __init__(self, sections: list[Section]) -> None:
        self.name = sections[0].name
        self.default = sections[0].default
        self.is_shown = sections[0].is_shown
        self.module = sections[0].module
        self._sections = sections
        self._title = f"# {self.name}\r\n".encode()
        self._period = -1  # the time of the last INFO, in units of INFO_CACHE_NS
        # For each section: the last value of its ``watch``, the collected pairs, and whether they
        # were collected for the current INFO.
        self._watched: list[object] = [None] * len(sections)
        self._collected: list[list[object]] = [[] for _ in sections]
        self._fresh = [False] * len(sections)
        self._groups: list[LineGroup] = []

    def print(self, out: BytesWriter, period: int) -> None:
        """Write the title and a line for each field. See ``InfoFormatter.print`` for ``period``."""
        if not self._collect(period) or not self._update():
            self._rebuild()
        out.write(self._title)
        for group in self._groups:
            out.write(group.text)

    def _collect(self, period: int) -> bool:
        """Collect the fields that may have changed. Return False if their number has changed."""
        is_stale = period != self._period
        self._period = period
        is_same_size = True
        for at, section in enumerate(self._sections):
            watch = section.watch
            if watch is not None:
                watched = watch()
                known = self._watched[at]
                if not is_stale and (watched is known or watched == known):
                    self._fresh[at] = False
                    continue
                self._watched[at] = watched
            pairs = cast("list[object]", section.collect())
            is_same_size = is_same_size and len(pairs) == len(self._collected[at])
            self._collected[at] = pairs
            self._fresh[at] = True
        return is_same_size

    def _update(self) -> bool:
        for group in self._groups:
            if self._fresh[group.section] and not group.update(self._collected[group.section]):
                return False
        return True

    def _rebuild(self) -> None:
        """Sort all fields, and format their lines."""
        lines: list[tuple[int, int, int]] = []
        index = 0
        for section, pairs in enumerate(self._collected):
            for at, pair in enumerate(pairs):
                index = _FIELD_RANKS.get(cast("tuple[str, object]", pair)[0], index)
                lines.append((index, section, at))
        self._groups = []
        for _, section, at in sorted(lines, key=_line_rank):
            if not self._groups or self._groups[-1].section != section:
                self._groups.append(LineGroup(section))
            self._groups[-1].add(at, self._collected[section][at])


def _line_rank(line: tuple[int, int, int]) -> int:
    return line[0]


def _make_line(field: str, value: object) -> bytes:
    text = f"{value:.2f}" if isinstance(value, float) else str(value)
    line = f"{field}:{text}"
    if not line.isprintable():  # saves a call of interpreted code for nearly every line
        line = escape_text(line)
    return f"{line}\r\n".encode()


class InfoFormatter:
    """Formats the reply of INFO from the sections of all components."""

    __slots__ = ("_sections_by_name",)

    def __init__(self, sections: Iterable[Section]) -> None:
        by_name: dict[str, list[Section]] = {}
        for section in sections:
            by_name.setdefault(section.name.lower(), []).append(section)
        names = sorted(by_name, key=_section_rank)
        self._sections_by_name = {name: MergedSection(by_name[name]) for name in names}

    def print(self, wanted: Sequence[str], period: int) -> bytes:
        """Return the text of the ``wanted`` sections, given in lower case, or of the default ones.

        ``period`` is the current monotonic time in units of ``INFO_CACHE_NS``.
        """
        everything = "all" in wanted or "everything" in wanted
        with_default = not wanted or "default" in wanted
        out = BytesWriter()
        for name, merged in self._sections_by_name.items():
            if merged.is_shown is not None and not merged.is_shown():
                continue
            is_included = everything or (with_default and merged.default)
            if merged.module:
                is_included = (
                    "everything" in wanted or "modules" in wanted or merged.module in wanted
                )
            if is_included or name in wanted:
                if len(out):
                    out.write(b"\r\n")
                merged.print(out, period)
        return out.getvalue()


def _section_rank(name: str) -> int:
    return SECTION_ORDER.index(name) if name in SECTION_ORDER else len(SECTION_ORDER)
