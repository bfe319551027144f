"""Inserts the keys that were read from an RDB file into the keyspace."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable, Sequence

from sentrio.node.keyspace.database import EVENT_NEW
from sentrio.node.keyspace.key_table import CLOCK_MASK
from sentrio.node.keyspace.keyspace import STAGED_DEADLINE_MS, Keyspace
from sentrio.node.rdb.reader import RdbRecord


class DatasetError(Exception):
    """Well-formed records cannot be inserted into this keyspace. The message says why."""


def advise_databases(keyspace: Keyspace) -> str:
    """Return the remedy for data in a database that this node lacks."""
    return (
        f"Raise `databases`, or `cluster-databases` in a cluster, from {len(keyspace.databases)} "
        "to the value with which the data were written."
    )


def check_database(keyspace: Keyspace, index: int) -> None:
    """Raise DatasetError unless the keyspace has a database of a snapshot."""
    if index >= len(keyspace.databases):
        raise DatasetError(
            "Data file was created with a server configured to handle more than "
            f"{len(keyspace.databases)} databases. {advise_databases(keyspace)}"
        )


class RecordInserter:
    """Inserts the records of an RDB file into a keyspace.

    ``now`` is in Unix milliseconds. Keys that expired before ``now`` are skipped. With
    ``keep_expired`` they are inserted, because a command from the rest of the AOF or from this
    server's master will delete them. With ``replace``, existing keys are overwritten. ``on_skip``
    is called with the database and the name of each skipped key.
    """

    __slots__ = (
        "loaded",
        "expired",
        "header_read",
        "_on_skip",
        "_keyspace",
        "_now",
        "keep_expired",
        "_replace",
        "_policy",
        "_sizes",
    )

    def __init__(
        self,
        keyspace: Keyspace,
        now: int,
        policy: str,
        *,
        keep_expired: bool = False,
        replace: bool = False,
        sizes: dict[int, int] | None = None,
        on_skip: Callable[[int, bytes], None] | None = None,
    ) -> None:
        self.loaded = 0  # keys inserted
        self.expired = 0  # keys skipped because they had expired
        self.header_read = False  # whether the file's header has been processed
        self._on_skip = on_skip
        self._keyspace = keyspace
        self._now = now
        self.keep_expired = keep_expired
        self._replace = replace
        self._policy = policy
        # Expected number of keys by database. An entry is removed once its table has been enlarged.
        self._sizes = sizes if sizes is not None else {}

    def bulk_load(self, db: int, data: bytes, at: int) -> int:
        """Let the key table insert keys straight from ``data[at:]``. Return the offset after them.

        This fast path builds no RdbRecord. It stops at a value that is large, or that the key table
        cannot store in packed form. Use it only after the file's header has been processed.
        """
        databases = self._keyspace.databases
        if db >= len(databases):
            return at
        self._reserve(db)
        min_deadline = 0 if self.keep_expired else self._now
        keyspace = self._keyspace
        target = databases[db]
        if keyspace.lfu or target.blocking_keys or keyspace.notify_flags & EVENT_NEW:
            return at  # these features need per-key work that the key table cannot do
        clock = keyspace.clock if self._policy.endswith(("lru", "lrm")) else -1
        index = target.key_index
        if index is not None:
            if index.needs_each_key:
                return at
            # The index must see the staged keys, so they take the slow path.
            min_deadline = max(min_deadline, STAGED_DEADLINE_MS + 1)
        at, count = target.table.load(
            data, at, keyspace.now, min_deadline, clock, keyspace.compresses_strings
        )
        target.note_deadline(0)
        self.loaded += count
        return at

    def _reserve(self, db: int) -> None:
        """Enlarge a database's table to the expected size before its first key is inserted."""
        if self._sizes and db in self._sizes:
            self._keyspace.databases[db].table.reserve(self._sizes.pop(db))

    def insert(self, records: Sequence[RdbRecord]) -> None:
        """Insert records. Raises DatasetError; records before the faulty one stay inserted."""
        keyspace = self._keyspace
        databases = keyspace.databases
        recency = self._policy.endswith(("lru", "lrm"))
        frequency = self._policy.endswith("lfu")
        for record in records:
            check_database(keyspace, record.db)
            deadline = record.deadline
            if deadline is not None and deadline < self._now and not self.keep_expired:
                self.expired += 1
                if self._on_skip is not None:
                    self._on_skip(record.db, record.key)
                continue
            key = record.key
            db = databases[record.db]
            self._reserve(record.db)
            if not db.add(key, record.value):
                if not self._replace:
                    name = key.decode(errors="backslashreplace")
                    raise DatasetError(f"RDB has duplicated key '{name}' in DB {record.db}")
                db.put(key, record.value)
            if deadline is not None:
                db.set_deadline(key, deadline)
            if recency and record.idle is not None:
                idle = min(record.idle, CLOCK_MASK)
                db.set_clock(key, (keyspace.clock - idle) & CLOCK_MASK)
            elif frequency and record.freq is not None:
                db.set_clock(key, (keyspace.now // 60000 & 0xFFFF) << 8 | record.freq)
            self.loaded += 1
