"""Merges the nodes' replies to the parts of a request into the reply of a single server."""

# Compiled by mypyc with -O2.
from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

from sentrio.cluster.router.encoded import (
    NULLS,
    read_items,
    read_number,
    write_items,
    write_number,
)
from sentrio.cluster.router.upstream.errors import SKIPPED
from sentrio.node.engine.command import Command

# Merges the encoded replies to a request that was sent to several nodes. None of the replies is an
# error.
Merge = Callable[[list[bytes]], bytes]
# Requests, each with the slot whose owner executes it.
Parts = list[tuple[int, list[bytes]]]


def merge_sum(parts: list[bytes]) -> bytes:
    return b":%d\r\n" % sum(map(read_number, parts))


def merge_min(parts: list[bytes]) -> bytes:
    return _merge_numbers(min, parts)


def merge_max(parts: list[bytes]) -> bytes:
    return _merge_numbers(max, parts)


def _merge_numbers(choose: Callable[[list[int]], int], parts: list[bytes]) -> bytes:
    """Apply ``choose`` to integer replies, or element by element to arrays of integers."""
    if parts[0][0] != ord("*"):
        return write_number(choose([read_number(part) for part in parts]))
    columns = zip(*map(read_items, parts), strict=True)
    return write_items([_merge_numbers(choose, list(column)) for column in columns])


def take_first(parts: list[bytes]) -> bytes:
    return parts[0]


def concatenate(parts: list[bytes]) -> bytes:
    """Concatenate aggregate replies into one array. For any other type, return the first reply."""
    if parts[0][0] not in b"*~%":
        return parts[0]
    if all(part[:1] == b"*" for part in parts):
        return b"".join(chain_arrays(parts, {}))
    return write_items([item for part in parts for item in read_items(part)])


def chain_arrays(parts: list[bytes], rests: dict[int, list[bytes]]) -> list[bytes]:
    """Concatenate encoded arrays, and return the result as a list of chunks.

    If a part is only the first chunk of its array, ``rests`` has the other chunks under its index.
    """
    count = 0
    chunks: list[bytes] = []
    for number, part in enumerate(parts):
        if part != SKIPPED:
            head, _, items = part.partition(b"\r\n")
            count += max(int(head[1:]), 0)
            chunks += [items, *rests.get(number, ())]
    return [b"*%d\r\n" % count, *chunks]


def merge_union(parts: list[bytes]) -> bytes:
    return write_items(list(dict.fromkeys(item for part in parts for item in read_items(part))))


def merge_subscribers(parts: list[bytes]) -> bytes:
    """Merge PUBSUB NUMSUB or SHARDNUMSUB.

    For each channel, a node gives a router the name, its own subscribers, and those of all routers.
    """
    columns = list(zip(*map(read_items, parts), strict=True))
    items: list[bytes] = []
    for at in range(0, len(columns), 3):
        count = sum(map(read_number, columns[at + 1])) + max(map(read_number, columns[at + 2]))
        items += [columns[at][0], write_number(count)]
    return write_items(items)


def merge_patterns(parts: list[bytes]) -> bytes:
    """Merge PUBSUB NUMPAT, for which the nodes give a router the digests of their patterns."""
    return write_number(len({item for part in parts for item in read_items(part)}))


def merge_last_save(parts: list[bytes]) -> bytes:
    """Merge LASTSAVE: the oldest time, which stands still until BGSAVE has succeeded everywhere.

    Otherwise it would rise as soon as the master with the oldest snapshot had finished.
    """
    reports = [[read_number(item) for item in read_items(part)] for part in parts]
    is_saving = any(is_open for _, _, is_open in reports)
    return write_number(min(before if is_saving else last for last, before, _ in reports))


def choose_any(parts: list[bytes]) -> bytes:
    found = [part for part in parts if part not in NULLS]
    return random.choice(found) if found else parts[0]


MERGES: Final[dict[str, Merge]] = {
    "agg_sum": merge_sum,
    "agg_min": merge_min,
    "agg_max": merge_max,
    "agg_logical_and": merge_min,
    "all_succeeded": take_first,
    "one_succeeded": take_first,
    # The names above are Redis's response policies. These are for what it calls "special".
    "last_save": merge_last_save,
    "any": choose_any,
    "union": merge_union,
    "subscribers": merge_subscribers,
    "patterns": merge_patterns,
}


def find_merge(command: Command, default: Merge) -> Merge:
    """Return the merge function that the command declares, or ``default``."""
    return MERGES.get(command.spec.merge, default)
