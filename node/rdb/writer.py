"""Writes RDB files and the bodies of DUMP payloads, as Redis 7.0 writes the same data.

Values that Redis keeps packed are written packed: this takes the least space and loads fastest.
For hashes with fields that expire, Valkey has a form of its own, which its servers alone read.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator
from itertools import chain, islice
from typing import Final

from librt.strings import (
    BytesWriter,
    write_f64_le,
    write_i16_le,
    write_i32_le,
    write_i64_le,
)
from mypy_extensions import i16, i32, i64, u8

from sentrio.node.protocol.number import WHOLE, format_exact, format_integer, parse_integer
from sentrio.node.rdb.crc64 import crc64
from sentrio.node.rdb.format import (
    AUX,
    DEADLINE_MS,
    END,
    FREQUENCY,
    FUNCTION,
    HASH,
    HASH_LISTPACK,
    HASH_METADATA,
    IDLE,
    LIST_QUICKLIST_2,
    MAGIC,
    NODE_PACKED,
    NODE_PLAIN,
    RESIZE,
    SELECT,
    SET,
    SET_INTSET,
    STREAM_2,
    STREAM_5,
    STRING,
    VALKEY_HASH,
    VALKEY_MAGIC,
    VALKEY_VERSION,
    VERSION_WRITTEN,
    ZSET_2,
    ZSET_LISTPACK,
    encode_length,
    write_length,
)
from sentrio.node.rdb.lzf import compress as compress_lzf
from sentrio.node.rdb.packed import encode_intset, encode_listpack
from sentrio.node.structures.collection import Collection
from sentrio.node.structures.listpack import HEADER, SAFE_SIZE, SIZE_LIMITS, measure_entry
from sentrio.node.types.hash.field_deadlines import NO_DEADLINE
from sentrio.node.types.hash.value import Hash
from sentrio.node.types.list.value import List
from sentrio.node.types.set.members import INTSET
from sentrio.node.types.set.value import Set
from sentrio.node.types.stream.entry_id import HALF
from sentrio.node.types.stream.producers import Producers
from sentrio.node.types.stream.value import Stream
from sentrio.node.types.zset.value import SortedSet

Value = bytes | bytearray | Collection

COMPRESSIBLE: Final = 21
"""Shorter strings are never compressed."""

PORTION: Final = 512
"""The number of elements of a large collection that are encoded at a time."""

PORTION_BYTES: Final = 16384
"""The size at which a portion of a stream ends."""

BUFFER: Final = 65536
"""The number of bytes that are buffered before they are written."""

SHORT_SET: Final = 64
"""Sets of up to this many members are encoded at once."""

DISPUTED: Final = (16378, 2097146, 268435450)
"""Sizes of texts whose listpacks newer servers do not read (see structures/listpack.py)."""

EIGHTHS: Final = 1e9
"""Up to this value, a multiple of 1/8 has few enough digits for "%.17g" to print it exactly."""

_FRACTIONS: Final = (b"", b".125", b".25", b".375", b".5", b".625", b".75", b".875")
_LARGEST_INTEGER: Final = (1 << 31) - 1
_LONG_INTEGER: Final = 11  # characters


# --- strings -------------------------------------------------------------------------------------


def write_string(out: BytesWriter, text: bytes, compress: bool) -> None:
    """Write a string: a 32-bit integer in its short form, any other string with its length."""
    length: i64 = len(text)
    if length < COMPRESSIBLE:
        if 0 < length <= _LONG_INTEGER and text[0] < 58:
            number = parse_integer(text)
            if number is not None and -_LARGEST_INTEGER - 1 <= number <= _LARGEST_INTEGER:
                _write_integer(out, number)
                return
    elif compress:
        shorter = compress_lzf(text)
        if shorter is not None:
            out.append(0xC3)
            write_length(out, len(shorter))
            write_length(out, length)
            out.write(shorter)
            return
    write_length(out, length)
    out.write(text)


def _write_integer(out: BytesWriter, number: i64) -> None:
    if -128 <= number <= 127:
        out.append(0xC0)
        out.append(u8(number & 255))
    elif -32768 <= number <= 32767:
        out.append(0xC1)
        write_i16_le(out, i16(number))
    else:
        out.append(0xC2)
        write_i32_le(out, i32(number))


def encode_string(text: bytes, compress: bool) -> bytes:
    """Return an encoded string."""
    out = BytesWriter()
    write_string(out, text, compress)
    return out.getvalue()


# --- values --------------------------------------------------------------------------------------


def encode_value(value: Value, compress: bool, valkey: bool = False) -> tuple[int, bytes]:
    """Return the RDB type of a value, and the encoded value."""
    return value_type(value, valkey), b"".join(encode_portions(value, compress, valkey))


def serialized_size(value: Value, compress: bool) -> int:
    """Return the size of an encoded value, in bytes."""
    size = 0
    for portion in encode_portions(value, compress):
        size += len(portion)
    return size


def value_type(value: Value, valkey: bool = False) -> int:
    """Return the RDB type of a value, in Valkey's form if asked. Raises TypeError for others."""
    if isinstance(value, (bytes, bytearray)):
        return STRING
    if isinstance(value, List):
        return LIST_QUICKLIST_2
    if isinstance(value, Hash):
        if value.soonest != NO_DEADLINE:
            return VALKEY_HASH if valkey else HASH_METADATA
        return HASH_LISTPACK if value.compact else HASH
    if isinstance(value, Set):
        return SET_INTSET if value.form == INTSET else SET
    if isinstance(value, SortedSet):
        return ZSET_LISTPACK if value.compact else ZSET_2
    if isinstance(value, Stream):
        return _stream_type(value)
    raise TypeError(f"no RDB type for {type(value).__name__}")


