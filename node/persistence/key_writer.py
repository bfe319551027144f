"""Writes keys as the commands that recreate them.

A key takes one or more requests of at most 64 elements each, followed by PEXPIREAT if the key
expires (``rewriteAppendOnlyFileRio`` in aof.c of Redis).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from itertools import groupby, islice
from typing import TYPE_CHECKING, Final

from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.key_table import Value
from sentrio.node.protocol.resp import encode_request
from sentrio.node.types.hash.value import Hash
from sentrio.node.types.list.value import List
from sentrio.node.types.set.value import Set
from sentrio.node.types.stream.consumer_group import Pending
from sentrio.node.types.stream.entry_id import format_id
from sentrio.node.types.stream.producers import Producers
from sentrio.node.types.stream.value import Stream
from sentrio.node.types.zset.value import SortedSet

if TYPE_CHECKING:
    from sentrio.node.native.key_table import Entry

ELEMENTS: Final = 64
"""Elements per command (AOF_REWRITE_ITEMS_PER_CMD)."""
SMALL: Final = 1024
"""The longest string, in bytes, that is set together with others."""
BUFFER: Final = 65536
"""Bytes that are buffered before each write."""
PLACEHOLDER: Final = [b"x", b"y"]
"""The field and value of a stream's entry that is deleted again."""


def encode_key(key: bytes, value: Value) -> Iterator[bytes]:
    """Yield the encoded requests that recreate the key, without its expiry."""
    if isinstance(value, (bytes, bytearray)):
        yield encode_request([b"SET", key, bytes(value)])
    elif type(value) is List:
        yield from _encode(b"RPUSH", key, ([item] for item in value))
    elif type(value) is Set:
        yield from _encode(b"SADD", key, ([member] for member in value.members()))
    elif type(value) is SortedSet:
        yield from _encode(
            b"ZADD", key, ([b"%.17g" % score, member] for member, score in value.items())
        )
    elif type(value) is Hash:
        yield from _encode(b"HMSET", key, ([field, text] for field, text in value.items()))
        for time, field in value.timed():
            yield encode_request([b"HPEXPIREAT", key, b"%d" % time, b"FIELDS", b"1", field])
    elif type(value) is Stream:
        yield from _encode_stream(key, value)
    else:
        raise AssertionError(type(value))


def _encode_stream(key: bytes, value: Stream) -> Iterator[bytes]:
    """Yield requests for the entries, the counters, the producers and the consumer groups.

    XCLAIM and XIDMPRECORD accept only entries that exist. So a deleted entry that is still pending,
    or whose idempotent ID is remembered, has a placeholder until the end.
    """
    deleted = _list_deleted(value)
    entries = ((entry.id, entry.words) for block in value.blocks for entry in block.entries())
    for identifier, words in merge(entries, ((each, PLACEHOLDER) for each in deleted)):
        yield encode_request([b"XADD", key, format_id(identifier), *words])
    if not value.length and not deleted:
        # This leaves an empty stream.
        yield encode_request([b"XADD", key, b"MAXLEN", b"0", b"0-1", *PLACEHOLDER])
    yield _encode_counters(key, value, max(value.added, value.length + len(deleted)))
    if value.producers is not None:
        yield from _encode_producers(key, value, value.producers)
    yield from _encode_groups(key, value)
    if deleted:
        # Unlike XDEL, trimming does not raise the greatest deleted ID.
        trimmed = bisect_left(deleted, value.first) if value.length else len(deleted)
        kept = value.length + len(deleted) - trimmed
        yield encode_request([b"XTRIM", key, b"MAXLEN", b"%d" % kept])
        yield from _encode(b"XDEL", key, ([format_id(each)] for each in deleted[trimmed:]))
        yield _encode_counters(key, value, value.added)


def _list_deleted(value: Stream) -> list[int]:
    """Return the sorted IDs of deleted entries that groups or producers still refer to."""
    found = {note.id for group in value.groups.values() for note in group.pending}
    if value.producers is not None:
        for marks in value.producers.marks.values():
            found.update(marks.values())
    return sorted([each for each in found if each <= value.last and each not in value])


def _encode_counters(key: bytes, value: Stream, added: int) -> bytes:
    return encode_request(
        [
            *(b"XSETID", key, format_id(value.last), b"ENTRIESADDED", b"%d" % added),
            *(b"MAXDELETEDID", format_id(value.deleted)),
        ]
    )


