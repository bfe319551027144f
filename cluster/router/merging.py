"""Collects the replies to the parts of a request, and merges them into one."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

from sentrio.cluster.router.dispatcher import SKIPPED
from sentrio.cluster.router.encoded import (
    NULLS,
    read_items,
    read_number,
    read_text,
    write_items,
    write_number,
)
from sentrio.cluster.router.guard import Client
from sentrio.cluster.router.subscriptions import EVENT_CHANNELS
from sentrio.cluster.router.upstream import (
    DISCARDED,
)
from sentrio.node.engine.command import Command
from sentrio.node.protocol.replies import ERROR

# Merges the encoded replies of all parts, none of which is an error.
Merge = Callable[[list[bytes]], bytes]
# Requests, each with the slot whose owner executes it.
Parts = list[tuple[int, list[bytes]]]


class ReplyCollector:
    """The replies to the parts of a request. ``on_end`` gets the merged one, or the first error.

    If long arrays are concatenated, ``on_chunks`` gets the result instead, unless it is None.
    """

    __slots__ = (
        *("client", "on_end", "on_chunks", "size", "parts", "missing", "merge"),
        *("one_success_suffices", "_chunks"),
    )

    def __init__(
        self, client: Client, count: int, merge: Merge, on_end: Callable[[bytes], None]
    ) -> None:
        self.client = client
        self.on_end = on_end
        self.size = 0  # bytes of the parts so far
        self.parts: list[bytes] = [b""] * count
        self.missing = count
        self.merge = merge
        self.one_success_suffices = False  # one part that succeeds is enough
        self.on_chunks: Callable[[list[bytes]], None] | None = None
        self._chunks: dict[int, list[bytes]] = {}  # what follows the first chunk of a long part

    def take_chunks(self, number: int, chunks: list[bytes]) -> None:
        """Take a long reply to one part."""
        if self.on_chunks is None or self.merge is not concatenate or chunks[0][:1] != b"*":
            self.take(number, b"".join(chunks))
            return
        self._chunks[number] = chunks[1:]
        self.size += sum(map(len, chunks[1:]))
        self.take(number, chunks[0])

    def take(self, number: int, wire: bytes) -> None:
        """Take the reply to one part. If that is SKIPPED, the part is left out."""
        self.size += len(wire)
        self.parts[number] = wire if self.client.admit(self.size) else DISCARDED
        self.missing -= 1
        if self.missing:
            return
        if self._chunks and self.on_chunks is not None:
            if all(part[:1] == b"*" or part == SKIPPED for part in self.parts):
                self.on_chunks(_chain_arrays(self.parts, self._chunks))
                return
            self.one_success_suffices = False  # the long parts are incomplete in `parts`
        self.parts = [part for part in self.parts if part != SKIPPED] or [SKIPPED]
        errors = [part for part in self.parts if part[0] == ERROR]
        # For SCRIPT KILL, prefer the error of the node that is running the script.
        errors.sort(key=lambda error: error.startswith(b"-NOTBUSY"))
        if errors and (not self.one_success_suffices or len(errors) == len(self.parts)):
            self.on_end(errors[0])
        else:
            self.on_end(self.merge([part for part in self.parts if part[0] != ERROR]))


def merge_sum(parts: list[bytes]) -> bytes:
    return b":%d\r\n" % sum(map(read_number, parts))


def merge_min(parts: list[bytes]) -> bytes:
    return b":%d\r\n" % min(map(read_number, parts))


def merge_max(parts: list[bytes]) -> bytes:
    return b":%d\r\n" % max(map(read_number, parts))


def take_first(parts: list[bytes]) -> bytes:
    return parts[0]


def concatenate(parts: list[bytes]) -> bytes:
    """Join arrays. Of other replies, return the first."""
    if parts[0][0] not in b"*~%":
        return parts[0]
    if all(part[:1] == b"*" for part in parts):
        return b"".join(_chain_arrays(parts, {}))
    return write_items([item for part in parts for item in read_items(part)])


def _chain_arrays(parts: list[bytes], rests: dict[int, list[bytes]]) -> list[bytes]:
    """Return the chunks of one array with the items of all. ``rests`` continue ``parts``."""
    count = 0
    chunks: list[bytes] = []
    for number, part in enumerate(parts):
        if part != SKIPPED:
            head, _, items = part.partition(b"\r\n")
            count += max(int(head[1:]), 0)
            chunks += [items, *rests.get(number, ())]
    return [b"*%d\r\n" % count, *chunks]


def merge_logical_and(parts: list[bytes]) -> bytes:
    """Return the least number, or the least of each position in arrays."""
    if parts[0][0] != ord("*"):
        return merge_min(parts)
    return write_items(
        [merge_min(list(each)) for each in zip(*map(read_items, parts), strict=True)]
    )


def merge_union(parts: list[bytes]) -> bytes:
    return write_items(list(dict.fromkeys(item for part in parts for item in read_items(part))))


def merge_counts(parts: list[bytes]) -> bytes:
    """Add the numbers that follow the names, which are the same in all parts."""
    columns = list(zip(*map(read_items, parts), strict=True))
    return write_items(
        [merge_sum(list(column)) if at % 2 else column[0] for at, column in enumerate(columns)],
        parts[0],
    )


def merge_subscribers(parts: list[bytes]) -> bytes:
    """Merge PUBSUB NUMSUB. A subscriber to keyspace events is at every master, and counts once."""
    items = read_items(merge_counts(parts))
    counts = list(zip(*map(read_items, parts), strict=True))
    for at in range(1, len(items), 2):
        if read_text(items[at - 1]).startswith(EVENT_CHANNELS):
            repeated = (len(parts) - 1) * min(map(read_number, counts[at]))
            items[at] = write_number(read_number(items[at]) - repeated)
    return write_items(items, parts[0])


def merge_patterns(parts: list[bytes]) -> bytes:
    """Merge PUBSUB NUMPAT, for which the nodes give a router the digests of their patterns."""
    return write_number(len({item for part in parts for item in read_items(part)}))


def choose_any(parts: list[bytes]) -> bytes:
    found = [part for part in parts if part not in NULLS]
    return random.choice(found) if found else parts[0]


MERGES: Final[dict[str, Merge]] = {
    "agg_sum": merge_sum,
    "agg_min": merge_min,
    "agg_max": merge_max,
    "agg_logical_and": merge_logical_and,
    "all_succeeded": take_first,
    "one_succeeded": take_first,
}


def find_merge(command: Command, default: Merge) -> Merge:
    """Return how the command's tips say that replies are merged."""
    for tip in command.spec.tips:
        if tip.startswith("response_policy:"):
            return MERGES.get(tip.partition(":")[2], default)
    return default
