"""Lets a cursor find the key that a document ID stood for when the cursor was opened.

An index reuses the IDs of deleted documents. So for each open cursor, it logs the documents that
are removed.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from sentrio.node.module_api import ReplyError, Server

MAX_LOGS: Final = 4096  # a shard has a log for each cursor of any node
ENTRY_BYTES: Final = 120


@dataclass(slots=True)
class RemovalLog:
    """The first key that has lost each document ID since the log was opened."""

    clock: Callable[[], float]
    expires_at: float
    keys: dict[int, bytes] = field(default_factory=dict)
    memory: int = 0


class RemovalLogs:
    """The logs of one index. A log is identified by its cursor's token and by its number."""

    def __init__(self) -> None:
        self.memory = 0
        # The number of the next log. It has a random origin, so that it differs between shards,
        # and advances only with each removal. A forked child that repeats the call of `open` thus
        # finds the log that its parent has opened.
        self._number: int | None = None
        self._logs: dict[tuple[int, int], RemovalLog] = {}

    def open(self, server: Server, token: int, seconds: float) -> int:
        """Open a log that expires after ``seconds``, and return its number.

        Raises ReplyError if there are too many logs.
        """
        self._drop_expired()
        if len(self._logs) >= MAX_LOGS:
            raise ReplyError(
                f"The index has {MAX_LOGS} open cursors. Close some with FT.CURSOR DEL, or open "
                "them with a lower MAXIDLE"
            )
        if self._number is None:
            self._number = server.random.getrandbits(62)
        log = RemovalLog(server.monotonic, server.monotonic() + seconds)
        self._logs.setdefault((token, self._number), log)
        return self._number

    def renew(self, token: int, number: int, seconds: float) -> RemovalLog | None:
        """Return a log and let it expire after ``seconds``. Return None if it does not exist."""
        log = self._logs.get((token, number))
        if log is not None:
            log.expires_at = log.clock() + seconds
        return log

    def close(self, token: int) -> None:
        """Drop the logs of a cursor."""
        for name in [name for name in self._logs if name[0] == token]:
            self.memory -= self._logs.pop(name).memory

    def note_removal(self, doc: int, key: bytes) -> None:
        """Record that a key has lost its document ID."""
        if self._number is not None:
            self._number += 1
        if not self._logs:
            return
        self._drop_expired()
        for log in self._logs.values():
            if doc not in log.keys:
                log.keys[doc] = key
                log.memory += ENTRY_BYTES + len(key)
                self.memory += ENTRY_BYTES + len(key)

    def _drop_expired(self) -> None:
        for name in [name for name, log in self._logs.items() if log.clock() > log.expires_at]:
            self.memory -= self._logs.pop(name).memory
