"""The entries of Redis's listpacks (`listpack.c`): their sizes, and how they are written and read.

An entry is an integer or a string, followed by its own length (the *backward length*), so that a
listpack can be read from both ends. The sizes determine a list's encoding. A stream stores its
contents as listpack entries.

The largest backward length that fits into two, three or four bytes is *ambiguous*. Its long form
has a leading zero byte, and its short form does not. Redis 8.8.0 to 8.8.4, 8.10.0 to 8.10.3 and
Valkey 9.1.0 to 9.1.2 know only the short form, and earlier versions only the long one. This module
reads both, and writes the long one unless :func:`convert_lengths` changes it.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64, u8

from sentrio.node.protocol.number import format_integer, parse_integer

EMPTY_LISTPACK_BYTES: Final = 7
"""The size of an empty listpack, including its end mark."""

SIZE_LIMITS: Final = (4096, 8192, 16384, 32768, 65536)
"""The limits in bytes for list-max-listpack-size -1 to -5."""

SIZE_SAFETY_LIMIT_BYTES: Final = 8192
"""The limit in bytes if list-max-listpack-size is a number of elements."""

MIN_AMBIGUOUS_BYTES: Final = 16378
"""The size of the shortest string whose entry has an ambiguous backward length."""


def measure_entry(value: bytes) -> int:
    """Return the size of an element in a listpack, in bytes. Integers take less than strings.

    >>> measure_entry(b"100"), measure_entry(b"abc")
    (2, 5)
    """
    length = len(value)
    if 0 < length < 21 and value[0] < 58:
        # The first byte is at most "9", so the value may be an integer.
        number = parse_integer(value)
        if number is not None:
            if 0 <= number <= 127:
                return 2
            if -4096 <= number <= 4095:
                return 3
            if -32768 <= number <= 32767:
                return 4
            if -8388608 <= number <= 8388607:
                return 5
            if -2147483648 <= number <= 2147483647:
                return 6
            return 10
    if length < 64:
        return length + 2
    size = length + 2 if length < 4096 else length + 5
    for width, limit in enumerate((127, 16382, 2097150, 268435454), 1):
        if size <= limit:
            return size + width
    return size + 5


def is_ambiguous(length: int) -> bool:
    """Return whether the entry of a string of this length has an ambiguous backward length."""
    return length in (MIN_AMBIGUOUS_BYTES, 2097146, 268435450)


def has_ambiguous_string(texts: Iterable[bytes]) -> bool:
    """Return whether servers disagree about a listpack of these strings."""
    return any(is_ambiguous(len(text)) for text in texts)


# Writing.


def write_text(out: BytesWriter, text: bytes) -> None:
    """Write a string's entry. A string that spells an integer gets an integer encoding."""
    length: i64 = len(text)
    if 0 < length < 21 and text[0] < 58:
        number = parse_integer(text)
        if number is not None:
            write_integer(out, number)
            return
    if length < 64:
        out.append(u8(0x80 | length))
        out.write(text)
        out.append(u8(length + 1))
        return
    before: i64 = len(out)
    if length < 4096:
        out.append(u8(0xE0 | length >> 8))
        out.append(u8(length & 255))
    else:
        out.append(0xF0)
        write_number(out, length, 4)
    out.write(text)
    out.write(encode_backward_length(len(out) - before))


def write_number(out: BytesWriter, number: i64, width: i64) -> None:
    """Write the lowest `width` bytes of a number in little-endian order."""
    while width > 0:
        out.append(u8(number & 255))
        number >>= 8
        width -= 1


def write_integer(out: BytesWriter, number: i64) -> None:
    """Write an integer's entry, including its backward length."""
    if 0 <= number < 128:
        out.append(u8(number))
        out.append(1)
        return
    if -4096 <= number <= 4095:
        number &= 8191
        out.append(u8(0xC0 | number >> 8))
        out.append(u8(number & 255))
        out.append(2)
        return
    width: i64 = 8
    kind: i64 = 0xF4
    if -32768 <= number <= 32767:
        width = 2
        kind = 0xF1
    elif -8388608 <= number <= 8388607:
        width = 3
        kind = 0xF2
    elif -2147483648 <= number <= 2147483647:
        width = 4
        kind = 0xF3
    out.append(u8(kind))
    write_number(out, number, width)
    out.append(u8(width + 1))


