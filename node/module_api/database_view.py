"""Reads a database without any side effect, for modules that keep an index of it."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import TypeVar, cast

from sentrio.node.keyspace.database import Database
from sentrio.node.module_api.value_type import ValueType
from sentrio.node.structures.collection import Value
from sentrio.node.structures.fields import ALL_BUCKETS
from sentrio.node.structures.module_value import ModuleValue
from sentrio.node.types.hash.value import Hash

T = TypeVar("T")


class DatabaseView:
    """A read-only view of all keys in one database of this server, regardless of ACL rules.

    The view includes keys that have expired but are not deleted yet (see :meth:`deadline`), and
    keys of other shards during a slot move (see :meth:`Context.find_exclusions`).

    Example::

        view = server.database(0)
        size = len(view)
        fields = view.get_hash(b"cart:1")  # {b"apples": b"3"}, or None
    """

    def __init__(self, db: Database) -> None:
        self._db = db

    def __len__(self) -> int:
        return self._db.count

    def __contains__(self, key: bytes) -> bool:
        return key in self._db.table

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """Return the next cursor and about ``count`` keys, with the guarantees of SCAN.

        An iteration begins with the cursor 0, and is complete when the returned cursor is 0.

        Example::

            cursor, keys = view.scan(0, 100)
            while cursor:
                cursor, more = view.scan(cursor, 100)
                keys += more
        """
        return self._db.table.scan(cursor, count)

    def _find(self, key: bytes) -> Value | None:
        table = self._db.table
        return table.view(key) if key in table else None

    def get(self, key: bytes, value_type: ValueType[T]) -> T | None:
        """Return a key's value for reading, or None if the key is missing or has another type."""
        value = self._find(key)
        if isinstance(value, ModuleValue) and value.type_name == value_type.name:
            return cast("T", value.content)
        return None

    def get_hash(self, key: bytes) -> dict[bytes, bytes] | None:
        """Return a copy of a hash's unexpired fields, or None if the key holds no such fields."""
        value = self._find(key)
        if not isinstance(value, Hash):
            return None
        fields: dict[bytes, bytes] = {}
        words = value.fields.entries(ALL_BUCKETS)
        for at in range(0, len(words), 2):
            fields[words[at]] = words[at + 1]
        if value.deadlines is not None:
            for field in value.expired_fields(self._db.keyspace.now, len(fields)):
                del fields[field]
        return fields or None

    def deadline(self, key: bytes) -> int | None:
        """Return when a key expires or has expired, in Unix milliseconds, or None."""
        return self._db.deadline(key)

    def field_deadline(self, key: bytes) -> int | None:
        """Return when the next field of a hash will expire, in Unix milliseconds, or None."""
        value = self._find(key) if self._db.value_indexes else None
        if isinstance(value, Hash):
            for deadline, _ in value.iter_deadlines():
                if deadline > self._db.keyspace.now:
                    return deadline
        return None
