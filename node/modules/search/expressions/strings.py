"""Functions of strings. Offsets and lengths are in bytes."""

from __future__ import annotations

import re
from math import isfinite
from typing import Final

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.expressions.values import (
    Value,
    require_string,
    to_number,
    to_string,
)

MAX_SPLIT_PARTS: Final = 1024
# Without this limit, each APPLY could multiply the length of the previous APPLY's result.
MAX_FORMATTED_BYTES: Final = 1 << 20
MAX_SPECIFIERS: Final = 1024
MAX_MATCHED_BYTES: Final = 1 << 18  # limits the quadratic time of counting overlapping occurrences
_SPECIFIER: Final = re.compile(rb"%(.?)", re.DOTALL)


def to_lower(value: Value) -> Value:
    return value.lower() if isinstance(value, bytes) else None


def to_upper(value: Value) -> Value:
    return value.upper() if isinstance(value, bytes) else None


def measure_length(text: Value) -> Value:
    return float(len(require_string("strlen", text)))


def has_prefix(text: Value, prefix: Value) -> Value:
    return float(
        require_string("startswith", text).startswith(require_string("startswith", prefix))
    )


def count_occurrences(text: Value, part: Value) -> Value:
    """Return how often ``part`` occurs. Occurrences may overlap."""
    text, part = require_string("contains", text), require_string("contains", part)
    if not part or part[:1] not in part[1:]:  # no overlap is possible
        return float(text.count(part))
    count, at = 0.0, -1
    while (at := text.find(part, at + 1)) >= 0:
        count += 1
        if count * len(part) > MAX_MATCHED_BYTES:
            raise ReplyError("Too many occurrences in function 'contains'")
    return count


def take_substring(text: Value, offset: Value, length: Value) -> Value:
    """Return a part of a string. A negative offset or length counts from the end."""
    text = require_string("substr", text)
    if not (isinstance(offset, float) and isinstance(length, float) and isfinite(offset + length)):
        raise ReplyError("Invalid type for an argument in function 'substr': expected a number")
    return text[int(offset) :][: int(length)]


def split(text: Value, separators: Value = b",", padding: Value = b" ") -> Value:
    """Split at each of ``separators``, strip ``padding``, and drop the empty parts."""
    text, separators, padding = (
        require_string("split", each) for each in (text, separators, padding)
    )
    first = separators[:1]
    text = text.translate(bytes.maketrans(separators, first * len(separators)))
    parts = text.split(first, MAX_SPLIT_PARTS)[:MAX_SPLIT_PARTS] if first else [text]
    return tuple(stripped for part in parts if (stripped := part.strip(padding)))


def format_values(pattern: Value, *values: Value) -> Value:
    """Replace each ``%s`` with the next value."""
    pattern = require_string("format", pattern)
    texts = [b"(null)" if value is None else to_string(value) for value in reversed(values)]
    if (
        sum(map(len, texts), len(pattern)) > MAX_FORMATTED_BYTES
        or pattern.count(b"%") > MAX_SPECIFIERS
    ):
        raise ReplyError("The result of function 'format' is too long")

    def substitute(match: re.Match[bytes]) -> bytes:
        if match[1] == b"%":
            return b"%"
        if not match[1]:
            raise ReplyError("Bad format string!")
        if not texts:
            raise ReplyError("Not enough arguments for format")
        if match[1] != b"s":
            raise ReplyError("Unknown format specifier passed")
        return texts.pop()

    return _SPECIFIER.sub(substitute, pattern)


def parse_number(value: Value) -> Value:
    """Convert a value to a number, or raise ReplyError."""
    if (number := to_number(value)) is None:
        raise ReplyError(b"to_number: cannot convert string '%b'" % to_string(value))
    return number
