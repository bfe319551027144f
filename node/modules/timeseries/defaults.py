"""Parses the directives whose values are more than a number or a choice.

This file is imported when a server starts, so it imports none of the implementation.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final, NamedTuple

from sentrio.node.module_api import parse_float, parse_integer

MIN_CHUNK_BYTES: Final = 48
MAX_CHUNK_BYTES: Final = 1048576
MAX_DURATION_MS: Final = 2**63 - 1
UNITS_MS: Final = {"m": 1, "s": 1000, "M": 60_000, "h": 3_600_000, "d": 86_400_000}
RULE: Final = re.compile(
    r"((?i:avg|sum|min|max|range|count|countnan|countall|first|last|twa|(?:std|var)\.[ps]))"
    r"((?::[0-9]{1,19}[msMhd]){2,3})"
)


class DefaultRule(NamedTuple):
    """A rule of `ts-compaction-policy`. ``aggregator`` is in upper case, and times are in ms."""

    aggregator: bytes
    duration: int
    retention: int
    alignment: int = 0

    def name_destination(self, key: bytes) -> bytes:
        """Return the key to which the rule of a source writes."""
        name = b"%b_%b_%d" % (key, self.aggregator, self.duration)
        return b"%b_%d" % (name, self.alignment) if self.alignment else name


@lru_cache(maxsize=4)
def parse_default_rules(text: str) -> tuple[DefaultRule, ...]:
    """Return the rules of `ts-compaction-policy`. Raises ValueError.

    >>> [rule.name_destination(b"cpu") for rule in parse_default_rules("max:1M:1h;twa:1d:0m:6h")]
    [b'cpu_MAX_60000', b'cpu_TWA_86400000_21600000']
    """
    rules: list[DefaultRule] = []
    for part in filter(None, text.split(";")):
        found = RULE.fullmatch(part)
        words = found[2].split(":")[1:] if found else []
        times = [int(word[:-1]) * UNITS_MS[word[-1]] for word in words]
        if not found or times[0] == 0 or max(times) > MAX_DURATION_MS:
            raise ValueError(
                f"the rule '{part}' is invalid. Write rules as in avg:1h:30d;max:1M:1d"
            )
        rules.append(DefaultRule(found[1].upper().encode(), *times))
    return tuple(rules)


def check_default_rules(text: str) -> None:
    """Raise ValueError unless a text is a valid `ts-compaction-policy`."""
    parse_default_rules(text)


def is_chunk_size(size: int) -> bool:
    """Return whether a series may have chunks of so many bytes."""
    return size % 8 == 0 and MIN_CHUNK_BYTES <= size <= MAX_CHUNK_BYTES


def check_chunk_size(text: str) -> None:
    """Raise ValueError unless a text is a valid `ts-chunk-size-bytes`."""
    if not is_chunk_size(parse_integer(text.encode()) or 0):
        raise ValueError(f"must be a multiple of 8 from {MIN_CHUNK_BYTES} to {MAX_CHUNK_BYTES}")


def check_difference(text: str) -> None:
    """Raise ValueError unless a text is a valid `ts-ignore-max-val-diff`."""
    number = parse_float(text.encode())
    if number is None or number < 0:
        raise ValueError("must be a number from 0 on")
