"""RDB encoding, AOF rewrite and DEBUG DIGEST for sorted sets.

Sorted sets are saved in Redis 7.0's format and get Redis 7.2's encodings when loaded.
"""

# Compiled by mypyc.
from __future__ import annotations

from array import array
from collections.abc import Iterator
from math import inf
from typing import Final

from librt.strings import BytesWriter, write_f64_le
from mypy_extensions import i64

from sentrio.node.keyspace.data_type import batch_requests
from sentrio.node.protocol.number import (
    MAX_PLAIN_INTEGER,
    format_exact,
    format_integer,
    to_double,
)
from sentrio.node.rdb.codec import CHUNK_BYTES, CHUNK_ELEMENTS, Codec, ValueReader
from sentrio.node.rdb.format import (
    SCORE_INFINITE,
    SCORE_NAN,
    SCORE_NEGATIVE_INFINITE,
    ZSET,
    ZSET_2,
    ZSET_LISTPACK,
    ZSET_ZIPLIST,
    write_length,
)
from sentrio.node.rdb.input import RdbInput
from sentrio.node.rdb.output import write_string
from sentrio.node.rdb.packed import (
    decode_listpack,
    decode_ziplist,
    encode_listpack,
)
from sentrio.node.structures.collection import Collection, Limits
from sentrio.node.structures.digest import hash_digest, mix, mix_number
from sentrio.node.structures.listpack import MIN_AMBIGUOUS_BYTES, has_ambiguous_string
from sentrio.node.structures.part import Part
from sentrio.node.types.zset.value import SortedSet

OBJECT_TYPE: Final = 3
"""Redis's object type number, which is mixed into the digest."""

MAX_EXACT_EIGHTHS: Final = 1e9
"""Up to this value, a multiple of 1/8 has few enough digits for "%.17g" to print it exactly."""

_FRACTIONS: Final = (b"", b".125", b".25", b".375", b".5", b".625", b".75", b".875")


def load(source: RdbInput, rdb_type: int, limits: Limits) -> SortedSet | ValueReader:
    """Load a listpack or ziplist at once. For other RDB types, return an incremental reader."""
    if rdb_type == ZSET_LISTPACK:
        return _from_pairs(limits, decode_listpack(source.read_string()))
    if rdb_type == ZSET_ZIPLIST:
        return _from_pairs(limits, decode_ziplist(source.read_string()))
    return _ScoreReader(limits, rdb_type, source.read_length())


def _from_pairs(limits: Limits, entries: list[bytes]) -> SortedSet:
    count = len(entries)
    if count & 1:
        raise ValueError("Zset with a member without a score")
    scores: dict[bytes, float] = {}
    for at in range(0, count, 2):
        scores[entries[at]] = to_double(entries[at + 1])
    if len(scores) * 2 != count:
        raise ValueError("Duplicate zset members detected")
    for score in scores.values():
        if score != score:
            raise ValueError("Zset with NAN score detected")
    return SortedSet.from_scores(limits, scores)


class _ScoreReader(ValueReader):
    __slots__ = ("_limits", "_rdb_type", "_remaining", "_scores")

    def __init__(self, limits: Limits, rdb_type: int, count: int) -> None:
        self._limits = limits
        self._rdb_type = rdb_type
        self._remaining = count
        self._scores: dict[bytes, float] = {}

    def read(self, source: RdbInput) -> Collection:
        scores = self._scores
        while self._remaining:
            source.begin_step()
            member = source.read_string()
            score = source.read_double() if self._rdb_type == ZSET_2 else _read_text_score(source)
            if score != score:
                raise ValueError("Zset with NAN score detected")
            if member in scores:
                raise ValueError("Duplicate zset members detected")
            scores[member] = score
            self._remaining -= 1
        return SortedSet.from_scores(self._limits, scores)


def _read_text_score(source: RdbInput) -> float:
    """Read a score in the textual format of the original ZSET type."""
    length = source.read_byte()
    if length == SCORE_NAN:
        raise ValueError("Zset with NAN score detected")
    if length == SCORE_INFINITE:
        return inf
    if length == SCORE_NEGATIVE_INFINITE:
        return -inf
    return float(source.read_bytes(length))


def choose_type(value: SortedSet, dialect: int) -> int:
    if not value.compact:
        return ZSET_2
    if value.memory >= MIN_AMBIGUOUS_BYTES and has_ambiguous_string(_list_scores(value)):
        return ZSET_2
    return ZSET_LISTPACK


def save(out: BytesWriter, value: SortedSet, rdb_type: int, compress: bool) -> Iterator[None]:
    if rdb_type == ZSET_LISTPACK:
        write_string(out, encode_listpack(_list_scores(value)), compress)
        return
    write_length(out, len(value))
    # Save in descending order, as Redis does, because Redis rebuilds a skiplist fastest that way.
    for stop in range(len(value), 0, -CHUNK_ELEMENTS):
        for score, member in value.range(stop - CHUNK_ELEMENTS, stop, True):
            write_string(out, member, compress)
            write_f64_le(out, score)
            if len(out) >= CHUNK_BYTES:
                yield None
        yield None


def _list_scores(value: SortedSet) -> list[bytes]:
    """Return the alternating members and scores, in order."""
    entries: list[bytes] = []
    count = len(value)
    scores = array("d", value.scores.packed_scores(0, count)).tolist()
    for at, member in enumerate(value.scores.members(0, count)):
        entries.append(member)
        entries.append(_format_score(scores[at]))
    return entries


def _format_score(score: float) -> bytes:
    """Return a score as Redis 7.0 writes it into a listpack."""
    if -MAX_EXACT_EIGHTHS <= score <= MAX_EXACT_EIGHTHS:
        eighths: i64 = int(score * 8.0)
        if float(eighths) == score * 8.0:
            # Fast path: the score is a small multiple of 1/8, so its exact decimal form can be
            # built from an integer and a table of fractions.
            if eighths >= 0:
                return format_integer(eighths >> 3) + _FRACTIONS[eighths & 7]
            eighths = -eighths
            return b"-" + format_integer(eighths >> 3) + _FRACTIONS[eighths & 7]
    elif -MAX_PLAIN_INTEGER <= score <= MAX_PLAIN_INTEGER and int(score) == score:
        return b"%d" % int(score)
    return format_exact(score)


def rewrite(key: bytes, value: SortedSet) -> Iterator[list[bytes]]:
    return batch_requests(b"ZADD", key, _format_pairs(value))


def _format_pairs(value: SortedSet) -> Iterator[list[bytes]]:
    for member, score in value.items():
        yield [b"%.17g" % score, member]


def mix_value(digest: int, value: SortedSet) -> int:
    digest = mix_number(digest, OBJECT_TYPE)
    for member, score in value.items():
        digest ^= hash_digest(mix(mix(0, member), format_exact(score)))
    return digest


def read_part(value: SortedSet, part: Part) -> list[bytes]:
    start, stop = part.take_range(len(value))
    words = [b"%d" % len(value)]
    for score, member in value.range(start, stop):
        # Treat -0 as 0, because only some encodings preserve the sign.
        words += [member, format_exact(score) if score else b"0"]
    return words


CODEC: Final = Codec((ZSET, ZSET_2, ZSET_ZIPLIST, ZSET_LISTPACK), load, choose_type, save)
