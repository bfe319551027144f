"""Drops or replaces all data of a database at once.

Watches and blocked clients stay with the database's number, and do not move with the data. The
calling `Keyspace` notifies the observers.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.key_table import make_table
from sentrio.node.keyspace.trash import Trash
from sentrio.node.keyspace.undo_records import ReplacementRecord
from sentrio.node.keyspace.watches import fail_replaced_watches


class DatabaseContents:
    """References to all data of a database, taken just before they are replaced or dropped."""

    __slots__ = ("_table", "_key_index", "_value_indexes", "_value_memory", "memory")

    def __init__(self, db: Database) -> None:
        self._table = db.table
        self._key_index = db.key_index
        self._value_indexes = db.value_indexes
        self._value_memory = db.value_memory
        self.memory = db.memory

    def move_to_trash(self, trash: Trash) -> None:
        """Free the data incrementally. The caller must call ``Trash.notify_added`` afterwards."""
        memory = self.memory
        for index in self._value_indexes.values():
            if index.memory:
                memory -= index.memory
                trash.defer(index, index.memory)
        trash.discard_database(self._table, self._key_index, memory)

    def restore(self, db: Database) -> None:
        """Give the data back to their database, which must be empty."""
        db.use_table(self._table)
        db.key_index = self._key_index
        db.value_indexes = self._value_indexes
        db.value_memory = self._value_memory
        db.expire_cursor = 0


class Flush(ReplacementRecord):
    """The flush of a non-empty database, which can be committed or rolled back."""

    __slots__ = ("_db", "_contents")

    def __init__(self, db: Database) -> None:
        self._db = db
        self._contents = DatabaseContents(db)
        self.memory = db.memory

    def commit(self) -> None:
        trash = self._db.keyspace.trash
        self._contents.move_to_trash(trash)
        trash.notify_added()

    def roll_back(self) -> None:
        self._contents.restore(self._db)
        self._db.keyspace.report_swap(self._db, self._db)


class Swap(ReplacementRecord):
    """The undo record of a SWAPDB."""

    __slots__ = ("_one", "_other")

    def __init__(self, one: Database, other: Database) -> None:
        self._one = one
        self._other = other
        self.memory = 0

    def roll_back(self) -> None:
        exchange(self._one, self._other)
        self._one.keyspace.report_swap(self._one, self._other)


def clear(db: Database) -> int:
    """Delete all keys, and return their number. The memory is freed incrementally."""
    count = db.count
    keyspace = db.keyspace
    if count:
        fail_replaced_watches(db, None)
        if keyspace.undo_log is None:
            Flush(db).commit()
        else:
            keyspace.undo_log.keep_replacement(Flush(db))
        if db.key_index is not None:
            db.key_index = db.key_index.new_empty()
    db.use_table(make_table(keyspace.packer))
    if db.key_index is not None:
        db.key_index.attach(db.table)
    db.value_memory = 0
    db.value_indexes = {}
    db.expire_cursor = 0
    _signal_blocking_keys(db)
    return count


def exchange(one: Database, other: Database) -> None:
    """Exchange the data of two databases.

    Transactions that watch a key which existed before, or exists afterwards, fail. Clients that are
    blocked on a key which exists afterwards are served.
    """
    fail_replaced_watches(one, other)
    fail_replaced_watches(other, one)
    table = one.table
    one.use_table(other.table)
    other.use_table(table)
    one.value_memory, other.value_memory = other.value_memory, one.value_memory
    one.value_indexes, other.value_indexes = other.value_indexes, one.value_indexes
    one.key_index, other.key_index = other.key_index, one.key_index
    one.expire_cursor, other.expire_cursor = other.expire_cursor, one.expire_cursor
    _signal_blocking_keys(one)
    _signal_blocking_keys(other)


def _signal_blocking_keys(db: Database) -> None:
    for key, needed in db.blocking_keys.items():
        if needed or key in db.table:
            db.signal_ready(key)
