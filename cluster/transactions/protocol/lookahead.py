"""Read-ahead for a transaction that repeatedly moves elements from one list to another.

A move between two slots has to read its element before it can push it. The workers of a job queue
repeat the same move, and such moves can share a transaction, so one read fetches the elements for
several moves. The list is locked, so the prefetched elements stay valid until the transaction
itself changes the list in another way.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.node.protocol.traits import PUSHES_LEFT, PUSHES_RIGHT, SHORTENS_LIST

MAX_MOVES: Final = 32  # the most moves for which one read prefetches elements
MAX_READ_BYTES: Final = 16 * 1024  # limits the prefetch, estimated from the last element's size
# Writes that leave a list key either a list or missing, so that it can still accept a move.
LIST_WRITES: Final = PUSHES_LEFT | PUSHES_RIGHT | SHORTENS_LIST


class Lookahead:
    r"""The prefetched elements for repeated moves from one list to another.

    ``items`` are encoded, in the order of popping. While there are items, it is known that the user
    may make the move and that the target list can accept it. ``moves`` is how many moves the next
    read should prefetch for.

    >>> ahead = Lookahead(source=1, target=2, from_left=False)
    >>> ahead.items = [b"$1\r\n7\r\n"]
    >>> ahead.note_write(1, PUSHES_LEFT), ahead.note_write(2, SHORTENS_LIST), len(ahead.items)
    (None, None, 1)
    >>> ahead.note_write(1, PUSHES_RIGHT), len(ahead.items)
    (None, 0)
    """

    __slots__ = ("items", "moves", "_source", "_target", "_far_push")

    def __init__(self, source: int, target: int, from_left: bool) -> None:
        """``source`` and ``target`` are the slots of the lists."""
        self.items: list[bytes] = []
        self.moves = 1
        self._source = source
        self._target = target
        self._far_push = PUSHES_RIGHT if from_left else PUSHES_LEFT

    def note_move(self, size: int, remaining: list[bytes]) -> None:
        """Note that an element of ``size`` bytes has moved, and keep the prefetched elements."""
        self.items = remaining
        self.moves = max(min(MAX_READ_BYTES // size, MAX_MOVES), 1)

    def note_write(self, slot: int, traits: int) -> None:
        """Drop the prefetched elements if a write to ``slot`` may change the result of a move."""
        if slot == self._source:
            if not traits & self._far_push:
                self.items = []
        elif slot == self._target and not traits & LIST_WRITES:
            self.items = []
