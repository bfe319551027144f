"""Parses and formats times and durations for operators. All times are in Unix milliseconds."""

from __future__ import annotations

import datetime as dt
import re
import time
from typing import Final

LATEST: Final = "latest"
UNIT_SECONDS: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400}
DURATION: Final = re.compile(r"(\d{1,9}(?:\.\d+)?)([smhd])")
UNIX_SECONDS: Final = re.compile(r"\d{9,10}(\.\d+)?")
EPOCH: Final = dt.datetime.fromtimestamp(0, dt.UTC)
MILLISECOND: Final = dt.timedelta(milliseconds=1)


def read_clock() -> int:
    """Return the current Unix time in milliseconds."""
    return time.time_ns() // 1_000_000


def parse_duration(text: str) -> float:
    """Parse a positive duration with a unit into seconds. Raises ValueError.

    >>> parse_duration("90s"), parse_duration("1.5h")
    (90.0, 5400.0)
    """
    match = DURATION.fullmatch(text)
    if match is None or not float(match[1]):
        raise ValueError(f"'{text}' is not a duration, such as 90s, 15m, 12h or 7d.")
    return float(match[1]) * UNIT_SECONDS[match[2]]


def parse_time(text: str, now: int) -> int | None:
    """Return the time that ``text`` names, or None for LATEST. Raises ValueError.

    A time without a zone is local.

    >>> parse_time("2030-01-01T00:00:00.001Z", 0), parse_time("1893456000.25", 0)
    (1893456000001, 1893456000250)
    >>> parse_time("2m ago", 500_000), parse_time("latest", 0)
    (380000, None)
    """
    if text == LATEST:
        return None
    if text.endswith(" ago"):
        return now - round(parse_duration(text.removesuffix(" ago")) * 1000)
    if UNIX_SECONDS.fullmatch(text):
        seconds, _, fraction = text.partition(".")
        return int(seconds + fraction[:3].ljust(3, "0"))
    try:
        return (dt.datetime.fromisoformat(text).astimezone() - EPOCH) // MILLISECOND
    except ValueError:
        raise ValueError(
            f"'{text}' is not a time. Write it like 2030-01-31T12:00:00Z, like '5m ago', as Unix "
            f"seconds, or as {LATEST}."
        ) from None


def split_occurrence(text: str) -> tuple[str, int]:
    """Split off the suffix that chooses among the occurrences of a time. It is 0 if absent.

    >>> split_occurrence("1893456000#2"), split_occurrence("latest")
    (('1893456000', 2), ('latest', 0))
    """
    time, _, number = text.partition("#")
    return (time, int(number)) if number.isdecimal() else (text, 0)


def format_time(milliseconds: int) -> str:
    """Return a time in a form that :func:`parse_time` reads back exactly.

    >>> format_time(1893456000001)
    '2030-01-01T00:00:00.001Z'
    """
    moment = EPOCH + milliseconds * MILLISECOND
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
