"""The old state of the keys that have changed under an undo log, and its restoration."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.keyspace.key_table import object_memory
from sentrio.node.structures.collection import Collection, Value
from sentrio.node.structures.journal import RECORD_BYTES, Journal

if TYPE_CHECKING:
    from sentrio.node.keyspace.database import Database

PAGE_BYTES: Final = 1024
"""The size of the pages in which the old contents of a modified string are saved."""


class KeptKey:
    """The state of a key before its first change under an undo log.

    - ``value``: None if the key did not exist. A collection is the original object if there is a
      ``journal``, which records how to undo the changes in place. Otherwise it is a copy.
    - ``namesake``: the record of the key with the same name in another database, if any.
    """

    __slots__ = ("db", "key", "value", "journal", "deadline", "clock", "namesake")

    def __init__(self, db: Database, key: bytes, namesake: KeptKey | None) -> None:
        self.db = db
        self.key = key
        self.namesake = namesake
        self.journal: Journal | None = None
        self.deadline: int | None = None
        self.clock = 0
        table = db.table
        value = table.stored(key)
        if value is not None:
            self.deadline = table.deadline(key)
            self.clock = table.clock(key)
            if type(value) is not bytes and isinstance(value, Collection):
                self.journal = value.make_journal()
                if self.journal is None:
                    value = db.keyspace.types.of(value).copy(value)
                else:
                    value.journal = self.journal
        self.value: Value | None = value

    def measure(self) -> int:
        """Return the memory that only this undo record keeps in use, in bytes."""
        size = RECORD_BYTES + len(self.key)
        value, journal = self.value, self.journal
        if value is None:
            return size
        if journal is not None:
            return size + journal.size + (object_memory(value) if journal.is_discarded else 0)
        return size if self.db.stored(self.key) is value else size + object_memory(value)

    def close_journal(self) -> None:
        """Stop recording the changes of the value."""
        if self.journal is not None:
            assert isinstance(self.value, Collection)
            self.value.journal = None
            self.journal.close()

    def release(self) -> None:
        """Free the old value if it has been deleted or replaced in the database."""
        if self.journal is not None and self.journal.is_discarded:
            assert self.value is not None
            self.db.keyspace.trash.discard(self.value)

    def restore(self) -> None:
        """Store the old value. The key must not exist, and no other key may hold the value."""
        value = self.value
        if value is None:
            return
        if self.journal is not None:
            assert isinstance(value, Collection)
            value.roll_back(self.journal)
        self.db.put(self.key, value)
        self.db.set_clock(self.key, self.clock)
        if self.deadline is not None:
            self.db.set_deadline(self.key, self.deadline)


class KeptString:
    """The undo record of a string that is changed in place: its old length and old pages."""

    __slots__ = ("value", "length", "pages")

    def __init__(self, value: bytearray) -> None:
        self.value = value
        self.length = len(value)
        self.pages: dict[int, bytearray] = {}

    def keep(self, start: int, stop: int) -> None:
        """Save the old bytes from ``start`` to before ``stop``, up to the string's old length."""
        stop = min(stop, self.length)
        if start >= stop:
            return
        for page in range(start // PAGE_BYTES, (stop - 1) // PAGE_BYTES + 1):
            if page not in self.pages:
                at = page * PAGE_BYTES
                self.pages[page] = self.value[at : min(at + PAGE_BYTES, self.length)]

    def restore(self) -> None:
        """Restore the string. No key may hold it meanwhile, because its size may change."""
        del self.value[self.length :]
        for page, old in self.pages.items():
            at = page * PAGE_BYTES
            self.value[at : at + len(old)] = old


class KeptKeys:
    """The undo records of the keys that have changed between two flushes or database swaps."""

    __slots__ = ("keys", "_by_name", "_strings")

    def __init__(self) -> None:
        self.keys: list[KeptKey] = []
        self._by_name: dict[bytes, KeptKey] = {}
        self._strings: dict[int, KeptString] = {}  # by the `id` of the bytearray

    def keep(self, db: Database, key: bytes) -> None:
        """Save the current state of a key, unless it has already been saved."""
        first = kept = self._by_name.get(key)
        while kept is not None:
            if kept.db is db:
                return
            kept = kept.namesake
        kept = self._by_name[key] = KeptKey(db, key, first)
        self.keys.append(kept)

    def keep_bytes(self, value: bytearray, start: int, stop: int) -> None:
        """Record a string's length, and its bytes from ``start`` to before ``stop``."""
        kept = self._strings.get(id(value))
        if kept is None:
            kept = self._strings[id(value)] = KeptString(value)
        kept.keep(start, stop)

    def measure(self) -> int:
        """Return the memory that the undo records keep in use, in bytes."""
        pages = sum([len(kept.pages) for kept in self._strings.values()])
        return pages * PAGE_BYTES + sum([kept.measure() for kept in self.keys])

    def close_journals(self) -> None:
        """Stop recording the changes of the values."""
        for kept in self.keys:
            kept.close_journal()

    def restore(self) -> None:
        """Restore all keys."""
        # A value may have moved to another key, so all keys are deleted before any is restored.
        # Deletion does not free a value that has its undo journal attached. So first reattach each
        # journal, because a newer journal may have replaced it after a flush or a swap.
        for kept in self.keys:
            if kept.journal is not None:
                assert isinstance(kept.value, Collection)
                kept.value.journal = kept.journal
        for kept in self.keys:
            kept.db.delete(kept.key)
        self.close_journals()
        for string in self._strings.values():
            string.restore()
        for kept in self.keys:
            kept.restore()

    def clear(self) -> None:
        """Drop all undo records."""
        if self.keys:
            self.keys = []
            self._by_name = {}
        if self._strings:
            self._strings = {}
