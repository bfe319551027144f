"""The streams of a database that have idempotent producers."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.value_index import ValueIndex
from sentrio.node.rdb.format import VERSION_WITH_PRODUCERS
from sentrio.node.structures.collection import Collection, Limits
from sentrio.node.types.stream.value import Stream


class ProducerIndex(ValueIndex):
    """The per-database index of streams that track idempotent IDs or have their own IDMP limits.

    `keys` is an ordered set, with the least recently cleaned stream first.
    """

    __slots__ = ("keys",)

    def __init__(self, limits: Limits) -> None:
        super().__init__(VERSION_WITH_PRODUCERS)
        self.keys: dict[bytes, None] = {}

    def __len__(self) -> int:
        return len(self.keys)

    def add(self, key: bytes, value: Collection) -> None:
        self.keys[key] = None

    def discard(self, key: bytes) -> None:
        self.keys.pop(key, None)

    def clean_up(self, db: Database, key: bytes) -> None:
        """Free a stream's expired idempotent IDs, and move its key to the end of `keys`."""
        value = db.stored(key)
        assert isinstance(value, Stream)
        value.expire_iids(db.keyspace.now)
        db.account(value)
        del self.keys[key]
        db.reindex(key, value)
