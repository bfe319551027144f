"""Decides whether two servers hold the same value, however each has serialized it."""

from __future__ import annotations

import json
from typing import Final

from sentrio.cluster.operator.backup.bundled import BUNDLED_NAMES, BUNDLED_TYPES, parse_module_value
from sentrio.cluster.operator.backup.verification import TYPES
from sentrio.node.modules.json.document import to_text
from sentrio.node.modules.json.registration import DOCUMENT
from sentrio.node.modules.timeseries.chunks import find_offset
from sentrio.node.modules.timeseries.registration import SERIES
from sentrio.node.modules.timeseries.series import Series
from sentrio.node.rdb.format import RdbError
from sentrio.node.rdb.reader import RdbRecord
from sentrio.node.structures.collection import Value
from sentrio.node.structures.module_value import ModuleValue
from sentrio.node.types.hash.value import MAX_DEADLINE_MS, Hash
from sentrio.node.types.stream.value import Stream
from sentrio.node.types.string.hyperloglog import HEADER_BYTES, MAGIC
from sentrio.node.types.zset.value import SortedSet

CACHED_COUNT_OFFSET: Final = 8  # in the header of a HyperLogLog


def is_equal(original: RdbRecord | None, copy: RdbRecord | None, horizon_ms: int) -> bool:
    """Return whether two keys have the same contents and expiry time. None is a missing key.

    Keys and hash fields that expire by the Unix time ``horizon_ms`` count as missing, because each
    server removes them by its own clock.
    """
    original, copy = _drop_expired(original, horizon_ms), _drop_expired(copy, horizon_ms)
    if original is None or copy is None:
        return original is copy
    if original.deadline != copy.deadline:
        return False
    ours, theirs = original.value, copy.value
    if isinstance(ours, ModuleValue) and isinstance(theirs, ModuleValue):
        return ours.type_name == theirs.type_name and _is_equal_module_value(ours, theirs)
    return _summarize(ours, horizon_ms) == _summarize(theirs, horizon_ms)


def is_opaque(value: Value) -> bool:
    """Return whether a value has a module's type of which only the bytes can be compared."""
    return isinstance(value, ModuleValue) and value.type_name not in BUNDLED_NAMES


def read_samples(series: Series, start: int = 0) -> bytes:
    """Return the samples from the timestamp ``start`` on that the retention keeps, as a block."""
    start = max(start, series.horizon)
    block = b"".join(chunk.decode() for chunk in series.chunks if chunk.last >= start)
    return block[find_offset(block, start) :]


def _drop_expired(record: RdbRecord | None, horizon_ms: int) -> RdbRecord | None:
    if record is None or (record.deadline is not None and record.deadline <= horizon_ms):
        return None
    value = record.value
    if isinstance(value, Hash) and value.has_expiring_elements():
        return record if _list_fields(value, horizon_ms) else None
    return record


def _summarize(value: Value, horizon_ms: int) -> object:
    """Return a summary of a value that is equal on all servers that have the same contents."""
    if isinstance(value, Hash):
        return _list_fields(value, horizon_ms)
    if isinstance(value, SortedSet):
        # The digest distinguishes -0 from 0, but only some encodings preserve the sign.
        return dict(value.items())
    if isinstance(value, bytes | bytearray) and value.startswith(MAGIC):
        # PFCOUNT updates a HyperLogLog's cached count without a keyspace notification.
        return value[:CACHED_COUNT_OFFSET], value[HEADER_BYTES:]
    if not isinstance(value, Stream):
        return TYPES.value_digest(value)
    # Idle consumers, and the times and counts of deliveries, differ even on a replica of Redis.
    groups = {
        name: (group.last_id, [(entry.id, entry.owner) for entry in group.pending])
        for name, group in value.groups.items()
    }
    return TYPES.value_digest(value), value.last_id, groups


def _list_fields(value: Hash, horizon_ms: int) -> dict[bytes, tuple[bytes, int | None]]:
    """Return the text and the expiry time of each field that outlives ``horizon_ms``."""
    return {
        field: (text, deadline and min(deadline, MAX_DEADLINE_MS))
        for field, text in value.items()
        if (deadline := value.deadline(field)) is None or deadline > horizon_ms
    }


def _is_equal_module_value(original: ModuleValue, copy: ModuleValue) -> bool:
    if TYPES.value_digest(original) == TYPES.value_digest(copy):
        return True
    try:
        ours, theirs = parse_module_value(original), parse_module_value(copy)
    except RdbError:
        return False
    if original.type_name == DOCUMENT.name:
        return _format_document(ours) == _format_document(theirs)
    if original.type_name == SERIES.name:
        # The DUMP of RedisTimeSeries leaves rules out, so their absence says nothing.
        with_rules = bool(ours.content.rules)
        return _summarize_series(ours.content, with_rules) == _summarize_series(
            theirs.content, with_rules
        )
    return BUNDLED_TYPES.value_digest(ours) == BUNDLED_TYPES.value_digest(theirs)


def _format_document(value: ModuleValue) -> str:
    return json.dumps(json.loads(to_text(value.content)), sort_keys=True)


def _summarize_series(series: Series, with_rules: bool) -> object:
    settings = series.retention, series.policy, series.ignore_ms, series.ignore_difference
    return read_samples(series), series.labels, settings, with_rules and list_rules(series)


def list_rules(series: Series) -> set[tuple[bytes, int, int, int]]:
    """Return the destination, bucket duration, aggregator and alignment of each compaction rule."""
    return {(r.destination, r.duration, r.accumulator.kind, r.alignment) for r in series.rules}
