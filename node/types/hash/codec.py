"""RDB encoding, AOF rewrite and DEBUG DIGEST for hashes.

Hashes are saved in Redis 7.0's format and get Redis 7.2's encodings when loaded. For fields with a
TTL, Redis 7.4 and Valkey 9 use mutually incompatible formats; both are supported.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

from librt.strings import BytesWriter, write_i64_le

from sentrio.node.keyspace.data_type import batch_requests
from sentrio.node.rdb.codec import CHUNK_BYTES, CHUNK_ELEMENTS, Codec, ValueReader
from sentrio.node.rdb.dialects import is_valkey
from sentrio.node.rdb.format import (
    HASH,
    HASH_DEADLINES,
    HASH_LISTPACK,
    HASH_LISTPACK_EX,
    HASH_LISTPACK_EX_PRE_GA,
    HASH_METADATA,
    HASH_METADATA_PRE_GA,
    HASH_ZIPLIST,
    HASH_ZIPMAP,
    VALKEY_HASH,
    write_length,
)
from sentrio.node.rdb.input import RdbInput
from sentrio.node.rdb.output import write_string
from sentrio.node.rdb.packed import (
    decode_listpack,
    decode_ziplist,
    decode_zipmap,
    encode_listpack,
)
from sentrio.node.structures.collection import Collection, Limits
from sentrio.node.structures.digest import hash_bytes, hash_digest, mix, mix_number
from sentrio.node.structures.listpack import MIN_AMBIGUOUS_BYTES, has_ambiguous_string
from sentrio.node.structures.part import Part
from sentrio.node.types.hash.value import MAX_DEADLINE_MS, Hash

OBJECT_TYPE: Final = 4
"""Redis's object type number, which is mixed into the digest."""

EXPIRING_FIELD_MARKER: Final = b"!!hexpire!!"
"""Mixed into the digest of a field that has a TTL. The deadline itself is not."""


def load(source: RdbInput, rdb_type: int, limits: Limits) -> Hash | ValueReader:
    """Load a hash stored as a single blob, or else return an incremental reader for its fields."""
    if rdb_type == HASH_LISTPACK:
        return _from_pairs(limits, decode_listpack(source.read_string()))
    if rdb_type == HASH_ZIPLIST:
        return _from_pairs(limits, decode_ziplist(source.read_string()))
    if rdb_type == HASH_ZIPMAP:
        return _from_pairs(limits, decode_zipmap(source.read_string()))
    if rdb_type in (HASH_LISTPACK_EX, HASH_LISTPACK_EX_PRE_GA):
        if rdb_type == HASH_LISTPACK_EX:
            source.read_time()  # skip the earliest deadline
        return _from_triples(limits, decode_listpack(source.read_string()))
    # HASH_METADATA stores each deadline as its offset from the earliest deadline. It adds 1 to the
    # offset, because 0 means no TTL.
    base_time = source.read_time() - 1 if rdb_type == HASH_METADATA else 0
    return _PairReader(limits, rdb_type, source.read_length(), base_time)


def _from_pairs(limits: Limits, entries: list[bytes]) -> Hash:
    """Return a hash of alternating fields and values."""
    count = len(entries)
    if count & 1:
        raise ValueError("Hash with a field without a value")
    value = Hash.from_entries(limits, entries)
    if len(value) * 2 != count:
        raise ValueError("Duplicate hash fields detected")
    return value


def _from_triples(limits: Limits, entries: list[bytes]) -> Hash:
    """Build a hash from a flat list of (field, value, deadline) triples. Deadline 0 means none."""
    if len(entries) % 3:
        raise ValueError("Hash with a field without a value or an expiry")
    pairs: list[bytes] = []
    for at in range(0, len(entries), 3):
        pairs.append(entries[at])
        pairs.append(entries[at + 1])
    value = _from_pairs(limits, pairs)
    for at in range(0, len(entries), 3):
        _set_deadline(value, entries[at], int(entries[at + 2]))
    return value


def _set_deadline(value: Hash, field: bytes, deadline: int) -> None:
    """Set a field's deadline, in Unix milliseconds. 0 means no TTL."""
    if not 0 <= deadline <= MAX_DEADLINE_MS:
        raise ValueError("Hash with an invalid expiry of a field")
    if deadline:
        value.set_deadline(field, deadline)


