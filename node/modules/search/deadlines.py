"""The times at which documents change without a write, because they or their fields expire."""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from typing import Final

from sentrio.node.modules.search.fields.base import Container

ENTRY_BYTES: Final = 140
MIN_COMPACTED_ENTRIES: Final = 64


class Deadlines:
    """A priority queue of keys by Unix milliseconds. A key may come up early, but never late."""

    def __init__(self) -> None:
        self._entries: dict[bytes, tuple[int, bytes]] = {}
        self._heap: list[tuple[int, bytes]] = []  # those, and obsolete ones

    def schedule(self, key: bytes, deadline: int | None) -> None:
        """Set or clear a key's deadline. Extending a TTL, the usual change, costs nothing."""
        if deadline is None:
            self._entries.pop(key, None)
        elif key not in self._entries or deadline < self._entries[key][0]:
            entry = self._entries[key] = deadline, key
            heappush(self._heap, entry)
        if len(self._heap) > 2 * len(self._entries) + MIN_COMPACTED_ENTRIES:
            self._heap = list(self._entries.values())
            heapify(self._heap)

    def is_due(self, now: int) -> bool:
        """Return whether the first key should be examined."""
        return bool(self._heap) and self._heap[0][0] <= now

    def pop(self) -> bytes:
        """Remove and return the first key. The caller must schedule it again."""
        _, key = heappop(self._heap)
        self._entries.pop(key, None)
        return key

    def list_containers(self) -> list[Container]:
        return [self._entries, self._heap]

    @property
    def memory(self) -> int:
        return ENTRY_BYTES * len(self._heap)
