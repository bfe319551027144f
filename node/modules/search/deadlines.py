"""The times at which documents must be reindexed, because their keys or hash fields expire."""

# Compiled by mypyc.
from __future__ import annotations

from heapq import heapify, heappop, heappush
from typing import Final

from sentrio.node.modules.search.fields.base import Container

ENTRY_BYTES: Final = 140
MIN_COMPACTED_ENTRIES: Final = 64


class Deadlines:
    """A priority queue of keys by deadline, in Unix milliseconds.

    A key may become due before its actual deadline, but never after it.
    """

    def __init__(self) -> None:
        self._entries: dict[bytes, tuple[int, bytes]] = {}
        self._heap: list[tuple[int, bytes]] = []  # the current entries, plus obsolete entries

    def schedule(self, key: bytes, deadline: int | None) -> None:
        """Set or clear a key's deadline.

        Extending a TTL, the usual change, costs nothing: the key keeps its earlier place in the
        queue.
        """
        if deadline is None:
            self._entries.pop(key, None)
        elif key not in self._entries or deadline < self._entries[key][0]:
            entry = self._entries[key] = deadline, key
            heappush(self._heap, entry)
        if len(self._heap) > 2 * len(self._entries) + MIN_COMPACTED_ENTRIES:
            self._heap = list(self._entries.values())
            heapify(self._heap)

    def is_due(self, now: int) -> bool:
        """Return whether the earliest deadline in the queue has been reached."""
        return bool(self._heap) and self._heap[0][0] <= now

    def pop(self) -> bytes:
        """Remove and return the key with the earliest deadline. The caller must reschedule it."""
        _, key = heappop(self._heap)
        self._entries.pop(key, None)
        return key

    def list_containers(self) -> list[Container]:
        return [self._entries, self._heap]

    @property
    def memory(self) -> int:
        return ENTRY_BYTES * len(self._heap)
