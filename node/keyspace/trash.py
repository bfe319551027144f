"""Deleted data that is freed in portions, so that no deletion stops the server.

A task of the server (:mod:`sentrio.node.services.memory.lazy_free`) calls :meth:`Trash.drain`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from sentrio.node.keyspace.key_index import KeyIndex
from sentrio.node.keyspace.key_table import Value
from sentrio.node.structures.collection import Collection

if TYPE_CHECKING:
    from sentrio.node.native.key_table import KeyTable

# Collections with more elements than this are freed in portions (LAZYFREE_THRESHOLD).
LAZY_FREE_SIZE: Final = 64

PORTION: Final = 16
"""The most keys that are freed at once."""


class Trash:
    """Large values, tables of keys and indexes that are yet to be freed.

    memory   the bytes that they still occupy; part of ``Keyspace.used_memory``
    freed    the number of objects that have been freed completely
    """

    __slots__ = ("memory", "freed", "on_filled", "_pieces")

    def __init__(self) -> None:
        self.memory = 0
        self.freed = 0
        # Called after something was added. Set by the component that frees it.
        self.on_filled: Callable[[], None] = _ignore
        # Freed from right to left.
        self._pieces: deque[Collection | Remains | KeyIndex] = deque()

    def __len__(self) -> int:
        return len(self._pieces)

    def discard(self, value: Value) -> None:
        """Free a value that no key holds any more: a small one at once, a large one in portions."""
        if isinstance(value, Collection) and len(value) > LAZY_FREE_SIZE:
            self._pieces.append(value)
            self.memory += value.accounted
            self.on_filled()

    def discard_database(self, table: KeyTable, index: KeyIndex | None, memory: int) -> None:
        """Add all data of a database, with its index. Together they occupy ``memory`` bytes.

        The caller must call :attr:`on_filled` afterwards.
        """
        self.memory += memory
        rest = memory if index is None else memory - index.memory
        self._pieces.append(Remains(self, table, rest))
        if index is not None:
            self._pieces.append(index)  # freed first, because it may hold entries of the table

    def put_aside(self, value: Collection) -> None:
        """Add a large value that was found while its database was being freed."""
        # On the left, because the rightmost piece is being freed.
        self._pieces.appendleft(value)
        self.memory += value.accounted

    def drain(self, budget: int) -> bool:
        """Free up to about ``budget`` elements. Return True when nothing is left."""
        pieces = self._pieces
        if pieces:
            piece = pieces[-1]
            before = piece.memory
            if piece.drain(budget):
                pieces.pop()
                self.freed += 1
                self.memory -= before
            else:
                self.memory -= before - piece.memory
        if not pieces:
            self.memory = 0
            return True
        return False


class Remains:
    """The keys of a flushed database. It has the same ``drain`` as a collection."""

    __slots__ = ("memory", "_trash", "_table")

    def __init__(self, trash: Trash, table: KeyTable, memory: int) -> None:
        self.memory = memory
        self._trash = trash
        self._table = table

    def drain(self, budget: int) -> bool:
        table = self._table
        before = table.memory
        while budget > 0 and len(table):
            # Small collections are freed here, so they count.
            for value in table.drain(min(budget, PORTION)):
                if isinstance(value, Collection):
                    budget -= self._put_aside(value)
            budget -= PORTION
        self.memory -= before - table.memory
        return not len(table)

    def _put_aside(self, value: Collection) -> int:
        """Return a small value's number of elements. Put a large value aside and return 0."""
        self.memory -= value.accounted
        size = len(value)
        if size <= LAZY_FREE_SIZE:
            return size
        self._trash.put_aside(value)
        return 0


def _ignore() -> None:
    return None
