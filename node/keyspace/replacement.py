"""Drops or replaces all data of a database at once.

Watches and blocked clients stay with the database's number. `Keyspace` tells the observers.
"""

from __future__ import annotations

from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.key_table import make_table
from sentrio.node.keyspace.trash import Trash
from sentrio.node.keyspace.watches import fail_replaced_watches


def clear(db: Database) -> int:
    """Delete all keys, and return their number. The memory is freed incrementally."""
    count = db.count
    keyspace = db.keyspace
    if count:
        fail_replaced_watches(db, None)
        move_to_trash(db, keyspace.trash)
        keyspace.trash.notify_added()
        if db.key_index is not None:
            db.key_index = db.key_index.new_empty()
    db.use_table(make_table(keyspace.packer))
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


def move_to_trash(db: Database, trash: Trash) -> None:
    """Move all data into the trash. The caller must replace them, or drop the database."""
    memory = db.memory
    for index in db.value_indexes.values():
        if index.memory:
            memory -= index.memory
            trash.defer(index, index.memory)
    trash.discard_database(db.table, db.key_index, memory)


def _signal_blocking_keys(db: Database) -> None:
    for key, needed in db.blocking_keys.items():
        if needed or key in db.table:
            db.signal_ready(key)