def encode_portions(value: Value, compress: bool, valkey: bool = False) -> Iterator[bytes]:
    """Yield an encoded value; a large collection is encoded in several portions.

    The value must not change meanwhile. ``valkey`` chooses the form of fields that expire.
    """
    out = BytesWriter()
    if write_small(out, value, compress):
        yield out.getvalue()
    elif isinstance(value, List):
        counts = node_counts(value)
        write_length(out, len(counts))
        elements = iter(value)
        for count in counts:
            node = list(islice(elements, count))
            if count == 1 and len(node[0]) in DISPUTED:
                out.append(NODE_PLAIN)
                write_string(out, node[0], compress)
            else:
                out.append(NODE_PACKED)
                write_string(out, encode_listpack(node), compress)
            yield take(out)
    elif isinstance(value, Hash):
        expires = value.soonest != NO_DEADLINE
        if expires and not valkey:
            write_i64_le(out, value.soonest)
        write_length(out, len(value))
        pairs = iter(value.items())
        for _ in range(0, len(value), PORTION):
            for field, text in islice(pairs, PORTION):
                deadline = value.deadline(field) if expires else None
                if expires and not valkey:
                    # 0 if the field does not expire, otherwise the time since `soonest`, plus 1.
                    write_length(out, 0 if deadline is None else deadline - value.soonest + 1)
                write_string(out, field, compress)
                write_string(out, text, compress)
                if expires and valkey:
                    write_i64_le(out, -1 if deadline is None else deadline)
            yield take(out)
    elif isinstance(value, Set):
        write_length(out, len(value))
        members = iter(value)
        for _ in range(0, len(value), PORTION):
            for member in islice(members, PORTION):
                write_string(out, member, compress)
            yield take(out)
    elif isinstance(value, SortedSet):
        write_length(out, len(value))
        # From the highest to the lowest, as in Redis, where inserting is fastest in this order.
        for stop in range(len(value), 0, -PORTION):
            for score, member in value.range(stop - PORTION, stop, True):
                write_string(out, member, compress)
                write_f64_le(out, score)
            yield take(out)
    elif isinstance(value, Stream):
        yield from _encode_stream(value, compress)
    else:
        raise TypeError(f"no RDB type for {type(value).__name__}")


def _stream_type(value: Stream) -> int:
    """Return the oldest type that contains all of a stream, so that older servers can read it."""
    if value.producers is not None:
        return STREAM_5
    for group in value.groups.values():
        if group.free:
            return STREAM_5
    return STREAM_2


