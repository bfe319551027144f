"""Merges the masters' replies to INFO."""

from __future__ import annotations

from typing import Final

from sentrio.cluster.router.encoded import (
    read_text,
    write_text,
)

ROUTER_SECTION: Final = "Router"
# Fields that are sums over all masters. Others are those of the first.
SUMMED_FIELDS: Final = frozenset(
    (
        *(b"used_memory", b"used_memory_rss", b"used_memory_peak", b"used_memory_dataset"),
        *(b"total_system_memory", b"maxmemory", b"total_commands_processed"),
        *(b"instantaneous_ops_per_sec", b"total_net_input_bytes", b"total_net_output_bytes"),
        *(b"total_connections_received", b"connected_clients", b"blocked_clients"),
        *(b"expired_keys", b"evicted_keys", b"keyspace_hits", b"keyspace_misses"),
        *(b"rdb_changes_since_last_save", b"pubsub_channels", b"pubsub_patterns"),
        *(b"used_cpu_sys", b"used_cpu_user", b"connected_slaves"),
    )
)
# What tells a client that the server belongs to a cluster.
OVERRIDDEN_FIELDS: Final = {
    b"redis_mode": b"standalone",
    b"cluster_enabled": b"0",
    b"role": b"master",
}


def merge_info(parts: list[bytes]) -> bytes:
    """Merge the texts of INFO. A section has all fields that any master's section has."""
    sections: dict[bytes, dict[bytes, list[bytes]]] = {}
    for part in parts:
        fields: dict[bytes, list[bytes]] = {}
        for line in read_text(part).split(b"\r\n"):
            if line.startswith(b"#"):
                fields = sections.setdefault(line, {})
            elif line:
                name, _, value = line.partition(b":")
                fields.setdefault(name, []).append(value)
    sections.pop(b"# " + ROUTER_SECTION.encode(), None)  # of masters that are routers, too
    lines: list[bytes] = []
    for title, fields in sections.items():
        lines += [b"", title] if lines else [title]
        lines += [b"%b:%b" % (name, _merge_field(name, values)) for name, values in fields.items()]
    return write_text(b"\r\n".join([*lines, b""]), parts[0])


def _merge_field(name: bytes, values: list[bytes]) -> bytes:
    if name in OVERRIDDEN_FIELDS:
        return OVERRIDDEN_FIELDS[name]
    if name in SUMMED_FIELDS:
        if any(b"." in value for value in values):
            return b"%.6f" % sum(map(float, values))
        return b"%d" % sum(map(int, values))
    if name.startswith(b"db") and b"keys=" in values[0]:
        counts: dict[bytes, int] = {}
        for value in values:
            for field in value.split(b","):
                word, _, number = field.partition(b"=")
                counts[word] = counts.get(word, 0) + int(number)
        if b"avg_ttl" in counts:
            counts[b"avg_ttl"] //= len(values)
        return b",".join([b"%b=%d" % entry for entry in counts.items()])
    return values[0]
