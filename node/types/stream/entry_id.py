"""The IDs of a stream's entries: a time in milliseconds and a sequence number, of 64 bits each.

An ID is one integer of 128 bits, with the time in the upper half. So IDs are compared, and their
neighbours found, by plain arithmetic.
"""

from __future__ import annotations

import re
from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64

from sentrio.node.protocol.number import DIGITS, PADDED_DIGITS, parse_integer

MAX_UINT64: Final = (1 << 64) - 1
"""The greatest time, and the greatest sequence number."""
MAX_ID: Final = (1 << 128) - 1
"""The greatest ID."""

MAX_ID_BYTES: Final = 127
"""Longer texts are no IDs."""

_FAST_PATH_LIMIT: Final = 1 << 62
"""Smaller numbers are formatted by the fast path."""

_LENIENT: Final = re.compile(rb"[ \t\n\v\f\r]*([+-]?)([0-9]+)")
"""What strtoull reads. Redis falls back to it for numbers that are not in their shortest form."""

_SEQUENCE_SUFFIXES: Final = [b"-%d" % number for number in range(1000)]


def join_id(time: int, sequence: int) -> int:
    """Return the ID of a time and a sequence number."""
    return time << 64 | sequence


def format_id(identifier: int) -> bytes:
    """Return the text of an ID: its two halves, joined by a hyphen."""
    return format_id_parts(identifier >> 64, identifier & MAX_UINT64)


def format_id_parts(time: int, sequence: int) -> bytes:
    """Return the text of the ID with this time and sequence number."""
    if time < _FAST_PATH_LIMIT and sequence < 1000:
        upper: i64 = time
        head: i64 = upper // 1_000_000
        if 1_000_000 <= head < 1_000_000_000:
            # The usual length, for times of these decades.
            out = BytesWriter()
            out.write(DIGITS[head // 1_000_000])
            out.write(PADDED_DIGITS[head // 1000 % 1000])
            out.write(PADDED_DIGITS[head % 1000])
            out.write(PADDED_DIGITS[upper // 1000 % 1000])
            out.write(PADDED_DIGITS[upper % 1000])
            out.write(_SEQUENCE_SUFFIXES[sequence])
            return out.getvalue()
    return b"%d-%d" % (time, sequence)


def parse_id_part(text: bytes) -> int | None:
    """Return the number in one half of an ID, or None (``string2ull`` in util.c)."""
    number = parse_integer(text)
    if number is not None:
        return number if number >= 0 else None
    match = _LENIENT.fullmatch(text)
    if match is None:
        return None
    number = int(match.group(2))
    if number > MAX_UINT64:
        return None
    return -number & MAX_UINT64 if match.group(1) == b"-" else number


def parse_id(text: bytes, default_sequence: int) -> int | None:
    """Return the ID in a text, or None. `default_sequence` is the sequence number if there is only
    a time.

    The forms "-", "+" and "5-*" are the caller's concern (``streamGenericParseIDOrReply``).
    """
    if len(text) > MAX_ID_BYTES:
        return None
    time, hyphen, sequence = text.partition(b"\0")[0].partition(b"-")
    upper = parse_id_part(time)
    if upper is None:
        return None
    if not hyphen:
        return join_id(upper, default_sequence)
    lower = parse_id_part(sequence)
    return None if lower is None else join_id(upper, lower)
