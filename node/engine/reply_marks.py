"""Marks on the replies that depend on the data, so that they can be held until it is committed.

Under synchronous replication or ``appendfsync always`` (``Engine.marks_replies``), the engine marks
each reply that has read or written data. Before marked replies are sent, they must be confirmed
(:class:`sentrio.node.server.confirmer.Confirmer`). If that fails, the marks tell which replies to
replace by errors. Replies to PING, INFO and the like are never marked.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

# How a reply depends on the data, as bits.
ACCESS_READ: Final = 1 << 0  # the reply may reveal a change that is not committed
ACCESS_WRITE: Final = 1 << 1  # the reply's command may have changed data
ACCESS_MESSAGE: Final = 1 << 2  # a pushed message, which may reveal a change
ACCESS_UNCONFIRMED: Final = 1 << 3  # the replicas can no longer confirm the reply's data
ACCESS_DURABLE: Final = 1 << 4  # the data must be on the disks of all in-sync members
ACCESS_COMMITTED: Final = 1 << 5  # the reply has read keys whose changes are all committed


class ReplyMarks:
    """The marks on one client's ``Session.out``, as runs of items with the same ACCESS_... bits.

    >>> marks = ReplyMarks()
    >>> for index, access in enumerate([ACCESS_READ, ACCESS_READ, ACCESS_WRITE]):
    ...     marks.add(access, index, index + 1)
    >>> marks.take()
    [(1, 0, 2), (2, 2, 3)]
    """

    __slots__ = ("next", "combined", "was_used", "_runs", "_access", "_start", "_end")

    def __init__(self) -> None:
        self.next = 0  # the ACCESS_... bits for the reply that will be queued next
        self.combined = 0  # the union of the bits of all marks; 0 if there are no marks
        self.was_used = False  # the client has read or written data on a master
        self._runs: list[tuple[int, int, int]] = []
        # The last run is kept in these fields, so that a batch with a single run allocates nothing.
        self._access = 0
        self._start = 0
        self._end = 0

    def add(self, access: int, start: int, end: int) -> None:
        """Mark ``Session.out[start:end]``. The range is empty for a suppressed reply."""
        if access != self._access or start != self._end:
            if self._access:
                self._runs.append((self._access, self._start, self._end))
            self.combined |= access
            self._access = access
            self._start = start
        self._end = end

    def add_reply(self, start: int, end: int) -> None:
        """Mark ``Session.out[start:end]``, the reply just queued, with the bits in ``next``."""
        self.add(self.next, start, end)
        self.next = 0
        self.was_used = True

    def take(self) -> list[tuple[int, int, int]]:
        """Remove and return all marks, as (access, start, end)."""
        runs = [*self._runs, (self._access, self._start, self._end)]
        self.clear()
        return runs

    def clear(self) -> None:
        """Remove all marks."""
        self.combined = self._access = 0
        if self._runs:
            self._runs = []
