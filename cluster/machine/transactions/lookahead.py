"""The next elements of a list that a transaction keeps moving elements from.

A move between two slots has to read its element before it can push it. The workers of a job queue
make the same move one after the other, so one read fetches the elements of several. The list is
locked, so they remain correct until the transaction itself changes the list in another way.
"""

from __future__ import annotations

from typing import Final

MAX_MOVES: Final = 32  # that one read serves
MAX_READ_BYTES: Final = 16 * 1024  # if the next elements are as large as the last one
# After these, a list is still a list, or is missing.
LIST_WRITES: Final = frozenset((b"LPUSH", b"RPUSH", b"LPOP", b"RPOP", b"LREM", b"LTRIM"))


class Lookahead:
    r"""What is known about the next moves of one kind.

    ``items`` are encoded, in the order of popping. While there are any, the user may make the move,
    and the target can take them. ``moves`` is how many moves the next read should serve.

    >>> ahead = Lookahead(source=1, target=2, from_left=False)
    >>> ahead.items = [b"$1\r\n7\r\n"]
    >>> ahead.note_write(1, b"lpush"), ahead.note_write(2, b"LREM"), len(ahead.items)
    (None, None, 1)
    >>> ahead.note_write(1, b"RPUSH"), len(ahead.items)
    (None, 0)
    """

    __slots__ = ("items", "moves", "_source", "_target", "_far_push")

    def __init__(self, source: int, target: int, from_left: bool) -> None:
        """``source`` and ``target`` are the slots of the lists."""
        self.items: list[bytes] = []
        self.moves = 1
        self._source = source
        self._target = target
        self._far_push = b"RPUSH" if from_left else b"LPUSH"

    def note_move(self, size: int, remaining: list[bytes]) -> None:
        """Note a move of ``size`` bytes, and the elements that have been read beyond it."""
        self.items = remaining
        self.moves = max(min(MAX_READ_BYTES // size, MAX_MOVES), 1)

    def note_write(self, slot: int, name: bytes) -> None:
        """Forget the elements if a command for one slot may change the result of a move."""
        if slot == self._source:
            if name.upper() != self._far_push:
                self.items = []
        elif slot == self._target and name.upper() not in LIST_WRITES:
            self.items = []