def encode_backward_length(length: int) -> bytes:
    """Encode the length that follows an entry and allows reading the listpack backwards."""
    if length < 128:
        return bytes((length,))
    if length < 16383:
        return bytes((length >> 7, length & 127 | 128))
    if length < 2097151:
        return bytes((length >> 14, length >> 7 & 127 | 128, length & 127 | 128))
    parts = [length >> 21 & 127 | 128, length >> 14 & 127 | 128, length >> 7 & 127 | 128]
    parts.append(length & 127 | 128)
    if length < 268435455:
        parts[0] &= 127
        return bytes(parts)
    return bytes((length >> 28, *parts))


# Reading. The data must be valid, and `at` the start of an entry.


def find_end(data: bytes, at: i64) -> i64:
    """Return the start of the next entry."""
    head: i64 = data[at]
    if head < 0x80:
        return at + 2
    if head < 0xC0:
        return at + head - 0x7E
    if head < 0xE0:
        return at + 3
    if head > 0xF0:
        return at + (10 if head == 0xF4 else head - 0xED)
    if head < 0xF0:
        size: i64 = 2 + ((head & 15) << 8 | data[at + 1])
    else:
        size = 5 + _read_size(data, at + 1)
    at += size
    return at + _measure_length(size) + (0 if data[at] else 1)


def _measure_length(size: i64) -> i64:
    """Return the bytes that the backward length `size` takes, without any leading zero byte."""
    if size < 128:
        return 1
    if size < 16384:
        return 2
    if size < 2097152:
        return 3
    return 4 if size < 268435456 else 5


def find_start(data: bytes, end: i64) -> i64:
    """Return the start of the entry that ends before `end`."""
    end -= 1
    byte: i64 = data[end]
    length: i64 = byte & 127
    shift: i64 = 7
    while byte & 128:
        end -= 1
        byte = data[end]
        length |= (byte & 127) << shift
        shift += 7
    return end - length


def read_integer(data: bytes, at: i64) -> i64:
    """Return the integer in an entry. Raises ValueError if the entry is a string."""
    head: i64 = data[at]
    if head < 0x80:
        return head
    if head >= 0xC0 and head < 0xE0:
        number: i64 = (head & 31) << 8 | data[at + 1]
        return number - 8192 if number > 4095 else number
    if head < 0xF1 or head > 0xF4:
        raise ValueError("a text instead of an integer")
    stop: i64 = at + (8 if head == 0xF4 else head - 0xEF)
    number = data[stop]
    if number > 127:
        number -= 256
    while stop > at + 1:
        stop -= 1
        number = number << 8 | data[stop]
    return number


def read_text(data: bytes, at: i64) -> bytes:
    """Return an entry as a string. An integer entry is formatted in decimal."""
    head: i64 = data[at]
    if head >= 0x80 and head < 0xC0:
        return data[at + 1 : at + head - 0x7F]
    if head < 0xE0 or head > 0xF0:
        return format_integer(read_integer(data, at))
    if head < 0xF0:
        return data[at + 2 : at + 2 + ((head & 15) << 8 | data[at + 1])]
    return data[at + 5 : at + 5 + _read_size(data, at + 1)]


def find_ambiguous_lengths(data: bytes) -> list[int]:
    """Return the offsets of the ambiguous backward lengths in a sequence of entries."""
    found: list[int] = []
    at: i64 = 0
    end: i64 = len(data) - MIN_AMBIGUOUS_BYTES
    while at < end:
        if data[at] == 0xF0 and is_ambiguous(_read_size(data, at + 1)):
            found.append(at + 5 + _read_size(data, at + 1))
        at = find_end(data, at)
    return found


def convert_lengths(data: bytes, is_short: bool) -> bytes:
    """Return a sequence of entries with all ambiguous backward lengths in one form."""
    parts: list[bytes] = []
    start = 0
    for at in find_ambiguous_lengths(data):
        # The long form begins with 00 ff where the short one has 7f.
        parts += [data[start:at], b"\x7f" if is_short else b"\x00\xff"]
        start = at + (1 if data[at] else 2)
    return b"".join([*parts, data[start:]]) if parts else data


def _read_size(data: bytes, at: i64) -> i64:
    return data[at] | data[at + 1] << 8 | data[at + 2] << 16 | data[at + 3] << 24