def _encode_stream(value: Stream, compress: bool) -> Iterator[bytes]:
    kind = _stream_type(value)
    out = BytesWriter()
    write_length(out, len(value.blocks))
    for block in value.blocks:
        write_string(out, block.first.to_bytes(16, "big"), compress)
        write_string(out, block.pack(), compress)
        if len(out) >= PORTION_BYTES:
            yield take(out)
    write_length(out, value.length)
    for identifier in (value.last, value.first, value.deleted):
        _write_id(out, identifier)
    out.write(encode_length(value.added))
    write_length(out, len(value.groups))
    # Like the nodes of Redis's radix trees, groups and consumers are in the order of their names.
    for name, group in sorted(value.groups.items()):
        write_string(out, name, compress)
        _write_id(out, group.last)
        out.write(encode_length(group.read & HALF))
        write_length(out, len(group.pending))
        for note in group.pending:
            out.write(note.id.to_bytes(16, "big"))
            write_i64_le(out, note.time)
            write_length(out, note.count)
            if len(out) >= PORTION_BYTES:
                yield take(out)
        write_length(out, len(group.consumers))
        for consumer_name, consumer in sorted(group.consumers.items()):
            write_string(out, consumer_name, compress)
            write_i64_le(out, consumer.seen)
            if kind != STREAM_2:
                write_i64_le(out, consumer.active)
            write_length(out, len(consumer.pending))
            for note in consumer.pending:
                out.write(note.id.to_bytes(16, "big"))
                if len(out) >= PORTION_BYTES:
                    yield take(out)
        if kind == STREAM_5:
            write_length(out, group.free)
            for note in group.list_free():
                out.write(note.id.to_bytes(16, "big"))
                if len(out) >= PORTION_BYTES:
                    yield take(out)
    if kind != STREAM_2:
        yield from _encode_producers(out, value.get_producers(), compress)
    yield take(out)


def _encode_producers(out: BytesWriter, producers: Producers, compress: bool) -> Iterator[bytes]:
    out.write(encode_length(producers.duration))
    out.write(encode_length(producers.most))
    write_length(out, len(producers.marks))
    for producer, marks in producers.marks.items():
        write_string(out, producer, compress)
        write_length(out, len(marks))
        for mark, identifier in marks.items():
            write_string(out, mark, compress)
            _write_id(out, identifier)
            if len(out) >= PORTION_BYTES:
                yield take(out)
    out.write(encode_length(producers.added))
    out.write(encode_length(producers.duplicates))


def _write_id(out: BytesWriter, identifier: int) -> None:
    out.write(encode_length(identifier >> 64))
    out.write(encode_length(identifier & HALF))


def take(out: BytesWriter) -> bytes:
    """Return the contents of a buffer and empty it."""
    data = out.getvalue()
    out.truncate(0)
    return data


def write_small(out: BytesWriter, value: Value, compress: bool) -> bool:
    """Encode a value if it is small or written as a single string.

    Returns whether it was encoded.
    """
    if isinstance(value, bytes):
        write_string(out, value, compress)
    elif isinstance(value, bytearray):
        write_string(out, bytes(value), compress)
    elif isinstance(value, Hash):
        if not value.compact or value.soonest != NO_DEADLINE:
            return False
        write_string(out, encode_listpack(list(chain.from_iterable(value.items()))), compress)
    elif isinstance(value, List):
        if not value.compact:
            return False
        out.append(1)  # number of nodes
        out.append(NODE_PACKED)
        write_string(out, encode_listpack(value.range(0, value.count)), compress)
    elif isinstance(value, SortedSet):
        if not value.compact:
            return False
        write_string(out, encode_listpack(_list_scores(value)), compress)
    elif isinstance(value, Set):
        if value.form == INTSET:
            write_string(out, encode_intset(_list_integers(value)), compress)
            return True
        if len(value.elements) > SHORT_SET:
            return False
        write_length(out, len(value.elements))
        for member in value:
            write_string(out, member, compress)
    else:
        return False
    return True


def _list_scores(value: SortedSet) -> list[bytes]:
    """Return the alternating members and scores, in order."""
    entries: list[bytes] = []
    count = len(value)
    scores = array("d", value.scores.keys(0, count)).tolist()
    for at, member in enumerate(value.scores.members(0, count)):
        entries.append(member)
        entries.append(_format_score(scores[at]))
    return entries


def _list_integers(value: Set) -> list[int]:
    """Return the members of a set of integers as numbers, in ascending order."""
    numbers: list[int] = []
    for member in value.members():
        number = parse_integer(member)
        assert number is not None
        numbers.append(number)
    return numbers


def _format_score(score: float) -> bytes:
    """Return a score as Redis 7.0 writes it into a listpack."""
    if -EIGHTHS <= score <= EIGHTHS:
        eighths: i64 = int(score * 8.0)
        if float(eighths) == score * 8.0:
            # The number is short enough for all of its digits to be printed.
            if eighths >= 0:
                return format_integer(eighths >> 3) + _FRACTIONS[eighths & 7]
            eighths = -eighths
            return b"-" + format_integer(eighths >> 3) + _FRACTIONS[eighths & 7]
    elif -WHOLE <= score <= WHOLE and int(score) == score:
        return b"%d" % int(score)
    return format_exact(score)


