"""Redis's packed encodings of small values: ziplist, listpack, zipmap and intset.

The decoders do not trust their input: they check every length against the available data, and
redundant lengths against each other. They raise ValueError with a description of the fault.
Integers are returned as their decimal texts, except by `decode_intset`.
"""

# Compiled by mypyc.
from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64, u8

from sentrio.node.protocol.number import format_integer
from sentrio.node.structures.listpack import encode_backward_length, write_number, write_text

END: Final = 255
UNKNOWN_COUNT: Final = 65535
"""The count in the header of a listpack or ziplist with at least this many entries."""

_SMALL: Final = tuple(b"%d" % number for number in range(-1, 128))

# --- listpack ------------------------------------------------------------------------------------


def encode_listpack(entries: Sequence[bytes]) -> bytes:
    """Return a listpack of the entries, which must fit in 4 GiB. Integers are stored in binary.

    >>> decode_listpack(encode_listpack([b"name", b"42"]))
    [b'name', b'42']
    """
    out = BytesWriter()
    out.write(b"\0\0\0\0\0\0")  # size and count, filled in at the end
    for entry in entries:
        write_text(out, entry)
    out.append(END)
    size: i64 = len(out)
    count: i64 = min(len(entries), UNKNOWN_COUNT)
    for at in range(4):
        out[at] = u8(size >> 8 * at & 255)
    out[4] = u8(count & 255)
    out[5] = u8(count >> 8)
    return out.getvalue()


def decode_listpack(data: bytes) -> list[bytes]:
    """Return the entries of a listpack. Raises ValueError."""
    total: i64 = len(data)
    if total < 7 or _read_size(data, 0) != total:
        raise ValueError("listpack size does not match its header")
    last: i64 = total - 1
    if data[last] != END:
        raise ValueError("listpack without end marker")
    found: list[bytes] = []
    at: i64 = 6
    while at < last:
        head: i64 = data[at]
        if 0x80 <= head < 0xC0:
            # A string of fewer than 64 bytes.
            length: i64 = head - 0x7F
            stop: i64 = at + length
            if stop >= last:
                raise ValueError("listpack entry exceeds the listpack")
            if data[stop] != length:
                raise ValueError("listpack entry with a wrong backward length")
            found.append(data[at + 1 : stop])
            at = stop + 1
            continue
        if head < 0x80:
            # A 7-bit integer.
            if data[at + 1] != 1:
                raise ValueError("listpack entry with a wrong backward length")
            found.append(_SMALL[head + 1])
            at += 2
            continue
        start: i64 = at + 1
        if head < 0xE0:
            stop = start + 1
        elif head < 0xF0:
            start = at + 2
            stop = start + ((head & 15) << 8) + data[at + 1]
        elif head == 0xF0:
            start = at + 5
            if start >= last:
                raise ValueError("listpack entry exceeds the listpack")
            stop = start + _read_size(data, at + 1)
        elif head < 0xF5:
            stop = start + (8 if head == 0xF4 else head - 0xEF)
        else:
            raise ValueError("listpack entry with an unknown encoding")
        if stop >= last:
            raise ValueError("listpack entry exceeds the listpack")
        if head < 0xE0:
            number: i64 = (head & 31) << 8 | data[start]
            found.append(format_integer(number - 8192 if number > 4095 else number))
        elif head <= 0xF0:
            found.append(data[start:stop])
        elif head == 0xF4:
            found.append(b"%d" % int.from_bytes(data[start:stop], "little", signed=True))
        else:
            found.append(format_integer(_read_integer(data, start, stop)))
        length = stop - at
        if length < 128:
            if data[stop] != length:
                raise ValueError("listpack entry with a wrong backward length")
            at = stop + 1
        else:
            back = encode_backward_length(length)
            if not back[0] and data[stop]:
                # Newer Redis versions encode this length in one byte less.
                back = b"\x7f" + back[2:]
            at = stop + len(back)
            if at > last or data[stop:at] != back:
                raise ValueError("listpack entry with a wrong backward length")
    if at != last:
        raise ValueError("listpack entry exceeds the listpack")
    count: i64 = data[4] | data[5] << 8
    if count != len(found) and count != UNKNOWN_COUNT:
        raise ValueError("listpack entry count does not match its header")
    return found


def _read_size(data: bytes, at: i64) -> i64:
    """Return four bytes, which must exist, as a little-endian unsigned number."""
    return data[at] | data[at + 1] << 8 | data[at + 2] << 16 | data[at + 3] << 24


def _read_integer(data: bytes, start: i64, stop: i64) -> i64:
    """Return up to four bytes, which must exist, as a little-endian signed number."""
    number: i64 = 0
    for at in range(stop - 1, start - 1, -1):
        number = number << 8 | data[at]
    sign: i64 = 1 << 8 * (stop - start) - 1
    return (number ^ sign) - sign


# --- ziplist -------------------------------------------------------------------------------------


