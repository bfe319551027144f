"""The streams of a database that have idempotent producers, or may need a newer RDB version."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.value_index import ValueIndex
from sentrio.node.rdb.format import DEFAULT_VERSION, find_type_version
from sentrio.node.structures.collection import Collection, Limits
from sentrio.node.types.stream.codec import choose_type
from sentrio.node.types.stream.value import Stream


class ProducerIndex(ValueIndex):
    """The per-database index of streams that track idempotent IDs or have their own IDMP limits.

    It also has the streams with words of an ambiguous size, because a snapshot must state its
    version before it has seen them. `keys` is an ordered set, with the least recently cleaned
    stream first.
    """

    __slots__ = ("keys",)

    def __init__(self, limits: Limits) -> None:
        super().__init__()
        self.keys: dict[bytes, None] = {}

    def __len__(self) -> int:
        return len(self.keys)

    def add(self, key: bytes, value: Collection) -> None:
        self.keys[key] = None

    def discard(self, key: bytes) -> None:
        self.keys.pop(key, None)

    def find_rdb_version(self, db: Database, dialect: int) -> int:
        for key in self.keys:
            value = db.stored(key)
            assert isinstance(value, Stream)
            version = find_type_version(choose_type(value, dialect), dialect)
            if version != DEFAULT_VERSION:
                return version
        return DEFAULT_VERSION

    def clean_up(self, db: Database, key: bytes) -> None:
        """Free a stream's expired idempotent IDs, and move its key to the end of `keys`."""
        value = db.stored(key)
        assert isinstance(value, Stream)
        value.expire_iids(db.keyspace.now)
        db.account(value)
        del self.keys[key]
        db.reindex(key, value)
