"""Deletion of expired hash fields, and the index that drives their active expiry."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.node.keyspace.database import EVENT_HASH, Database
from sentrio.node.keyspace.value_index import ValueIndex
from sentrio.node.rdb.dialects import is_valkey
from sentrio.node.rdb.format import VALKEY_VERSION, VERSION_WITH_DEADLINES
from sentrio.node.structures.collection import Collection, Limits
from sentrio.node.types.hash.value import Hash
from sentrio.node.types.zset.value import SortedSet

FIELDS_PER_STEP: Final = 64
"""The number of fields that active expiry deletes between two checks of its time budget."""


def delete_expired(db: Database, key: bytes, value: Hash, fields: list[bytes]) -> None:
    """Delete expired fields of the hash at ``key``, and the key if no field is left."""
    # Save the key for a possible rollback. The engine does that only for keys that a command
    # declares as written, and the caller may be a read command.
    db.keep(key)
    db.keyspace.statistics.expired_fields += len(fields)
    for field in fields:
        value.delete(field)
    db.expired_elements(key, value, [b"HDEL", key, *fields], EVENT_HASH, b"hexpired")


def has_expired_fields(db: Database, key: bytes, time: int) -> bool:
    """Return whether ``key`` stores a field whose deadline is at most ``time``, in Unix ms."""
    index = db.value_indexes.get(Hash)
    if not isinstance(index, ExpiringHashes):
        return False
    deadline = index.keys.score(key)
    return deadline is not None and deadline <= float(time)


class ExpiringHashes(ValueIndex):
    """The per-database index of hashes that have at least one field with a TTL.

    `keys` is a sorted set of their keys, scored by `Hash.min_deadline`.
    """

    __slots__ = ("keys",)

    def __init__(self, limits: Limits) -> None:
        super().__init__(expires=True)
        self.keys = SortedSet(limits)

    def __len__(self) -> int:
        return len(self.keys)

    def find_rdb_version(self, db: Database, dialect: int) -> int:
        return VALKEY_VERSION if is_valkey(dialect) else VERSION_WITH_DEADLINES

    def add(self, key: bytes, value: Collection) -> None:
        assert isinstance(value, Hash)
        self.keys.add(key, float(value.min_deadline))
        self.memory = self.keys.memory

    def discard(self, key: bytes) -> None:
        self.keys.remove(key)
        self.memory = self.keys.memory

    def expire(self, db: Database, is_time_up: Callable[[], bool]) -> bool:
        """Delete expired fields, earliest first. Return True if the time budget ran out."""
        now = db.keyspace.now
        skipped = 0  # hashes that must not be changed now (`Database.is_protected`)
        while skipped < len(self.keys):
            ((min_deadline, key),) = self.keys.range(skipped, skipped + 1)
            if min_deadline > now:
                return False
            if db.is_protected(key):
                skipped += 1
                continue
            value = db.stored(key)
            assert isinstance(value, Hash)
            delete_expired(db, key, value, value.expired_fields(now, FIELDS_PER_STEP))
            if is_time_up():
                return True
        return False

    def drain(self, budget: int) -> bool:
        is_empty = self.keys.drain(budget)
        self.memory = self.keys.memory
        return is_empty
