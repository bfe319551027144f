"""The state that a data type keeps in each database."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from mypy_extensions import mypyc_attr

from sentrio.node.rdb.format import DEFAULT_VERSION
from sentrio.node.structures.collection import Collection

if TYPE_CHECKING:
    from sentrio.node.keyspace.database import Database


@mypyc_attr(allow_interpreted_subclasses=True)
class ValueIndex:
    """The keys of one type whose values need work in the background (`Collection.needs_index`).

    The database adds a key when it stores such a value, and discards it when the value is removed.
    A command that changes a value in place calls `Database.reindex`. An index exists only while it
    has keys, so it costs nothing otherwise. It belongs to the data: SWAPDB moves it.

    memory        its size in bytes; part of ``Database.value_memory``
    expires       true if elements of its values expire. Active expiry then calls :meth:`expire`,
                  and INFO counts the index's keys as `subexpiry`
    """

    __slots__ = ("memory", "expires")

    def __init__(self, expires: bool = False) -> None:
        self.memory = 0
        self.expires = expires

    def __len__(self) -> int:
        raise NotImplementedError

    def add(self, key: bytes, value: Collection) -> None:
        """Add a key, or update it because its value has changed."""
        raise NotImplementedError

    def discard(self, key: bytes) -> None:
        """Remove a key if it is present."""
        raise NotImplementedError

    def find_rdb_version(self, db: Database, dialect: int) -> int:
        """Return the oldest version of RDB files that can hold the values for this reader."""
        return DEFAULT_VERSION

    def expire(self, db: Database, is_time_up: Callable[[], bool]) -> bool:
        """Delete expired elements until ``is_time_up()``, but always make some progress.

        Return whether expired elements may be left.
        """
        return False

    def drain(self, budget: int) -> bool:
        """Free about ``budget`` keys of a discarded index. Return True when it is empty."""
        return True
