"""LZF, the compression of strings in RDB files (the format of liblzf).

A compressed string is a sequence of literal runs and back references, each begun by a control byte.
A control byte n below 32 is followed by n + 1 literal bytes. Any other control byte begins a back
reference, which copies bytes that have already been decompressed:

- Its upper three bits are the number of bytes less two; if they are 7, the next byte is added.
- Its lower five bits and the following byte are the distance to the copied bytes, less one.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from librt.strings import BytesWriter
from librt.vecs import vec
from mypy_extensions import i64, u8

MAX_LITERAL_BYTES: Final = 32
MAX_MATCH_BYTES: Final = 264
MAX_DISTANCE_BYTES: Final = 8192

MIN_SAVING_BYTES: Final = 4
"""Redis compresses a string only if that saves at least this many bytes."""

MAX_EXPANSION: Final = 132
"""An upper bound for the compression ratio: three input bytes yield at most 264 output bytes."""

_SLOTS: Final = 1 << 16

_SKIP_THRESHOLD: Final = 4096
"""After this many bytes without a match only every second byte is examined, after twice as many
every third, and so on, so that incompressible data does not take long."""
_MATCH_CREDIT: Final = 16
"""Each matched byte reduces the count of misses that is compared with _SKIP_THRESHOLD by this."""
_MAX_SKIP_BYTES: Final = 64


class _MatchTable:
    """The last position of each three-byte sequence, indexed by its hash.

    Positions keep increasing from one string to the next. The current string begins at `origin`, so
    lower positions are stale, and the table never needs clearing. It takes half a megabyte, so it
    is allocated on first use.
    """

    __slots__ = ("origin", "table")

    def __init__(self) -> None:
        self.origin: i64 = 0
        self.table: vec[i64] = vec[i64]([-1] * _SLOTS)


# A pool of unused match tables. It holds a single table unless several threads compress
# concurrently.
_FREE_TABLES: Final[list[_MatchTable]] = []


def compress(data: bytes) -> bytes | None:
    """Return the compressed data, or None if it would save fewer than MIN_SAVING_BYTES.

    >>> decompress(compress(b"ab" * 50), 100) == b"ab" * 50
    True
    >>> compress(b"abcdefgh") is None
    True
    """
    if len(data) <= MIN_SAVING_BYTES:
        return None
    try:
        matches = _FREE_TABLES.pop()
    except IndexError:
        matches = _MatchTable()
    packed = _compress(data, matches)
    _FREE_TABLES.append(matches)
    return packed


def _compress(data: bytes, matches: _MatchTable) -> bytes | None:
    total: i64 = len(data)
    table = matches.table
    origin = matches.origin
    matches.origin = origin + total
    max_size: i64 = total - MIN_SAVING_BYTES
    out = BytesWriter()
    pending: i64 = 0  # start of the literal bytes that are not in `out` yet
    misses: i64 = 0
    at: i64 = 0
    last: i64 = total - 2
    second: i64 = data[0]
    third: i64 = data[1]
    while at < last:
        first: i64 = second
        second = third
        third = data[at + 2]
        word: i64 = first << 16 | second << 8 | third
        slot: i64 = ((word >> 8) - word * 5) & 65535
        candidate: i64 = table[slot] - origin
        table[slot] = origin + at
        distance: i64 = at - candidate - 1
        if (
            candidate <= 0
            or distance >= MAX_DISTANCE_BYTES
            or data[candidate] != first
            or data[candidate + 1] != second
            or data[candidate + 2] != third
        ):
            at += 1
            misses += 1
            if misses > _SKIP_THRESHOLD:
                at += min(_MAX_SKIP_BYTES, misses // _SKIP_THRESHOLD)
                if at < last:
                    second = data[at]
                    third = data[at + 1]
            continue
        max_length: i64 = last - at
        if max_length > MAX_MATCH_BYTES:
            max_length = MAX_MATCH_BYTES
        elif 16 < max_length < 19:
            # Match the output of liblzf, whose unrolled loop always compares 16 more bytes.
            max_length = 19
        length: i64 = 3
        while length < max_length and data[candidate + length] == data[at + length]:
            length += 1
        if at > pending:
            _write_literal(out, data, pending, at)
        if len(out) + 4 >= max_size:
            return None
        if length < 9:
            out.append(u8((length - 2) << 5 | distance >> 8))
        else:
            out.append(u8(7 << 5 | distance >> 8))
            out.append(u8(length - 9))
        out.append(u8(distance & 255))
        at += length
        pending = at
        misses -= length * _MATCH_CREDIT
        if misses < 0:
            misses = 0
        if at >= last:
            break
        # Register the last bytes of the match, so that later bytes can refer to them.
        first = data[at - 2]
        second = data[at - 1]
        third = data[at]
        word = first << 16 | second << 8 | third
        table[((word >> 8) - word * 5) & 65535] = origin + at - 2
        first = second
        second = third
        third = data[at + 1]
        word = first << 16 | second << 8 | third
        table[((word >> 8) - word * 5) & 65535] = origin + at - 1
    if len(out) + at - pending + (at - pending >> 5) + 4 > max_size:
        return None  # the saving is too small, by the same estimate that liblzf uses
    _write_literal(out, data, pending, total)
    return out.getvalue()


def _write_literal(out: BytesWriter, data: bytes, start: i64, stop: i64) -> None:
    """Write ``data[start:stop]`` uncompressed, as runs that each begin with a control byte."""
    while start < stop:
        end: i64 = start + MAX_LITERAL_BYTES
        if end > stop:
            end = stop
        out.append(u8(end - start - 1))
        while start < end:
            out.append(data[start])
            start += 1


def decompress(data: bytes, size: int) -> bytes:
    """Return the decompressed data, which must have `size` bytes.

    Raises ValueError if the data is damaged. The output buffer grows as data is decompressed. It is
    not allocated in advance, because `size` is untrusted.
    """
    out = BytesWriter()
    count: i64 = 0  # bytes in `out`
    max_size: i64 = size
    at: i64 = 0
    total: i64 = len(data)
    while at < total:
        control: i64 = data[at]
        at += 1
        if control < MAX_LITERAL_BYTES:
            stop: i64 = at + control + 1
            if stop > total:
                raise ValueError("compressed string ends within a literal run")
            count += control + 1
            while at < stop:
                out.append(data[at])
                at += 1
        else:
            length: i64 = control >> 5
            if length == 7:
                if at >= total:
                    raise ValueError("compressed string ends within a back reference")
                length += data[at]
                at += 1
            if at >= total:
                raise ValueError("compressed string ends within a back reference")
            start: i64 = count - ((control & 31) << 8) - data[at] - 1
            at += 1
            if start < 0:
                raise ValueError("compressed string refers to data before its start")
            # Copy bytewise: the source may overlap the bytes that are being written.
            length += 2
            count += length
            while length > 0:
                out.append(out[start])
                start += 1
                length -= 1
        if count > max_size:
            raise ValueError("compressed string is longer than its stated size")
    if count != max_size:
        raise ValueError("compressed string is shorter than its stated size")
    return out.getvalue()
