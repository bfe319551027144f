"""The tally: a count for each item."""

from __future__ import annotations

from sentrio.node.protocol.number import MAX_INTEGER, MIN_INTEGER
from sentrio.node.structures.collection import Collection, Limits


class Tally(Collection):
    def __init__(self, limits: Limits) -> None:
        super().__init__(limits)
        self.counts: dict[bytes, int] = {}
        self.memory = 300  # in bytes; an estimate will do

    def __len__(self) -> int:
        return len(self.counts)

    def add(self, item: bytes, amount: int) -> int:
        """Return the item's new count. Raises ValueError if that exceeds 64 bits."""
        count = self.counts.get(item, 0) + amount
        if not MIN_INTEGER <= count <= MAX_INTEGER:
            raise ValueError("count out of range")
        if item not in self.counts:
            self.memory += 100 + len(item)
        self.counts[item] = count
        return count

    def copy(self) -> Tally:
        other = Tally(self.limits)
        other.counts = self.counts.copy()
        other.memory = self.memory
        return other
