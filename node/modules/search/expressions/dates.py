"""Functions of Unix times in seconds. They use UTC, and return null for an invalid argument."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Final

from sentrio.node.modules.search.expressions.values import Value, require_string, to_number

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
MAX_FORMAT_BYTES: Final = 256
_DIRECTIVE: Final = re.compile("%.")
# Directives that C's strptime supports and Python's does not, with their replacements.
_SHORTHANDS: Final = {
    "%F": "%Y-%m-%d",
    "%T": "%H:%M:%S",
    "%D": "%m/%d/%y",
    "%R": "%H:%M",
    "%e": "%d",
}

PARTS: Final[dict[bytes, Callable[[datetime], float]]] = {
    b"minute": lambda date: date.replace(second=0).timestamp(),
    b"hour": lambda date: date.replace(minute=0, second=0).timestamp(),
    b"day": lambda date: date.replace(hour=0, minute=0, second=0).timestamp(),
    b"month": lambda date: date.replace(day=1, hour=0, minute=0, second=0).timestamp(),
    b"dayofweek": lambda date: date.isoweekday() % 7,
    b"dayofmonth": lambda date: date.day,
    b"dayofyear": lambda date: date.timetuple().tm_yday - 1,
    b"monthofyear": lambda date: date.month - 1,
    b"year": lambda date: date.year,
}


def _to_date(value: Value) -> datetime | None:
    seconds = to_number(value)
    try:
        return None if seconds is None else EPOCH + timedelta(seconds=int(seconds))
    except (OverflowError, ValueError):
        return None


def _expand(pattern: bytes, directives: dict[str, str]) -> str:
    if len(pattern) > MAX_FORMAT_BYTES:
        raise ValueError("the format is too long")
    return _DIRECTIVE.sub(lambda match: directives.get(match[0], match[0]), pattern.decode())


def make_function(part: Callable[[datetime], float]) -> Callable[[Value], Value]:
    """Wrap a function from PARTS to take a Unix time, and to return null for an invalid time."""

    def apply(value: Value) -> Value:
        date = _to_date(value)
        return None if date is None or date < EPOCH else float(part(date))

    return apply


def format_time(value: Value, pattern: Value = b"%FT%TZ") -> Value:
    """Format a time like strftime."""
    pattern = require_string("timefmt", pattern)
    if (date := _to_date(value)) is None:
        return None
    try:
        # Expand %s here, because the C library would apply the local time zone to it.
        return date.strftime(_expand(pattern, {"%s": f"{date.timestamp():.0f}"})).encode() or None
    except ValueError:
        return None


def parse_time(text: Value, pattern: Value) -> Value:
    """Parse a time like strptime. As in Redis, an offset from UTC has no effect."""
    text, pattern = require_string("parsetime", text), require_string("parsetime", pattern)
    try:
        expanded = _expand(pattern, _SHORTHANDS)
        return datetime.strptime(text.decode(), expanded).replace(tzinfo=UTC).timestamp()
    except (ValueError, re.error):
        return None
