"""INFO through a router: merges the masters' replies and the router's figures into one reply.

Numbers are summed over the masters, unless a table below has another rule. Text values come from
the first master. Percentages, ratios and human-readable sizes are recomputed from the merged
numbers.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.cluster.router.encoded import read_text, write_text
from sentrio.node.engine.component import find_component
from sentrio.node.protocol.numerals import human_size
from sentrio.node.services.diagnostics.info import Information

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine

# Parsed INFO replies: section name -> field name -> the value from each server that has the field.
Sections = dict[str, dict[str, list[str]]]
# The values of NODE_COUNTERS by `stats_id`, which changes when a node's counters start over.
NodeCounts = dict[str, list[int]]

ROUTER_SECTION: Final = "Router"
DEFAULT_REQUESTS: Final = frozenset((b"default", b"all", b"everything"))
# The sections that come from the router alone. They are appended after the merged sections.
ADDED_SECTIONS: Final = ("TLS", ROUTER_SECTION)
NUMBER: Final = re.compile(r"-?\d+(\.\d+)?")

# The sections whose values come from the router, since the client is connected to the router.
# Fields that match SOFTWARE are the exception, and come from the masters.
OWN_SECTIONS: Final = ("Server", "Clients")
SOFTWARE: Final = re.compile(r"(redis|sentrio)_(?!mode).*|total_blocking_.*")
OWN_FIELDS: Final = frozenset(
    (
        *("total_connections_received", "rejected_connections", "evicted_clients"),
        *("total_commands_processed", "instantaneous_ops_per_sec", "total_error_replies"),
        *("total_net_input_bytes", "total_net_output_bytes"),
        *("instantaneous_input_kbps", "instantaneous_output_kbps"),
        *("tracking_total_keys", "tracking_total_items", "tracking_total_prefixes"),
        *("total_reads_processed", "total_writes_processed"),
        *("client_query_buffer_limit_disconnections", "client_output_buffer_limit_disconnections"),
    )
)
# The sections about the commands that the router's clients have sent.
COMMAND_SECTIONS: Final = ("Commandstats", "Errorstats", "Latencystats")
# The counters that are summed over the router and all masters that it has seen, so they never fall.
NODE_COUNTERS: Final = (
    *("keyspace_hits", "keyspace_misses", "expired_keys", "expired_subkeys", "evicted_keys"),
    *("acl_access_denied_cmd", "acl_access_denied_key", "acl_access_denied_channel"),
)
# The sections of the masters that are left out, because they describe a single process or its place
# in the cluster.
DROPPED_SECTIONS: Final = ("Threads", "Cluster Info", "Scripting Engines", *ADDED_SECTIONS)
# The fields that are merged by taking the maximum: flags that are set if any master sets them,
# durations, and counts of things that every master has a copy of.
MAXIMUM: Final = re.compile(
    r"loading|async_loading|.*_in_progress|.*_scheduled|aof_pending_rewrite|active_defrag_running"
    r"|.*_time_sec|.*_consecutive_failures|current_cow_size_age|loading_eta_seconds|.*stale_perc"
    r"|latest_fork_usec|current_.*_time|instantaneous_eventloop_duration_usec|.*_max"
    r"|used_memory_peak_time|number_of_.*|hotkeys-.*|client_recent_max_.*"
    r"|pubsub(shard)?_(channels|patterns)"
)
MINIMUM: Final = frozenset(("rdb_last_save_time", "aof_enabled", "loading_start_time"))
# The fields that are recomputed after merging, each as (dividend, divisor, factor, suffix).
QUOTIENTS: Final = {
    "used_memory_peak_perc": ("used_memory", "used_memory_peak", 100, "%"),
    "used_memory_dataset_perc": ("used_memory_dataset", "used_memory", 100, "%"),
    "allocator_frag_ratio": ("allocator_active", "allocator_allocated", 1, ""),
    "allocator_rss_ratio": ("allocator_resident", "allocator_active", 1, ""),
    "rss_overhead_ratio": ("used_memory_rss", "allocator_resident", 1, ""),
    "mem_fragmentation_ratio": ("used_memory_rss", "used_memory", 1, ""),
    "current_fork_perc": ("current_save_keys_processed", "current_save_keys_total", 100, ""),
    "loading_loaded_perc": ("loading_loaded_bytes", "loading_total_bytes", 100, ""),
    "avg_pipeline_length": ("avg_pipeline_length_sum", "avg_pipeline_length_cnt", 1, ""),
}


class RouterInfo:
    """Makes the replies to INFO. In a worker, ``totals`` has the figures of the whole router."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.node_counts: NodeCounts = {}
        self.totals: Sections | None = None

    def merge(self, argv: list[bytes], hosts: Sequence[str], parts: list[bytes]) -> bytes:
        """Merge the replies ``parts`` of the masters on ``hosts`` into the reply to ``argv``."""
        sections = parse_sections([read_text(part) for part in parts])
        for title in DROPPED_SECTIONS:
            sections.pop(title, None)
        stats = sections.get("Stats", {})
        if len(ids := stats.pop("stats_id", [])) == len(parts):
            for at, stats_id in enumerate(ids):
                self.add_node_counts({stats_id: [int(stats[name][at]) for name in NODE_COUNTERS]})
        if "Memory" in sections:
            _count_hosts_once(sections["Memory"], hosts)
        own = self.totals or self.read_own({})
        for title, fields in sections.items():
            if fields and title not in COMMAND_SECTIONS:
                merged = _merge_section(title, fields, own)
                sections[title] = {name: [value] for name, value in merged.items()}
        requests = {word.lower() for word in argv[1:]} or DEFAULT_REQUESTS
        for title in ADDED_SECTIONS:
            if title in own and requests & {title.lower().encode(), *DEFAULT_REQUESTS}:
                sections[title] = {}
        return write_text(_format_with_own(sections, own), parts[0])

    def insert_own(self, wire: bytes) -> bytes:
        """Return an encoded reply to INFO with the router's current figures."""
        sections = parse_sections([read_text(wire)])
        return write_text(_format_with_own(sections, self.totals or self.read_own({})), wire)

    def add_node_counts(self, counts: NodeCounts) -> None:
        """Keep the highest value that has been seen of each counter."""
        for name, values in counts.items():
            self.node_counts[name] = list(map(max, values, self.node_counts.get(name, values)))

    def read_own(self, sums: Sections) -> Sections:
        """Return the router's figures: the sections in ``sums``, and else those of this process."""
        titles = (*OWN_SECTIONS, "Stats", *COMMAND_SECTIONS, *ADDED_SECTIONS)
        own = parse_sections([self.print(titles)]) | sums
        stats = own["Stats"]
        for at, name in enumerate(NODE_COUNTERS):
            at_nodes = sum(values[at] for values in self.node_counts.values())
            stats[name] = [str(int(stats[name][0]) + at_nodes)]
        return own

    def print(self, titles: Sequence[str]) -> bytes:
        """Return sections of this process's own INFO."""
        information = find_component(self._engine.components, Information)
        return information.print([title.lower() for title in titles])