def _encode_groups(key: bytes, value: Stream) -> Iterator[bytes]:
    for name, group in value.groups.items():
        yield encode_request(
            [
                *(b"XGROUP", b"CREATE", key, name, format_id(group.last)),
                *(b"ENTRIESREAD", b"%d" % group.read),
            ]
        )
        for owner in group.consumers:
            yield encode_request([b"XGROUP", b"CREATECONSUMER", key, name, owner])
        for note in group.pending:
            if note.owner is None:
                continue
            yield encode_request(
                [
                    *(b"XCLAIM", key, name, note.owner, b"0", format_id(note.id)),
                    *(b"TIME", b"%d" % note.time, b"RETRYCOUNT", b"%d" % note.count),
                    *(b"JUSTID", b"FORCE"),
                ]
            )
        # They are claimed in the order in which they were given back.
        for count, notes in groupby(group.list_free(), _get_count):
            free = iter(notes)
            while batch := [format_id(note.id) for note in islice(free, ELEMENTS)]:
                yield encode_request(
                    [
                        *(b"XNACK", key, name, b"FAIL", b"IDS", b"%d" % len(batch), *batch),
                        *(b"RETRYCOUNT", b"%d" % count, b"FORCE"),
                    ]
                )


def _get_count(note: Pending) -> int:
    return note.count


def _encode_producers(key: bytes, value: Stream, producers: Producers) -> Iterator[bytes]:
    """Yield requests for what is remembered of the producers, and for the limits of that."""
    yield encode_request(
        [
            *(b"XCFGSET", key, b"IDMP-DURATION", b"%d" % producers.duration),
            *(b"IDMP-MAXSIZE", b"%d" % producers.most),
        ]
    )
    for producer, marks in producers.marks.items():
        for mark, identifier in marks.items():
            if identifier <= value.last:  # XSETID may have gone back
                request = [b"XIDMPRECORD", key, producer, mark, format_id(identifier)]
                yield encode_request(request)


def _encode(name: bytes, key: bytes, elements: Iterable[list[bytes]]) -> Iterator[bytes]:
    left = iter(elements)
    while batch := list(islice(left, ELEMENTS)):
        argv = [name, key]
        for words in batch:
            argv += words
        yield encode_request(argv)


class KeyWriter:
    """Writes keys as commands, in pieces of about BUFFER bytes."""

    __slots__ = ("_write", "_parts", "_held")

    def __init__(self, write: Callable[[bytes], object]) -> None:
        self._write = write
        self._parts: list[bytes] = []
        self._held = 0

    def request(self, wire: bytes) -> None:
        """Write an encoded request. Raises what ``write`` raises, like all methods."""
        self._parts.append(wire)
        self._held += len(wire)
        if self._held >= BUFFER:
            self.flush()

    def entry(self, key: bytes, value: Value, deadline: int | None) -> None:
        """Write the requests that recreate a key. The deadline is in Unix milliseconds."""
        if type(value) is bytes:
            self.request(
                b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n"
                % (len(key), key, len(value), value)
            )
        else:
            for wire in encode_key(key, value):
                self.request(wire)
        if deadline is not None:
            self.request(encode_request([b"PEXPIREAT", key, b"%d" % deadline]))

    def slot(self, db: Database, entries: list[Entry]) -> None:
        """Write keys of one slot of ``db``, for a node of a cluster.

        Small strings that do not expire are set together, since a command for each would cost the
        reader several times what storing them costs.
        """
        together: list[bytes] = []
        expire = db.volatile > 0
        for entry in entries:
            key = entry.key
            value = entry.value
            if value is None:
                value = db.table.view(key)
            deadline = db.deadline(key) if expire else None
            if type(value) is not bytes:
                self.entry(key, value, deadline)
            elif deadline is not None:
                self.request(encode_request([b"SET", key, value, b"PXAT", b"%d" % deadline]))
            elif len(value) > SMALL:
                self.entry(key, value, None)
            else:
                if not together:
                    together.append(b"MSET")
                together.append(key)
                together.append(value)
                if len(together) > 2 * ELEMENTS:
                    self.request(encode_request(together))
                    together = []
        if together:
            self.request(encode_request(together))

    def flush(self) -> None:
        """Write what is buffered."""
        if self._parts:
            self._write(b"".join(self._parts))
            self._parts.clear()
            self._held = 0