def decode_ziplist(data: bytes) -> list[bytes]:
    """Return the entries of a ziplist. Raises ValueError."""
    total = len(data)
    if total < 11 or int.from_bytes(data[:4], "little") != total:
        raise ValueError("ziplist size does not match its header")
    last = total - 1
    if data[last] != END:
        raise ValueError("ziplist without end marker")
    found: list[bytes] = []
    before = 0  # length of the previous entry
    tail = 10  # start of the last entry
    at = 10
    while at < last:
        tail = at
        if data[at] < 254:
            previous = data[at]
            at += 1
        else:
            if data[at] == END or at + 5 > last:
                raise ValueError("ziplist is truncated")
            previous = int.from_bytes(data[at + 1 : at + 5], "little")
            at += 5
        if previous != before:
            raise ValueError("ziplist entry with a wrong previous length")
        if at >= last:
            raise ValueError("ziplist entry exceeds the ziplist")
        head = data[at]
        if head < 0x40:
            start = at + 1
            stop = start + head
        elif head < 0x80:
            start = at + 2
            stop = start + ((head & 63) << 8) + data[at + 1]
        elif head == 0x80:
            start = at + 5
            stop = start + int.from_bytes(data[at + 1 : start], "big")
        else:
            start = at + 1
            stop = start + _ziplist_number_size(head)
        if stop > last:
            raise ValueError("ziplist entry exceeds the ziplist")
        if head <= 0x80:
            found.append(data[start:stop])
        elif start == stop:
            found.append(_SMALL[(head & 15)])
        else:
            found.append(b"%d" % int.from_bytes(data[start:stop], "little", signed=True))
        before = stop - tail
        at = stop
    count = int.from_bytes(data[8:10], "little")
    if count not in (len(found), UNKNOWN_COUNT):
        raise ValueError("ziplist entry count does not match its header")
    if int.from_bytes(data[4:8], "little") != tail:
        raise ValueError("ziplist tail offset does not match its last entry")
    return found


def _ziplist_number_size(head: int) -> int:
    """Return the size of the integer after the byte ``head``, or 0 if ``head`` contains it."""
    if head == 0xC0:
        return 2
    if head == 0xD0:
        return 4
    if head == 0xE0:
        return 8
    if head == 0xF0:
        return 3
    if head == 0xFE:
        return 1
    if 0xF1 <= head <= 0xFD:
        return 0
    raise ValueError("ziplist entry with an unknown encoding")


# --- zipmap --------------------------------------------------------------------------------------


def decode_zipmap(data: bytes) -> list[bytes]:
    """Return the alternating fields and values of a zipmap. Raises ValueError."""
    total = len(data)
    if total < 2:
        raise ValueError("zipmap is too short")
    found: list[bytes] = []
    at = 1
    while True:
        if at >= total:
            raise ValueError("zipmap without end marker")
        head = data[at]
        if head == END:
            break
        at += 1
        if head == 254:
            head = int.from_bytes(data[at : at + 4], "little")
            at += 4
        spare = 0
        if len(found) & 1:
            if at >= total:
                raise ValueError("zipmap is truncated")
            spare = data[at]
            at += 1
        stop = at + head
        if stop + spare >= total:
            raise ValueError("zipmap entry exceeds the zipmap")
        found.append(data[at:stop])
        at = stop + spare
    if at + 1 != total:
        raise ValueError("zipmap has data after its end marker")
    if len(found) & 1:
        raise ValueError("zipmap with a field without a value")
    if data[0] < 254 and data[0] != len(found) >> 1:
        raise ValueError("zipmap field count does not match its header")
    return found


# --- intset --------------------------------------------------------------------------------------

_INTSET_LETTERS: Final = {2: "h", 4: "i", 8: "q"}


def encode_intset(numbers: list[int]) -> bytes:
    """Return an intset of 64-bit integers, which must be in ascending order and not empty."""
    minimum = numbers[0]
    maximum = numbers[-1]
    width: i64 = 8
    if minimum >= -32768 and maximum <= 32767:
        width = 2
    elif minimum >= -2147483648 and maximum <= 2147483647:
        width = 4
    out = BytesWriter()
    write_number(out, width, 4)
    write_number(out, len(numbers), 4)
    for number in numbers:
        write_number(out, number, width)
    return out.getvalue()


def decode_intset(data: bytes) -> list[int]:
    """Return the integers of an intset, in ascending order. Raises ValueError."""
    if len(data) < 8:
        raise ValueError("intset is too short")
    width = _read_size(data, 0)
    count = _read_size(data, 4)
    if width not in (2, 4, 8):
        raise ValueError("intset with an unknown integer size")
    if not count or 8 + width * count != len(data):
        raise ValueError("intset size does not match its header")
    numbers = list(struct.unpack_from(f"<{count}{_INTSET_LETTERS[width]}", data, 8))
    previous = numbers[0] - 1
    for number in numbers:
        if number <= previous:
            raise ValueError("intset is not in ascending order")
        previous = number
    return numbers