def _format_with_own(sections: Sections, own: Sections) -> bytes:
    """Return the text of ``sections``, in which the router's fields have the values in ``own``."""
    texts = []
    for title, fields in sections.items():
        if title in COMMAND_SECTIONS:
            fields.clear()
        if title in (*COMMAND_SECTIONS, *ADDED_SECTIONS):
            fields.update(own[title])
        elif title == "Replication":
            fields["master_replid"] = own["Server"]["run_id"]
        for name in fields.keys() & own.get(title, {}).keys():
            is_own = title in OWN_SECTIONS and not SOFTWARE.fullmatch(name)
            if is_own or name in OWN_FIELDS or name in NODE_COUNTERS:
                fields[name] = own[title][name]
        lines = [f"{name}:{value}\r\n" for name, values in fields.items() for value in values]
        texts.append(f"# {title}\r\n{''.join(lines)}")
    return "\r\n".join(texts).encode("latin-1")


def parse_sections(texts: list[bytes]) -> Sections:
    """Parse the INFO texts of several servers."""
    sections: Sections = {}
    for text in texts:
        fields: dict[str, list[str]] = {}
        for line in text.decode("latin-1").split("\r\n"):
            if line.startswith("#"):
                fields = sections.setdefault(line[2:], {})
            elif line:
                name, _, value = line.partition(":")
                fields.setdefault(name, []).append(value)
    return sections


