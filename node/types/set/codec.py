"""RDB encoding, AOF rewrite and DEBUG DIGEST for sets.

Sets are saved in Redis 7.0's format and get Redis 7.2's encodings when loaded.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from librt.strings import BytesWriter

from sentrio.node.keyspace.data_type import batch_requests
from sentrio.node.protocol.number import (
    format_integer,
    parse_integer,
)
from sentrio.node.rdb.codec import CHUNK_BYTES, CHUNK_ELEMENTS, Codec, ValueReader
from sentrio.node.rdb.format import (
    SET,
    SET_INTSET,
    SET_LISTPACK,
    SET_WITHOUT_DEADLINES,
    write_length,
)
from sentrio.node.rdb.input import RdbInput
from sentrio.node.rdb.output import write_string
from sentrio.node.rdb.packed import (
    decode_intset,
    decode_listpack,
    encode_intset,
)
from sentrio.node.structures.collection import Collection, Limits
from sentrio.node.structures.digest import hash_bytes, mix_number
from sentrio.node.structures.part import Part
from sentrio.node.types.set.members import HASHTABLE, INTSET, LISTPACK
from sentrio.node.types.set.value import Set

OBJECT_TYPE: Final = 2
"""Redis's object type number, which is mixed into the digest."""

LOAD_BATCH_SIZE: Final = 1024
"""The number of loaded members that are added to a set at once."""


def load(source: RdbInput, rdb_type: int, limits: Limits) -> Set | ValueReader:
    """Load a set stored as a single blob, or else return an incremental reader for its members."""
    if rdb_type == SET:
        return _MemberReader(limits, source.read_length())
    if rdb_type == SET_INTSET:
        return Set.from_members(limits, map(format_integer, decode_intset(source.read_string())))
    if rdb_type == SET_WITHOUT_DEADLINES:
        source.read_time()
        members = decode_listpack(source.read_string())[::2]  # each is followed by a deadline of 0
    else:
        members = decode_listpack(source.read_string())
    value = Set.from_members(limits, members, LISTPACK)
    if len(value) != len(members):
        raise ValueError("Duplicate set members detected")
    return value


class _MemberReader(ValueReader):
    __slots__ = ("_set", "_remaining", "_batch")

    def __init__(self, limits: Limits, count: int) -> None:
        value = Set(limits)
        if count > limits.set_max_intset_entries:
            value.form = HASHTABLE
        self._set = value
        self._remaining = count
        self._batch: list[bytes] = []

    def read(self, source: RdbInput) -> Collection:
        batch = self._batch
        while self._remaining:
            source.begin_step()
            batch.append(source.read_string())
            self._remaining -= 1
            if len(batch) == LOAD_BATCH_SIZE or not self._remaining:
                if self._set.update(batch) != len(batch):
                    raise ValueError("Duplicate set members detected")
                batch.clear()
        return self._set


def choose_type(value: Set, dialect: int) -> int:
    return SET_INTSET if value.form == INTSET else SET


def save(out: BytesWriter, value: Set, rdb_type: int, compress: bool) -> Iterator[None]:
    if rdb_type == SET_INTSET:
        write_string(out, encode_intset(_list_integers(value)), compress)
        return
    write_length(out, len(value))
    members = iter(value)
    for _ in range(0, len(value), CHUNK_ELEMENTS):
        for member in islice(members, CHUNK_ELEMENTS):
            write_string(out, member, compress)
            if len(out) >= CHUNK_BYTES:
                yield None
        yield None


def _list_integers(value: Set) -> list[int]:
    """Return the members of a set of integers as numbers, in ascending order."""
    numbers: list[int] = []
    for member in value.members():
        number = parse_integer(member)
        assert number is not None
        numbers.append(number)
    return numbers


def rewrite(key: bytes, value: Set) -> Iterator[list[bytes]]:
    return batch_requests(b"SADD", key, zip(value))


def mix_value(digest: int, value: Set) -> int:
    digest = mix_number(digest, OBJECT_TYPE)
    for member in value:
        digest ^= hash_bytes(member)
    return digest


def read_part(value: Set, part: Part) -> list[bytes]:
    names = part.names
    if names is None:
        part.next_cursor, names = value.scan(part.cursor, part.count)
        part.names = names
    return [b"%d" % len(value), *[member for member in names if member in value]]


CODEC: Final = Codec(
    (SET, SET_INTSET, SET_LISTPACK, SET_WITHOUT_DEADLINES), load, choose_type, save
)