class _PairReader(ValueReader):
    """Reads fields and their values, each with its deadline if the RDB type has them."""

    __slots__ = ("_hash", "_rdb_type", "_remaining", "_base_time")

    def __init__(self, limits: Limits, rdb_type: int, count: int, base_time: int) -> None:
        value = Hash(limits)
        value.prepare_for_insert(count)
        self._hash = value
        self._rdb_type = rdb_type
        self._remaining = count
        self._base_time = base_time

    def read(self, source: RdbInput) -> Collection:
        value = self._hash
        time_precedes = self._rdb_type in (HASH_METADATA, HASH_METADATA_PRE_GA)
        while self._remaining:
            source.begin_step()
            time = source.read_length() if time_precedes else 0
            field = source.read_string()
            text = source.read_string()
            if self._rdb_type == HASH_DEADLINES:
                # -1 means no TTL. Valkey allows deadlines beyond our maximum, so clamp them.
                time = min(max(0, source.read_time()), MAX_DEADLINE_MS)
            if not value.set(field, text):
                raise ValueError("Duplicate hash fields detected")
            if time:
                _set_deadline(value, field, self._base_time + time)
            self._remaining -= 1
        return value


def choose_type(value: Hash, dialect: int) -> int:
    if value.has_expiring_elements():
        return VALKEY_HASH if is_valkey(dialect) else HASH_METADATA
    if not value.compact:
        return HASH
    if value.memory >= MIN_AMBIGUOUS_BYTES and has_ambiguous_string(chain(*value.items())):
        return HASH
    return HASH_LISTPACK


def save(out: BytesWriter, value: Hash, rdb_type: int, compress: bool) -> Iterator[None]:
    if rdb_type == HASH_LISTPACK:
        write_string(out, encode_listpack(list(chain.from_iterable(value.items()))), compress)
        return
    if rdb_type == HASH_METADATA:
        write_i64_le(out, value.min_deadline)
    write_length(out, len(value))
    pairs = iter(value.items())
    for _ in range(0, len(value), CHUNK_ELEMENTS):
        for field, text in islice(pairs, CHUNK_ELEMENTS):
            deadline = None if rdb_type == HASH else value.deadline(field)
            if rdb_type == HASH_METADATA:
                # 0 means no TTL; otherwise the offset from `min_deadline`, plus 1.
                write_length(out, 0 if deadline is None else deadline - value.min_deadline + 1)
            write_string(out, field, compress)
            write_string(out, text, compress)
            if rdb_type == VALKEY_HASH:
                write_i64_le(out, -1 if deadline is None else deadline)
            if len(out) >= CHUNK_BYTES:
                yield None
        yield None


def rewrite(key: bytes, value: Hash) -> Iterator[list[bytes]]:
    yield from batch_requests(b"HMSET", key, value.items())
    for time, field in value.iter_deadlines():
        yield [b"HPEXPIREAT", key, b"%d" % time, b"FIELDS", b"1", field]


def make_portable(key: bytes, value: Hash) -> tuple[Hash, list[list[bytes]]]:
    """Return the hash without field TTLs, plus the commands that restore them."""
    fields_by_time: dict[int, list[bytes]] = {}
    for time, field in value.iter_deadlines():
        fields_by_time.setdefault(time, []).append(field)
    plain = value.copy() if fields_by_time else value
    requests: list[list[bytes]] = []
    for time, fields in fields_by_time.items():
        for field in fields:
            plain.remove_deadline(field)
        requests.append([b"HPEXPIREAT", key, b"%d" % time, b"FIELDS", b"%d" % len(fields), *fields])
    return plain, requests


def mix_value(digest: int, value: Hash) -> int:
    digest = mix_number(digest, OBJECT_TYPE)
    for field, text in value.items():
        pair = mix(mix(0, field), text)
        if value.deadline(field) is not None:
            pair ^= hash_bytes(EXPIRING_FIELD_MARKER)
        digest ^= hash_digest(pair)
    return digest


def read_part(value: Hash, part: Part) -> list[bytes]:
    names = part.names
    if names is None:
        # This is the master, which chooses the fields to compare with its replica. Skip a hash that
        # has expired fields, because the replica may have received the hash without them.
        if value.expired_fields(part.now, 1):
            return []
        part.next_cursor, names = value.scan(part.cursor, part.count)
        part.names = names
    words = [b"%d" % len(value)] if names else []
    for field in names:
        text = value.get(field)
        if text is not None:
            words += [text, b"%d" % (value.deadline(field) or 0)]
    return words


CODEC: Final = Codec(
    (
        HASH,
        HASH_ZIPMAP,
        HASH_ZIPLIST,
        HASH_LISTPACK,
        HASH_METADATA,
        HASH_METADATA_PRE_GA,
        HASH_LISTPACK_EX,
        HASH_LISTPACK_EX_PRE_GA,
        HASH_DEADLINES,
    ),
    load,
    choose_type,
    save,
)
