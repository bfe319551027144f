"""Stream entry IDs: a timestamp in milliseconds and a sequence number, 64 bits each.

An ID is represented as one 128-bit integer with the timestamp in the upper half, so plain
arithmetic compares IDs and finds their successors.

>>> format_id(parse_id(b"1700-5", 0) + 1)
b'1700-6'
>>> format_id(join_id(1700, MAX_UINT64) + 1)
b'1701-0'
"""

# Compiled by mypyc.
from __future__ import annotations

import re
from typing import Final

from sentrio.node.protocol.number import parse_integer

MAX_UINT64: Final = (1 << 64) - 1
"""The maximum timestamp and the maximum sequence number."""
MAX_ID: Final = (1 << 128) - 1
"""The highest possible ID."""

MAX_ID_BYTES: Final = 127
"""Longer arguments are rejected as invalid IDs."""

_LENIENT: Final = re.compile(rb"[ \t\n\v\f\r]*([+-]?)([0-9]+)")
"""The syntax of strtoull, which Redis falls back to for numbers that are not in canonical form."""


def join_id(time: int, sequence: int) -> int:
    """Combine a timestamp and a sequence number into an ID."""
    return time << 64 | sequence


def format_id(identifier: int) -> bytes:
    """Format an ID as ``<ms>-<seq>``."""
    return b"%d-%d" % (identifier >> 64, identifier & MAX_UINT64)


def parse_id_part(text: bytes) -> int | None:
    """Parse one half of an ID, or return None if it is invalid (``string2ull`` in util.c)."""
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
    """Parse an ID, or return None if it is invalid (``streamGenericParseIDOrReply``).

    `default_sequence` is used if the text has only a timestamp. The caller must handle the special
    forms "-", "+" and "<ms>-*".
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
