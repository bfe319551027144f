"""AOF rewrite for streams (``rewriteStreamObject`` in Redis's aof.c)."""

# Compiled by mypyc.
from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from heapq import merge
from itertools import groupby, islice, repeat
from typing import Final

from sentrio.node.keyspace.data_type import MAX_ELEMENTS_PER_REQUEST, batch_requests
from sentrio.node.types.stream.consumer_group import PendingEntry
from sentrio.node.types.stream.entry_id import format_id
from sentrio.node.types.stream.producers import Producers
from sentrio.node.types.stream.value import Stream

PLACEHOLDER: Final = [b"x", b"y"]
"""The field and value of a temporary entry, which a later command deletes."""


def rewrite(key: bytes, value: Stream) -> Iterator[list[bytes]]:
    """Yield the commands that recreate the entries, counters, producers and consumer groups.

    XCLAIM and XIDMPRECORD accept only existing entries. A deleted entry that is still pending, or
    whose idempotent ID is still tracked, is therefore added as a placeholder and deleted at the
    end.
    """
    deleted = _list_deleted(value)
    for identifier, words in merge(_iterate_entries(value), zip(deleted, repeat(PLACEHOLDER))):
        yield ([b"XADD", key, format_id(identifier), *words])
    if not value.length and not deleted:
        # XADD with MAXLEN 0 creates an empty stream.
        yield ([b"XADD", key, b"MAXLEN", b"0", b"0-1", *PLACEHOLDER])
    yield _rewrite_counters(key, value, max(value.entries_added, value.length + len(deleted)))
    if value.producers is not None:
        yield from _rewrite_producers(key, value, value.producers)
    yield from _rewrite_groups(key, value)
    if deleted:
        # Remove the placeholders before the first live entry with XTRIM, because XDEL would raise
        # the stream's maximum deleted ID. Only the remaining placeholders need XDEL.
        trimmed = bisect_left(deleted, value.first_id) if value.length else len(deleted)
        kept = value.length + len(deleted) - trimmed
        yield ([b"XTRIM", key, b"MAXLEN", b"%d" % kept])
        yield from batch_requests(b"XDEL", key, zip(map(format_id, deleted[trimmed:])))
        yield _rewrite_counters(key, value, value.entries_added)


def _iterate_entries(value: Stream) -> Iterator[tuple[int, list[bytes]]]:
    for block in value.blocks:
        for entry in block.entries():
            yield entry.id, entry.words


def _list_deleted(value: Stream) -> list[int]:
    """Return the sorted IDs of deleted entries that groups or producers still refer to."""
    found = {pel_entry.id for group in value.groups.values() for pel_entry in group.pending}
    if value.producers is not None:
        for iids in value.producers.iids.values():
            found.update(iids.values())
    return sorted([each for each in found if each <= value.last_id and each not in value])


def _rewrite_counters(key: bytes, value: Stream, added: int) -> list[bytes]:
    return [
        *(b"XSETID", key, format_id(value.last_id), b"ENTRIESADDED", b"%d" % added),
        *(b"MAXDELETEDID", format_id(value.max_deleted_id)),
    ]


def _rewrite_groups(key: bytes, value: Stream) -> Iterator[list[bytes]]:
    for name, group in value.groups.items():
        yield (
            [
                *(b"XGROUP", b"CREATE", key, name, format_id(group.last_id)),
                *(b"ENTRIESREAD", b"%d" % group.entries_read),
            ]
        )
        for owner in group.consumers:
            yield ([b"XGROUP", b"CREATECONSUMER", key, name, owner])
        for pel_entry in group.pending:
            if pel_entry.owner is None:
                continue
            yield (
                [
                    *(b"XCLAIM", key, name, pel_entry.owner, b"0", format_id(pel_entry.id)),
                    *(
                        b"TIME",
                        b"%d" % pel_entry.delivery_time,
                        b"RETRYCOUNT",
                        b"%d" % pel_entry.delivery_count,
                    ),
                    *(b"JUSTID", b"FORCE"),
                ]
            )
        # Recreate the entries without an owner in the order in which XNACK was applied to them,
        # because XREADGROUP CLAIM hands them out in that order.
        for count, pel_entries in groupby(group.list_nacked(), _get_count):
            free = iter(pel_entries)
            while batch := [
                format_id(pel_entry.id) for pel_entry in islice(free, MAX_ELEMENTS_PER_REQUEST)
            ]:
                yield (
                    [
                        *(b"XNACK", key, name, b"FAIL", b"IDS", b"%d" % len(batch), *batch),
                        *(b"RETRYCOUNT", b"%d" % count, b"FORCE"),
                    ]
                )


def _get_count(pel_entry: PendingEntry) -> int:
    return pel_entry.delivery_count


def _rewrite_producers(key: bytes, value: Stream, producers: Producers) -> Iterator[list[bytes]]:
    """Yield the commands that restore the IDMP limits and the tracked idempotent IDs."""
    yield (
        [
            *(b"XCFGSET", key, b"IDMP-DURATION", b"%d" % producers.duration),
            *(b"IDMP-MAXSIZE", b"%d" % producers.max_size),
        ]
    )
    for producer, iids in producers.iids.items():
        for iid, identifier in iids.items():
            if identifier <= value.last_id:  # XSETID may have lowered the last ID
                yield [b"XIDMPRECORD", key, producer, iid, format_id(identifier)]
