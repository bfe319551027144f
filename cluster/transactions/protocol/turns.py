"""Checks that interleaved plans have the same effect as if they ran one after the other.

Each plan of a transaction has a *turn*, its place in the serial order. The steps for one slot are
executed in the order in which they are created. So the result equals the serial result, unless a
plan creates a step after a later plan has created a conflicting step. This is timestamp ordering
(Bernstein and Goodman, 1981), with turns as the timestamps.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.transactions.protocol.shortcuts import INTERLEAVING, ShortcutFailed

MESSAGES: Final = -1  # a pseudo-slot for published messages, so that they keep their order


class Turns:
    """The last turn that has read each slot, and the last that has written it.

    A transaction may interleave the plans of several requests. A plan's *turn* is its position in
    the order in which the requests must appear to run.

    >>> turns = Turns()
    >>> turns.current = 1
    >>> turns.use(7, is_write=False)
    >>> turns.current = 0
    >>> turns.use(7, is_write=False)
    >>> turns.use(7, is_write=True)
    Traceback (most recent call last):
    sentrio.cluster.transactions.protocol.shortcuts.ShortcutFailed: 2
    """

    __slots__ = ("current", "_readers", "_writers")

    def __init__(self) -> None:
        self.current = 0  # the running request's position in the required order
        self._readers: dict[int, int] = {}
        self._writers: dict[int, int] = {}

    def use(self, slot: int, is_write: bool) -> None:
        """Record that the current request uses a slot.

        Raises ShortcutFailed if a request that must appear to run later has already used the slot
        in a conflicting way.
        """
        turn = self.current
        if self._writers.get(slot, 0) > turn:
            raise ShortcutFailed(INTERLEAVING)
        is_read_later = self._readers.get(slot, 0) > turn
        if is_write:
            if is_read_later:
                raise ShortcutFailed(INTERLEAVING)
            self._writers[slot] = turn
        elif not is_read_later:
            self._readers[slot] = turn
