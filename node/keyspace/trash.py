"""Deleted data that is freed incrementally, so that no deletion stops the server.

A task of the server (:mod:`sentrio.node.services.memory.lazy_free`) calls :meth:`Trash.drain`.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.node.keyspace.key_index import KeyIndex
from sentrio.node.keyspace.key_table import object_memory
from sentrio.node.keyspace.value_index import ValueIndex
from sentrio.node.structures.collection import Collection, Value

if TYPE_CHECKING:
    from sentrio.node.native.key_table import KeyTable

# Collections with more elements than this are freed incrementally (LAZYFREE_THRESHOLD).
LAZYFREE_THRESHOLD: Final = 64

KEYS_PER_STEP: Final = 16
"""The number of keys that are freed in one step."""


class Trash:
    """Large values, key tables and indexes that are yet to be freed.

    - ``memory``: the bytes that these objects still occupy. Part of ``Keyspace.used_memory``.
    - ``freed``: the number of objects that have been freed completely.
    - ``held_tables``: the flushed tables that a snapshot holds. They are not part of ``memory``.
    """

    __slots__ = ("memory", "freed", "on_added", "held_tables", "_items", "_held")

    def __init__(self) -> None:
        self.memory = 0
        self.freed = 0
        self.on_added: list[Callable[[], None]] = []  # called after something was added
        self.held_tables: dict[KeyTable, DiscardedTable] = {}
        # The objects to free. The rightmost object is freed first.
        self._items: deque[Collection | DiscardedTable | KeyIndex | ValueIndex] = deque()
        # By the `id` of each held value or table, the calls that discard it once it is released.
        self._held: dict[int, list[Callable[[], None]]] = {}

    def __len__(self) -> int:
        return len(self._items)

    @property
    def held_memory(self) -> int:
        """The bytes of ``held_tables``."""
        return sum([each.memory for each in self.held_tables.values()])

    def discard(self, value: Value) -> None:
        """Free a value that no key holds any more: at once if small, otherwise incrementally.

        A value that an undo log may restore is left to that log.
        """
        if not isinstance(value, Collection):
            return
        if value.journal is not None:
            value.journal.is_discarded = True
        elif self._held and id(value) in self._held:
            self._held[id(value)].append(partial(self.discard, value))
        elif len(value) > LAZYFREE_THRESHOLD:
            self._items.append(value)
            self.memory += value.accounted
            self.notify_added()

    def hold(self, item: object) -> None:
        """Keep a value or a key table intact even if it is discarded, until :meth:`release`."""
        assert id(item) not in self._held
        self._held[id(item)] = []

    def release(self, item: object) -> None:
        """End :meth:`hold`, and free the item if it has been discarded meanwhile."""
        for discard in self._held.pop(id(item)):
            discard()
            self.notify_added()

    def notify_added(self) -> None:
        """Wake the component that frees the deleted values in the background."""
        for notify in self.on_added:
            notify()

    def discard_database(self, table: KeyTable, index: KeyIndex | None, memory: int) -> None:
        """Add all data of a database, with its index. Together they occupy ``memory`` bytes.

        The caller must call :meth:`notify_added` afterwards.
        """
        discarded = DiscardedTable(self, table, memory if index is None else memory - index.memory)
        self.held_tables[table] = discarded
        if id(table) in self._held:
            self._held[id(table)].append(partial(self._queue_table, table))
        else:
            self._queue_table(table)
        if index is not None:
            self.memory += index.memory
            self._items.append(index)

    def _queue_table(self, table: KeyTable) -> None:
        discarded = self.held_tables.pop(table)
        self.defer(discarded, discarded.memory)

    def defer(self, item: Collection | DiscardedTable | KeyIndex | ValueIndex, memory: int) -> None:
        """Add a large part of a database that is no longer needed. It occupies ``memory`` bytes."""
        # Add the item on the left, because :meth:`drain` may be working on the rightmost item, and
        # pops it when it is done.
        self._items.appendleft(item)
        self.memory += memory

    def drain(self, budget: int) -> bool:
        """Free up to about ``budget`` elements. Return True when nothing is left."""
        items = self._items
        if items:
            item = items[-1]
            before = item.memory
            if item.drain(budget):
                items.pop()
                self.freed += 1
                self.memory -= before
            else:
                self.memory -= before - item.memory
        if not items:
            self.memory = 0
            return True
        return False


class DiscardedTable:
    """The key table of a flushed database, freed incrementally like a collection."""

    __slots__ = ("memory", "_trash", "_table")

    def __init__(self, trash: Trash, table: KeyTable, memory: int) -> None:
        self.memory = memory
        self._trash = trash
        self._table = table

    def free_key(self, key: bytes) -> None:
        """Free one key. Unlike :meth:`drain`, this leaves the table usable."""
        before = self._table.memory
        value = self._table.take(key, False)
        self.memory -= before - self._table.memory
        if isinstance(value, Collection):
            self.memory -= value.accounted
            self._trash.discard(value)
        elif isinstance(value, bytearray):
            self.memory -= object_memory(value)

    def drain(self, budget: int) -> bool:
        table = self._table
        before = table.memory
        while budget > 0 and len(table):
            # Small collections are freed right here, so their elements count against the budget.
            for value in table.drain(min(budget, KEYS_PER_STEP)):
                if isinstance(value, Collection):
                    budget -= self._defer(value)
            budget -= KEYS_PER_STEP
        self.memory -= before - table.memory
        return not len(table)

    def _defer(self, value: Collection) -> int:
        """Return the cost of freeing a small value now, or queue a large one and return 0."""
        self.memory -= value.accounted
        size = len(value)
        if size <= LAZYFREE_THRESHOLD:
            return size
        self._trash.defer(value, value.accounted)
        return 0
