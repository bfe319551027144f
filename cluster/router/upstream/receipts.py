"""Passes on the positions of published messages, so that later messages cannot overtake them.

A node's reply to a request that has published comes with a receipt. The router sends the receipts
ahead of its next requests to other nodes, whose messages then depend on those positions.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.managed.feeds.frames import (
    RECEIPT,
    Positions,
    format_positions,
    parse_positions,
)

MAX_FEEDS: Final = 16_384  # beyond this, the feed that has been unused longest is forgotten


class Receipts:
    """The last position that this router's requests have caused in each feed of any router.

    ``count`` is the number of receipts so far.
    """

    def __init__(self) -> None:
        self.count = 0
        self._latest: dict[bytes, tuple[int, int]] = {}  # receipt number and position, oldest first

    def add(self, wire: bytes) -> None:
        """Record an encoded receipt."""
        self.count += 1
        latest = self._latest
        for feed, position in parse_positions(wire[len(RECEIPT) :]).items():
            latest[feed] = self.count, max(position, latest.pop(feed, (0, 0))[1])
            if len(latest) > MAX_FEEDS:
                del latest[next(iter(latest))]

    def make_request(self, known: int) -> list[bytes]:
        """Return the request that updates a node which has had the first ``known`` receipts."""
        positions: Positions = {}
        for feed in reversed(self._latest):
            number, position = self._latest[feed]
            if number <= known:
                break
            positions[feed] = position
        return [b"CLUSTER", b"COMPLETIONS", b"AFTER", format_positions(positions)]