def _count_hosts_once(memory: dict[str, list[str]], hosts: Sequence[str]) -> None:
    """Keep one `total_system_memory` per host, so that the sum counts each host once.

    Hosts are identified by `host_id` if possible, since containers on one host have different
    addresses.
    """
    sizes = memory.get("total_system_memory", [])
    known = (memory.pop("host_id", []), hosts, sizes)
    names = next(each for each in known if len(each) == len(sizes))
    sizes[:] = dict(zip(names, sizes, strict=True)).values()


def _merge_section(title: str, fields: dict[str, list[str]], own: Sections) -> dict[str, str]:
    # Present the deployment as one master without replicas, as the router's ROLE does. Replication
    # IDs and offsets cannot be merged.
    if title == "Replication":
        return {
            "role": "master",
            "connected_slaves": "0",
            "master_failover_state": "no-failover",
            "master_replid": own["Server"]["run_id"][0],
            "master_repl_offset": "0",
            "repl_backlog_active": "0",
        }
    if title == "Cluster":
        return {"cluster_enabled": "0"}
    if title == "Modules":  # All lines have the same field name, so list each distinct value once.
        return {name: f"\r\n{name}:".join(dict.fromkeys(values)) for name, values in fields.items()}
    if title in OWN_SECTIONS:
        return _describe_router(fields, own[title])
    merged = {name: merge_field(name, values) for name, values in fields.items()}
    if title == "Keyspace":
        merged = dict(sorted(merged.items(), key=lambda field: (len(field[0]), field[0])))
    _derive(merged)
    return merged


def _describe_router(fields: dict[str, list[str]], own: dict[str, list[str]]) -> dict[str, str]:
    merged = {}
    for name, values in fields.items():
        if name == "redis_mode":
            merged[name] = "standalone"
        elif name == "redis_version":  # the router's own `redis-version` counts too
            merged[name] = min([*values, *own[name]], key=_parse_version)
        elif name.startswith("total_blocking_"):
            merged[name] = _add(values)
        elif SOFTWARE.fullmatch(name):
            # Report the oldest version, since clients may only use features that all masters have.
            merged[name] = min(values, key=_parse_version) if "version" in name else values[0]
        elif name in own:
            merged[name] = own[name][0]
    return merged


def _parse_version(text: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", text)]


def merge_field(name: str, values: list[str]) -> str:
    """Return one value for a field that several servers have."""
    if "=" in values[0]:
        return _merge_records(name, values)
    if not all(map(NUMBER.fullmatch, values)):
        return "err" if "err" in values else values[0]
    if MAXIMUM.fullmatch(name):
        return _find_maximum(values)
    if name in MINIMUM or (name == "maxmemory" and "0" in values):  # maxmemory 0 means no limit
        return min(values, key=float)
    return _add(values)


def _merge_records(name: str, values: list[str]) -> str:
    """Merge values such as `keys=1,expires=0`."""
    records = [dict(pair.partition("=")[::2] for pair in value.split(",")) for value in values]
    merged = {}
    for key in dict.fromkeys(key for record in records for key in record):
        found = [record[key] for record in records if key in record]
        if not all(map(NUMBER.fullmatch, found)):
            merged[key] = found[0]
        else:
            merged[key] = _find_maximum(found) if key.endswith("_max") else _add(found)
    if "avg_ttl" in merged:
        total = sum(int(record["avg_ttl"]) * int(record["expires"]) for record in records)
        merged["avg_ttl"] = str(total // max(1, int(merged["expires"])))
    return ",".join(f"{key}={value}" for key, value in merged.items())


def _derive(fields: dict[str, str]) -> None:
    for name in fields:
        source = name.removesuffix("_human")
        if source != name and source in fields:
            fields[name] = human_size(int(fields[source]))
        elif name in QUOTIENTS:
            dividend, divisor, factor, suffix = QUOTIENTS[name]
            quotient = float(fields.get(dividend, 0)) / max(1, float(fields.get(divisor, 0)))
            fields[name] = f"{factor * quotient:.2f}{suffix}"


def _add(values: list[str]) -> str:
    decimals = max(len(value.partition(".")[2]) for value in values)
    return f"{sum(map(float, values)):.{decimals}f}" if decimals else str(sum(map(int, values)))


def _find_maximum(values: list[str]) -> str:
    return max(values, key=float)
