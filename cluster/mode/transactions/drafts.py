"""The data as an open transaction sees them: the node's, with the transaction's own changes.

A write whose reply is needed before the commit runs on a *draft*, a copy of its key. The real key
changes only at the commit, so an abort has nothing to undo, and no snapshot contains half of a
transaction. All transactions keep their drafts in one engine: their slots are locked exclusively.
"""

from __future__ import annotations

from typing import Final

from sentrio.cluster.mode.transactions.scratch import ScratchEngine
from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.key_table import object_memory
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.protocol.resp import Reply
from sentrio.node.structures.collection import Value

KEY_BYTES: Final = 128  # the memory of a draft, besides its name and its value


class Drafts:
    """The drafts of one transaction, in ``scratch``. Databases are given by their numbers."""

    __slots__ = ("keys", "flushed", "_original", "_scratch")

    def __init__(self, real: Keyspace, scratch: ScratchEngine) -> None:
        self.keys: set[tuple[int, bytes]] = set()  # also those that do not exist in the draft
        self.flushed: set[int] = set()  # databases whose real keys the transaction has deleted
        self._original = real
        self._scratch = scratch.keyspace

    def has(self, db: int, key: bytes) -> bool:
        """Return whether the transaction sees something else than the real key."""
        return (db, key) in self.keys or db in self.flushed

    def find(self, db: int, key: bytes) -> Database:
        """Return the database in which the transaction sees a key."""
        return (self._scratch if self.has(db, key) else self._original).databases[db]

    def measure(self, db: int, key: bytes) -> int:
        """Return the bytes of a copy of a key."""
        value = self.find(db, key).peek(key)
        return KEY_BYTES + len(key) + (0 if value is None else object_memory(value))

    def copy(self, db: int, key: bytes, target: Keyspace) -> None:
        """Copy a key, as the transaction sees it, to a keyspace that lacks it."""
        source = self.find(db, key)
        value = source.peek(key)
        if value is not None:
            copy = target.types.of(value).copy(value)
            store(target.databases[db], key, copy, source.deadline(key))
            target.databases[db].set_clock(key, source.clock(key))

    def add(self, db: int, key: bytes) -> None:
        """Make a draft of a key that has none."""
        if db not in self.flushed:
            self.copy(db, key, self._scratch)
        self.keys.add((db, key))

    def replace(self, db: int, key: bytes, value: Value | None, deadline: int | None) -> None:
        """Set the draft of a key."""
        self._scratch.databases[db].delete(key)
        if value is not None:
            store(self._scratch.databases[db], key, value, deadline)
        self.keys.add((db, key))

    def flush(self, databases: list[int]) -> None:
        """Note that these databases will be emptied."""
        self.flushed.update(databases)
        for db, key in self.keys:
            if db in databases:
                self._scratch.databases[db].delete(key)

    def discard(self) -> None:
        """Delete all drafts."""
        for db, key in self.keys:
            self._scratch.databases[db].delete(key)

    # Commands on all keys. They lock the whole shard, so no other transaction has drafts.

    def count(self, db: int) -> int:
        """Return the reply to DBSIZE."""
        count = self._scratch.databases[db].count
        if db in self.flushed:
            return count
        real = self._original.databases[db]
        return (
            count + len(real) - sum([each == db and key in real.table for each, key in self.keys])
        )

    def combine(self, db: int, real: Reply, drafted: Reply) -> list[Reply]:
        """Return the keys that a command lists, given those in the real data and in the drafts."""
        assert type(real) is list
        assert type(drafted) is list
        return [key for key in real if not self.has(db, key)] + drafted


def store(db: Database, key: bytes, value: Value, deadline: int | None) -> None:
    """Add a key to a database of a scratch engine."""
    db.put(key, value)
    if deadline is not None:
        db.set_deadline(key, deadline)
