"""Recognizes mass insertion, during which automatic rewrites of the append-only file wait.

A log of new keys holds little that a rewrite could drop. Rewriting it whenever it has doubled would
write the data up to twice more, while the server is busiest. One rewrite at the end costs less, and
leaves all keys in the base file, which loads faster than commands do.
"""

from __future__ import annotations

from typing import Final

# Mass insertion lasts while the data keep growing by this much within this time.
MIN_GROWTH_BYTES: Final = 2 << 20
MAX_GAP_NS: Final = 2_000_000_000
MAX_LOG_FACTOR: Final = 2
"""A log is rewritten in any case once it is this many times as large as the data in memory."""


class MassInsertion:
    """Watches the size of the data while a rewrite is due."""

    def __init__(self) -> None:
        self._data_bytes = 0  # the lowest size since the data last grew by MIN_GROWTH_BYTES
        self._until_ns = 0

    def postpones_rewrite(self, now_ns: int, data_bytes: int, log_bytes: int) -> bool:
        """Note the current sizes, and return whether the rewrite should wait."""
        if data_bytes >= self._data_bytes + MIN_GROWTH_BYTES:
            self._data_bytes, self._until_ns = data_bytes, now_ns + MAX_GAP_NS
        self._data_bytes = min(self._data_bytes, data_bytes)
        return now_ns < self._until_ns and log_bytes < MAX_LOG_FACTOR * data_bytes