def node_counts(value: List) -> list[int]:
    """Return the number of elements in each node, as Redis's quicklist would divide the list."""
    if value.compact:
        return [len(value)]
    fill = value.limits.list_max_listpack_size
    largest = SAFE_SIZE
    longest = max(fill, 1)
    if fill < 0:
        largest = SIZE_LIMITS[-fill - 1] if fill >= -5 else SIZE_LIMITS[-1]
        longest = len(value)
    counts: list[int] = []
    count = 0
    size = HEADER
    for element in value:
        step = measure_entry(element)
        if count and (size + step > largest or count >= longest):
            counts.append(count)
            count = 0
            size = HEADER
        count += 1
        size += step
    if count:
        counts.append(count)
    return counts


# --- files ---------------------------------------------------------------------------------------


class RdbWriter:
    """Writes one RDB file by calling `write` with pieces of about BUFFER bytes.

    Call the methods in the order of the file: `begin`; `function` for each library; for each
    database `select`, then `entry` for each key; `end`. Exceptions from `write` propagate, and
    leave the file unusable.
    """

    __slots__ = ("_written", "_write", "compress", "_checksum", "_crc", "_out", "_valkey")

    def __init__(self, write: Callable[[bytes], object], compress: bool, checksum: bool) -> None:
        self._written = 0
        self._write = write
        self.compress = compress  # whether long strings are compressed
        self._checksum = checksum
        self._crc = 0
        self._out = BytesWriter()
        self._valkey = False  # the file has Valkey's form

    @property
    def size(self) -> int:
        """The number of bytes so far, including those that are still buffered."""
        return self._written + len(self._out)

    def begin(self, aux: dict[bytes, bytes], version: int = VERSION_WRITTEN) -> None:
        """Write the head of the file with its auxiliary fields, which describe its origin."""
        self._valkey = version == VALKEY_VERSION
        head = VALKEY_MAGIC + b"%03d" if self._valkey else MAGIC + b"%04d"
        self._out.write(head % version)
        for name, text in aux.items():
            self.aux(name, text)

    def aux(self, name: bytes, text: bytes) -> None:
        """Write an auxiliary field."""
        self._out.append(AUX)
        write_string(self._out, name, self.compress)
        write_string(self._out, text, self.compress)

    def function(self, code: bytes) -> None:
        """Write the source text of a function library."""
        self._out.append(FUNCTION)
        write_string(self._out, code, self.compress)
        self._relieve()

    def select(self, db: int, keys: int, volatile: int) -> None:
        """Begin a database with `keys` keys, of which `volatile` have an expiry."""
        out = self._out
        out.append(SELECT)
        write_length(out, db)
        out.append(RESIZE)
        write_length(out, keys)
        write_length(out, volatile)

    def entry(
        self,
        key: bytes,
        value: Value,
        deadline: int | None,
        idle: int | None,
        freq: int | None,
    ) -> None:
        """Write a key with its value.

        `deadline` is the Unix time in milliseconds at which the key expires, `idle` the number of
        seconds since its last use, and `freq` its LFU counter (0 to 255). Each is omitted if None.
        """
        out = self._out
        compress = self.compress
        if deadline is not None:
            out.append(DEADLINE_MS)
            write_i64_le(out, deadline)
        if idle is not None:
            out.append(IDLE)
            write_length(out, idle)
        if freq is not None:
            out.append(FREQUENCY)
            out.append(u8(freq))
        out.append(u8(value_type(value, self._valkey)))
        write_string(out, key, compress)
        if not write_small(out, value, compress):
            for portion in encode_portions(value, compress, self._valkey):
                out.write(portion)
                self._relieve()
        self._relieve()

    def records(self, records: bytes) -> None:
        """Write the records of keys that are encoded already."""
        self._out.write(records)
        self._relieve()

    def end(self) -> None:
        """Write the end marker and the checksum (0 if disabled), and flush the buffer."""
        self._out.append(END)
        self.flush()
        crc = self._crc if self._checksum else 0
        self._checksum = False  # the checksum does not cover itself
        self._out.write(crc.to_bytes(8, "little"))
        self.flush()

    def _relieve(self) -> None:
        """Flush the buffer if it is large enough."""
        if len(self._out) >= BUFFER:
            self.flush()

    def flush(self) -> None:
        """Write the contents of the buffer."""
        data = take(self._out)
        if data:
            if self._checksum:
                self._crc = crc64(data, self._crc)
            self._written += len(data)
            self._write(data)
