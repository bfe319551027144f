"""The backlog: the most recent part of the replication stream, in memory.

A position is the number of bytes of the stream before it. So ``end`` is Redis's
``master_repl_offset``, and a replica that has everything up to ``end`` sends PSYNC with the offset
``end + 1``. All replicas are fed from the same backlog, and each replica has only its own position
(like the shared replication buffer of Redis 7).
"""

# Compiled by mypyc.
from __future__ import annotations

from bisect import bisect_right
from typing import Final

# Appended data are joined into an immutable block once they reach this size.
BLOCK_BYTES: Final = 16 * 1024


class Backlog:
    """The bytes of the stream from position ``start`` to ``end``.

    These are the last ``size`` bytes, or more while a replica still needs them: see :meth:`trim`.

    >>> backlog = Backlog(size=1024, end=100)
    >>> backlog.append(b"PING")
    >>> backlog.end, backlog.holds(99), backlog.read(102, limit=16)
    (104, False, b'NG')
    """

    __slots__ = ("size", "start", "end", "_blocks", "_positions", "_tail", "_tail_start")

    def __init__(self, size: int, end: int = 0) -> None:
        self.size = size  # bytes to keep at least (repl-backlog-size)
        self.start = end  # position of the oldest byte kept
        self.end = end  # position after the newest byte: the replication offset
        # Blocks in order, and the position at which each begins.
        self._blocks: list[bytes] = []
        self._positions: list[int] = []
        # The newest bytes, from `_tail_start` to `end`, which are not a block yet.
        self._tail: list[bytes] = []
        self._tail_start = end

    def __len__(self) -> int:
        return self.end - self.start

    def append(self, data: bytes) -> None:
        """Append to the stream."""
        self._tail.append(data)
        self.end += len(data)
        if self.end - self._tail_start >= BLOCK_BYTES:
            self._blocks.append(b"".join(self._tail))
            self._positions.append(self._tail_start)
            self._tail = []
            self._tail_start = self.end

    def holds(self, position: int) -> bool:
        """Return whether the backlog has all data from ``position`` on, for a partial resync."""
        return self.start <= position <= self.end

    def read(self, position: int, limit: int) -> bytes:
        """Return at most ``limit`` bytes from ``position`` on, or b"" at the end.

        Raises ValueError if the position is outside the backlog.
        """
        if not self.holds(position):
            raise ValueError(f"position {position} is not in {self.start}..{self.end}")
        if position >= self._tail_start:
            at = position - self._tail_start
            self._tail = [b"".join(self._tail)]
            return self._tail[0][at : at + limit]
        i = bisect_right(self._positions, position) - 1
        at = position - self._positions[i]
        block = self._blocks[i]
        if at or len(block) > limit:
            return block[at : at + limit]
        parts = [block]
        taken = len(block)
        for block in self._blocks[i + 1 :]:
            if taken + len(block) > limit:
                break
            parts.append(block)
            taken += len(block)
        return b"".join(parts)

    def ends_with(self, data: bytes) -> bool:
        """Return whether the backlog's last bytes are ``data``."""
        if self._tail and self._tail[-1] == data:
            return True
        start = position = self.end - len(data)
        while self.start <= position < self.end:
            chunk = self.read(position, len(data))
            if not data.startswith(chunk, position - start):
                return False
            position += len(chunk)
        return position == self.end

    def trim(self, needed: int) -> None:
        """Free the oldest blocks that exceed ``size`` and that no replica still needs.

        ``needed`` is the lowest position that a replica still has to read from.
        """
        keep_from = min(self.end - self.size, needed)
        count = 0
        while count < len(self._blocks):
            following = (
                self._positions[count + 1] if count + 1 < len(self._blocks) else self._tail_start
            )
            if following > keep_from:
                break
            self.start = following
            count += 1
        if count:
            del self._blocks[:count]
            del self._positions[:count]

    def resize(self, size: int) -> None:
        """Change the number of bytes to keep. The next trim applies it."""
        self.size = size

    @property
    def memory(self) -> int:
        """Approximate memory use in bytes."""
        return self.end - self.start + 96 * (len(self._blocks) + 1)
