"""RDB encoding and DEBUG DIGEST for streams. :mod:`.reader` describes the RDB types."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from librt.strings import BytesWriter, write_i64_le

from sentrio.node.rdb.codec import CHUNK_BYTES, Codec, ValueReader
from sentrio.node.rdb.dialects import FOR_ANY, FOR_VALKEY_9_1
from sentrio.node.rdb.format import (
    STREAM_2,
    STREAM_3,
    STREAM_5,
    STREAMS,
    encode_length,
    write_length,
)
from sentrio.node.rdb.input import RdbInput
from sentrio.node.rdb.output import write_string
from sentrio.node.structures.collection import Limits
from sentrio.node.structures.digest import mix, mix_number
from sentrio.node.structures.part import Part
from sentrio.node.types.stream.entry_id import MAX_ID, MAX_UINT64, format_id
from sentrio.node.types.stream.producers import Producers
from sentrio.node.types.stream.reader import StreamReader
from sentrio.node.types.stream.rewrite import rewrite
from sentrio.node.types.stream.value import Stream

OBJECT_TYPE: Final = 6
"""Redis's object type number, which is mixed into the digest."""
MAX_COMPARED_GROUPS: Final = 16
"""When a replica's data is verified, at most this many consumer groups are compared in detail.

If a stream has more groups, master and replica compare only their number.
"""


def load(source: RdbInput, rdb_type: int, limits: Limits) -> ValueReader:
    return StreamReader(limits, rdb_type, source.read_length())


def choose_type(value: Stream, dialect: int) -> int:
    """Return the oldest RDB type that can represent the stream, so older servers can load it.

    The type also selects the form of ambiguous backward lengths: only STREAM_2 has the long one.
    """
    if value.producers is not None:
        return STREAM_5
    for group in value.groups.values():
        if group.nacked_count:
            return STREAM_5
    if dialect in (FOR_ANY, FOR_VALKEY_9_1) and value.may_have_ambiguous_lengths():
        return STREAM_3
    return STREAM_2


def make_portable(key: bytes, value: Stream) -> tuple[Stream, list[list[bytes]]]:
    """Return a stream whose payload no server misreads, and the commands that complete it."""
    if value.may_have_ambiguous_lengths():
        return Stream(value.limits), list(rewrite(key, value))
    return value, []


def save(out: BytesWriter, value: Stream, rdb_type: int, compress: bool) -> Iterator[None]:
    write_length(out, len(value.blocks))
    for block in value.blocks:
        write_string(out, block.first_id.to_bytes(16, "big"), compress)
        write_string(out, block.pack(rdb_type != STREAM_2), compress)
        if len(out) >= CHUNK_BYTES:
            yield None
    write_length(out, value.length)
    for identifier in (value.last_id, value.first_id, value.max_deleted_id):
        _write_id(out, identifier)
    out.write(encode_length(value.entries_added))
    write_length(out, len(value.groups))
    # Groups and consumers are sorted by name, as in Redis's radix trees.
    for name, group in sorted(value.groups.items()):
        write_string(out, name, compress)
        _write_id(out, group.last_id)
        out.write(encode_length(group.entries_read & MAX_UINT64))
        write_length(out, len(group.pending))
        for pel_entry in group.pending:
            out.write(pel_entry.id.to_bytes(16, "big"))
            write_i64_le(out, pel_entry.delivery_time)
            write_length(out, pel_entry.delivery_count)
            if len(out) >= CHUNK_BYTES:
                yield None
        write_length(out, len(group.consumers))
        for consumer_name, consumer in sorted(group.consumers.items()):
            write_string(out, consumer_name, compress)
            write_i64_le(out, consumer.seen_time)
            if rdb_type != STREAM_2:
                write_i64_le(out, consumer.active_time)
            write_length(out, len(consumer.pending))
            for pel_entry in consumer.pending:
                out.write(pel_entry.id.to_bytes(16, "big"))
                if len(out) >= CHUNK_BYTES:
                    yield None
        if rdb_type == STREAM_5:
            write_length(out, group.nacked_count)
            for pel_entry in group.list_nacked():
                out.write(pel_entry.id.to_bytes(16, "big"))
                if len(out) >= CHUNK_BYTES:
                    yield None
    if rdb_type == STREAM_5:
        yield from _save_producers(out, value.get_producers(), compress)


def _save_producers(out: BytesWriter, producers: Producers, compress: bool) -> Iterator[None]:
    out.write(encode_length(producers.duration))
    out.write(encode_length(producers.max_size))
    write_length(out, len(producers.iids))
    for producer, iids in producers.iids.items():
        write_string(out, producer, compress)
        write_length(out, len(iids))
        for iid, identifier in iids.items():
            write_string(out, iid, compress)
            _write_id(out, identifier)
            if len(out) >= CHUNK_BYTES:
                yield None
    out.write(encode_length(producers.added))
    out.write(encode_length(producers.duplicates))


def _write_id(out: BytesWriter, identifier: int) -> None:
    out.write(encode_length(identifier >> 64))
    out.write(encode_length(identifier & MAX_UINT64))


def mix_value(digest: int, value: Stream) -> int:
    digest = mix_number(digest, OBJECT_TYPE)
    for block in value.blocks:  # Consumer groups are not part of the digest.
        for entry in block.entries():
            digest = mix(digest, b"%d.%d" % (entry.time, entry.sequence))
            for word in entry.words:
                digest = mix(digest, word)
    return digest


def read_part(value: Stream, part: Part) -> list[bytes]:
    # `len(value)` would include the idempotent IDs, which each server expires by its own clock.
    words = [b"%d" % value.length, format_id(value.last_id)]
    entries = value.read(part.cursor, MAX_ID, part.count)
    for entry in entries:
        words += [format_id(entry.id), *entry.words]
    if entries and entries[-1].id < value.last_id:
        part.next_cursor = entries[-1].id + 1
    words.append(b"%d" % len(value.groups))
    if len(value.groups) <= MAX_COMPARED_GROUPS:
        for name in sorted(value.groups):
            group = value.groups[name]
            words += [name, format_id(group.last_id)]
            # When master and replica compare their data, include only the owners of pending
            # entries, and only for entries that are still in the stream. Master and replica may
            # differ in delivery times and counts. They may also differ in pending entries whose
            # stream entry was deleted, because a log of plain commands cannot recreate those.
            for index, entry in enumerate(entries):
                pending = group.pending.get(entry.id)
                if pending is not None:
                    words += [b"%d" % index, pending.owner or b""]
    return words


CODEC: Final = Codec(STREAMS, load, choose_type, save)
