"""Builds a database's key index, and counts, filters and samples the keys that clients can see."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from itertools import filterfalse
from typing import Final

from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.key_index import KeyIndex
from sentrio.node.keyspace.keyspace import STAGED_DEADLINE_MS

MAX_DRAWS: Final = 100
"""The number of random draws before falling back to a linear search for a visible key."""
MAX_SAMPLES: Final = 4096
"""How many unlisted keys (those that SCAN and DBSIZE leave out) INFO samples to estimate how many
have a TTL.
"""


def index_keys(db: Database, index: KeyIndex) -> None:
    """Add all keys to an empty ``index``. The database keeps it up to date from now on."""
    db.key_index = index
    index.attach(db.table)
    for key in db.keys():  # noqa: SIM118 (not a dict)
        db.value_memory += index.add(key)


def list_staged(db: Database) -> list[bytes]:
    """Return the keys in which transactions build large values, except for hidden keys."""
    keys = [] if db.key_index is None else db.key_index.list_staged()
    return [key for key in keys if db.deadline(key) == STAGED_DEADLINE_MS]


def count_listed(db: Database) -> int:
    """Return the number of keys that clients can list, including expired ones."""
    index = db.key_index
    if index is None:
        return db.count
    return db.count - index.count_unlisted() - _count_listed_staged(db, index)


def count_listed_volatile(db: Database) -> int:
    """Return how many of the keys that clients can list have a deadline.

    The result is an estimate if there are more than MAX_SAMPLES keys that clients cannot list.
    """
    index = db.key_index
    if index is None or not db.volatile:
        return db.volatile
    count = db.volatile - _count_listed_staged(db, index)
    if samples := index.sample_unlisted(MAX_SAMPLES):
        found = len([key for key in samples if db.deadline(key) is not None])
        count -= found * index.count_unlisted() // len(samples)
    return max(count, 0)


def _count_listed_staged(db: Database, index: KeyIndex) -> int:
    staged = list_staged(db)
    return len(index.select_listed(staged)) if staged else 0


def select_listed(db: Database, keys: list[bytes]) -> list[bytes]:
    """Return the keys that clients can list, see :class:`.key_index.KeyIndex`."""
    if db.key_index is None:
        return keys
    if staged := list_staged(db):
        keys = [key for key in keys if key not in staged]
    return db.key_index.select_listed(keys)


def random_listed_key(db: Database) -> bytes | None:
    """Like :func:`random_key`, but choose among the keys that clients can list."""
    if count_listed(db) == 0:
        return None
    for _ in range(MAX_DRAWS):
        if found := select_listed(db, [db.table.random_key(db.keyspace.random)]):
            return found[0]
    return select_listed(db, list(db.keys()))[0]


def random_key(db: Database) -> bytes | None:
    """Return a random key that is not hidden, or None if there is none.

    The key may have expired. All keys are equally likely, unless most of them are hidden.
    """
    if len(db) == 0:
        return None
    for _ in range(MAX_DRAWS):
        key = db.table.random_key(db.keyspace.random)
        if not db.is_hidden(key):
            return key
    return next(filterfalse(db.is_hidden, db.keys()))
