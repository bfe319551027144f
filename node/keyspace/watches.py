"""WATCH: makes a client's transaction fail if a watched key changes before EXEC.

A database lists the watches on its keys, and fails them when a key changes. EXEC asks the client's
:class:`WatchedKeys`. Behaviour follows Redis's ``multi.c``.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

if TYPE_CHECKING:
    from sentrio.node.keyspace.database import Database

# The memory of a watched key in bytes, besides the key's length.
WATCH_MEMORY: Final = 256


@mypyc_attr(free_list_len=1)
class Watch:
    """A client's watch on one key. It is in ``Database.watches`` as long as the key is watched.

    expired   The key had already expired when the watch began, so its deletion is no change.
    """

    __slots__ = ("owner", "db", "key", "expired")

    def __init__(self, owner: WatchedKeys, db: Database, key: bytes, expired: bool) -> None:
        self.owner = owner
        self.db = db
        self.key = key
        self.expired = expired


class WatchedKeys:
    """All keys that one client watches.

    watches   The watches. Empty once ``failed`` is set: the transaction fails whatever happens to
              the other keys.
    failed    A watched key has changed. Set until :meth:`reset`.
    memory    The size of all watches in bytes.

    With ``is_retained``, the watches outlast EXEC, so that a router can retry the transaction.
    """

    __slots__ = ("watches", "failed", "memory", "is_retained")

    def __init__(self) -> None:
        self.watches: list[Watch] = []
        self.failed = False
        self.memory = 0
        self.is_retained = False

    def add(self, db: Database, key: bytes) -> None:
        """Watch ``key``, unless it is already watched or the transaction is bound to fail."""
        if self.failed:
            return
        others = db.watches.get(key)
        if others is None:
            others = db.watches[key] = {}
        elif self in others:
            return
        watch = others[self] = Watch(self, db, key, db.is_expired(key))
        db.has_observers = True
        self.watches.append(watch)
        self.memory += len(key) + WATCH_MEMORY

    def fail(self) -> None:
        """Record that a watched key has changed."""
        self._clear()
        self.failed = True

    def reset(self) -> None:
        """Remove all watches (UNWATCH), and forget earlier changes."""
        if not self.is_retained:
            self._clear()
            self.failed = False

    def has_change(self) -> bool:
        """Return whether EXEC must fail: a watched key has changed or has expired since."""
        return self.failed or any(
            not watch.expired and watch.db.is_expired(watch.key) for watch in self.watches
        )

    def _clear(self) -> None:
        while self.watches:
            watch = self.watches.pop()
            db = watch.db
            others = db.watches[watch.key]
            if len(others) > 1:
                del others[self]
            else:
                del db.watches[watch.key]
                db.update_observers()
        self.memory = 0


def report_to_watches(db: Database, key: bytes, existed: bool, exists: bool, expired: bool) -> None:
    """Fail the transactions that watch ``key``, which has changed.

    ``existed`` and ``exists`` say whether the key was stored before and after the change.
    ``expired`` says that the key which is stored now has expired. Under an undo log, the failure is
    postponed until the commit.
    """
    undo_log = db.keyspace.undo_log
    if undo_log is not None:
        undo_log.call_on_commit(partial(report_to_watches, db, key, existed, exists, expired))
        return
    watches = db.watches.get(key)
    if watches is None:
        return
    for watch in list(watches.values()):
        if (watch.expired or not existed) and (expired or not exists):
            # The key was missing or expired for this client, and still is, so the watch does not
            # fail yet.
            watch.expired = expired
        else:
            watch.owner.fail()


def fail_replaced_watches(db: Database, replacement: Database | None) -> None:
    """Fail the watches on keys of ``db`` or of ``replacement``, which replaces its data.

    An expired key counts as missing, so that replacing a missing key by an expired one is no
    change (``touchAllWatchedKeysInDb`` in multi.c).
    """
    now = db.keyspace.now
    for key in list(db.watches):
        here = key in db.table
        there = replacement is not None and key in replacement.table
        if not here and not there:
            continue
        expired = False
        if there:
            assert replacement is not None
            deadline = replacement.deadline(key)
            expired = deadline is not None and deadline <= now
        report_to_watches(db, key, here, there, expired)
