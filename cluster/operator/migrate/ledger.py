"""Records on disk which keys a migration has written, so that it never removes any other key.

A key is added to the ledger before it is written. It stays there until the migration ends, even if
it is deleted, because a failover or a restart of the target may undo the deletion.
Keys that are known to be deleted move to a table of their own, so that following a flush costs no
more than the keys that were written since the last one.
"""

from __future__ import annotations

import marshal
import sqlite3
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from sentrio.cluster.operator.migrate.changes import Name
from sentrio.cluster.operator.model.errors import Refused

LIBRARIES: Final = -1
"""The pseudo database number under which the names of function libraries are recorded."""
CHUNK_KEYS: Final = 50_000
KEY_TABLES: Final = ("batches", "names", "deleted")
# Indexing each key would slow down the initial copy. So the keys of that copy are first appended to
# `batches`, many per row, and moved to the indexed table `names` later.
SCHEMA: Final = """
    PRAGMA locking_mode = EXCLUSIVE;
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;
    PRAGMA temp_store = FILE;
    CREATE TABLE IF NOT EXISTS targets (id TEXT PRIMARY KEY);
    CREATE TABLE IF NOT EXISTS batches (db INTEGER, names BLOB);
    CREATE TABLE IF NOT EXISTS names (db INTEGER, key BLOB, PRIMARY KEY (db, key)) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS deleted (db INTEGER, key BLOB, PRIMARY KEY (db, key)) WITHOUT ROWID;
"""


class Ledger:
    """An SQLite file with the keys that a migration has written to the target.

    Only one process can use the file at a time. The constructor raises Refused if another process
    has it open. All methods can raise sqlite3.Error.
    """

    def __init__(self, path: Path) -> None:
        self._file = sqlite3.connect(path, timeout=0, check_same_thread=False)
        try:
            self._file.executescript(SCHEMA)
        except sqlite3.OperationalError as error:
            self._file.close()
            if error.sqlite_errorcode != sqlite3.SQLITE_BUSY:
                raise
            raise Refused(f"This migration is already running, and uses {path}.") from None

    def knows(self, ids: set[str]) -> bool:
        """Return whether any of these node or replication IDs was recorded for the target."""
        return not ids.isdisjoint(row[0] for row in self._file.execute("SELECT id FROM targets"))

    def add_ids(self, ids: set[str]) -> None:
        """Record the target's node or replication IDs. A failover can add new IDs."""
        with self._file:
            self._file.executemany("INSERT OR IGNORE INTO targets VALUES (?)", zip(ids))

    @property
    def is_empty(self) -> bool:
        """Whether the ledger has no keys or libraries."""
        query = " UNION ALL ".join(f"SELECT 1 FROM {table}" for table in KEY_TABLES) + " LIMIT 1"
        return self._file.execute(query).fetchone() is None

    def append(self, database: int, keys: list[bytes]) -> None:
        """Add keys quickly. :meth:`has` sees them only after :meth:`index`."""
        chunks = (keys[at : at + CHUNK_KEYS] for at in range(0, len(keys), CHUNK_KEYS))
        rows = ((database, marshal.dumps(chunk, 2)) for chunk in chunks)
        with self._file:
            self._file.executemany("INSERT INTO batches VALUES (?, ?)", rows)

    def index(self) -> None:
        """Index the keys that :meth:`append` has added. This is slow, and may run in a thread.

        SQLite sorts the keys in temporary files first, since inserting them in random order would
        write one page for each key.
        """
        with self._file:
            self._file.execute("CREATE TEMP TABLE unsorted (db INTEGER, key BLOB)")
            for database, names in self._file.execute("SELECT db, names FROM batches"):
                insertion = f"INSERT INTO unsorted VALUES ({database:d}, ?)"
                self._file.executemany(insertion, zip(marshal.loads(names)))
            self._file.execute("INSERT OR IGNORE INTO names SELECT * FROM unsorted ORDER BY 1, 2")
            self._file.execute("DELETE FROM batches")
        self._file.execute("DROP TABLE unsorted")

    def has(self, name: Name) -> bool:
        """Return whether the migration has written a key, and has not marked it as deleted."""
        query = "SELECT 1 FROM names WHERE db = ? AND key = ?"
        return self._file.execute(query, name).fetchone() is not None

    def add(self, names: Iterable[Name]) -> None:
        """Add keys directly to the index, so that :meth:`has` sees them at once."""
        with self._file:
            self._file.executemany("INSERT OR IGNORE INTO names VALUES (?, ?)", names)

    def mark_deleted(self, names: list[Name]) -> None:
        """Record that keys are no longer on the target. Only :meth:`read` still returns them."""
        with self._file:
            self._file.executemany("INSERT OR IGNORE INTO deleted VALUES (?, ?)", names)
            self._file.executemany("DELETE FROM names WHERE db = ? AND key = ?", names)

    def list_databases(self) -> list[int]:
        """Return the databases that have indexed keys."""
        found = [LIBRARIES]
        query = "SELECT db FROM names WHERE db > ? ORDER BY db LIMIT 1"
        while row := self._file.execute(query, found[-1:]).fetchone():
            found += row
        return found[1:]

    def list_keys(self, database: int, start: bytes, count: int) -> list[bytes]:
        """Return up to ``count`` indexed keys of a database in order, from ``start`` on."""
        query = "SELECT key FROM names WHERE db = ? AND key >= ? ORDER BY key LIMIT ?"
        return [row[0] for row in self._file.execute(query, (database, start, count))]

    def list_libraries(self) -> list[bytes]:
        """Return the names of the function libraries that the migration has loaded."""
        rows = self._file.execute("SELECT key FROM names WHERE db = ?", [LIBRARIES])
        return [row[0] for row in rows]

    def read(self) -> Iterator[list[Name]]:
        """Yield all keys in chunks. A key may appear twice."""
        for database, names in self._file.execute("SELECT db, names FROM batches"):
            yield [(database, key) for key in marshal.loads(names)]
        query = "SELECT * FROM names WHERE db != ? UNION ALL SELECT * FROM deleted"
        rows = self._file.execute(query, [LIBRARIES])
        while chunk := rows.fetchmany(CHUNK_KEYS):
            yield chunk

    def clear(self) -> None:
        """Forget all keys."""
        with self._file:
            for table in KEY_TABLES:
                self._file.execute(f"DELETE FROM {table}")

    def close(self) -> None:
        """Close the file."""
        self._file.close()
