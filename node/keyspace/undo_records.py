"""The undo log, which lets commands change the data in place and roll the changes back.

Commands change the data in place. While ``Keyspace.undo_log`` is set, the keyspace first records
the old state (:mod:`.kept_keys`), and holds back the effects that cannot be taken back: keyspace
events, WATCH failures and the waking of blocked clients. The cost of recording and of a rollback
is proportional to what the commands touch, not to the size of the keys.

The log's owner must lock the keys, and undo the changes before a snapshot begins.

Before a key's first change, the log keeps its value and deadline. Deleted values and flushed tables
are held, not copied. This is automatic for keys that a command declares as written. To change any
other value in place, a handler calls `Database.keep`.

A collection's mutating methods report to a journal (`node/structures/journal.py`), so no command
has its own rollback code.

Value                              What is recorded
---------------------------------  -----------------------------------------------------------------
String                             Its length, and each overwritten kilobyte

Small hash or set                  A copy, to preserve the order

Other collection, filter or        The elements, blocks or cells that change
sketch

JSON document                      The old text or, for a large document in use, the inverse of each
                                   edit

Time series                        A copy that shares all chunks but the last

Other module type                  A copy, unless the type reverts its edits

A rollback does not restore scan order, spare capacity or statistics.

Search indexes and client tracking learn of a change at once, and again at a rollback.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from sentrio.node.keyspace.kept_keys import KeptKeys
from sentrio.node.keyspace.observer import KeyspaceEvent
from sentrio.node.structures.journal import RECORD_BYTES

if TYPE_CHECKING:
    from sentrio.node.keyspace.database import Database
    from sentrio.node.keyspace.keyspace import Keyspace


class ReplacementRecord:
    """The undo record of an operation that replaces all data of a database: a flush or a swap.

    ``memory`` is the number of bytes that the record keeps in use.
    """

    __slots__ = ("memory",)

    def __init__(self) -> None:
        self.memory = 0

    def commit(self) -> None:
        """Free what the operation has dropped."""

    def roll_back(self) -> None:
        """Reverse the operation, and tell the keyspace's observers.

        All later changes are already undone.
        """
        raise NotImplementedError


class UndoLog:
    """The changes of one transaction, until it commits or rolls back.

    Example::

        undo = UndoLog(keyspace)
        undo.resume()
        keep_written_keys(session.db, command, argv)
        engine.call(session, command, argv)
        undo.suspend()      # other clients run
        undo.roll_back()    # or undo.commit()

    From the first change of a key until the commit or rollback, the caller must keep other clients
    away from the key, pin it (``Keyspace.pin_checks``), and let no snapshot begin. A flush or a
    swap needs the same for all keys. The caller must also hold back the command log and published
    messages itself.

    While this log is recording, it records every deletion of a key, including expiry and eviction.
    After a rollback, the caller must therefore drop the deletions from the command log as well.
    """

    __slots__ = (
        "kept",
        "_keyspace",
        "_earlier",
        "_events",
        "_ready",
        "_on_commit",
        "_on_roll_back",
    )

    def __init__(self, keyspace: Keyspace) -> None:
        self.kept = KeptKeys()  # the keys changed since the last flush or swap
        self._keyspace = keyspace
        # Each flush or swap so far, with the keys that had changed before it.
        self._earlier: list[tuple[KeptKeys, ReplacementRecord]] = []
        self._events: list[KeyspaceEvent] = []
        self._ready: list[tuple[Database, bytes]] = []
        self._on_commit: list[Callable[[], None]] = []
        self._on_roll_back: list[Callable[[], None]] = []

    # Recording changes and side effects.

    def keep_replacement(self, replacement: ReplacementRecord) -> None:
        """Record a flush or a swap. Key names may refer to other values afterwards."""
        self._earlier.append((self.kept, replacement))
        self.kept = KeptKeys()

    def hold_event(self, event: KeyspaceEvent) -> None:
        """Hold back a keyspace event until the commit."""
        self._events.append(event)

    def take_events(self) -> list[KeyspaceEvent]:
        """Remove and return the keyspace events held back, for a caller that emits them itself."""
        events, self._events = self._events, []
        return events

    def hold_ready(self, db: Database, key: bytes) -> None:
        """Note that a key may have data for blocked clients, and signal that at the commit."""
        self._ready.append((db, key))
        self._on_commit.append(partial(db.signal_ready, key))

    def take_ready(self) -> list[tuple[Database, bytes]]:
        """Return the keys that have become ready since the last call."""
        ready, self._ready = self._ready, []
        return ready

    def call_on_commit(self, function: Callable[[], None]) -> None:
        """Postpone a side effect until the commit. A rollback drops it."""
        self._on_commit.append(function)

    def call_on_roll_back(self, function: Callable[[], None]) -> None:
        """Call a function after a rollback has restored the keys. The last one added runs first."""
        self._on_roll_back.append(function)

    @property
    def size(self) -> int:
        """The approximate memory of the undo log in bytes. Computing it visits every saved key."""
        size = self.kept.measure() + (len(self._events) + len(self._on_commit)) * RECORD_BYTES
        for kept, replacement in self._earlier:
            size += kept.measure() + replacement.memory
        return size

    # Suspending and resuming the recording.

    def resume(self) -> None:
        """Record the keyspace's changes in this log from now on. No other log may be recording."""
        assert self._keyspace.undo_log is None or self._keyspace.undo_log is self
        self._keyspace.undo_log = self

    def suspend(self) -> None:
        """Stop recording, so that commands on other keys can run. Does nothing if suspended."""
        if self._keyspace.undo_log is self:
            self._keyspace.undo_log = None

    # Commit and rollback. Both leave this log suspended and empty, and do not affect another log.

    def commit(self) -> None:
        """Perform the side effects that were held back, and free the old data.

        Keys that clients are blocked on are added to ``Keyspace.ready``. The caller must serve
        those clients, and must log the changes.
        """
        keyspace = self._keyspace
        self.suspend()
        other = keyspace.undo_log
        keyspace.undo_log = None
        self.kept.close_journals()
        for kept, _ in self._earlier:
            kept.close_journals()
        _release(self.kept)
        for kept, replacement in self._earlier:
            _release(kept)
            replacement.commit()
        events, functions = self._events, self._on_commit
        self._clear()
        for held in events:
            keyspace.deliver(held)
        for function in functions:
            function()
        keyspace.undo_log = other

    def roll_back(self) -> None:
        """Restore the data, drop the side effects that were held, and tell the key observers."""
        keyspace = self._keyspace
        self.suspend()
        other = keyspace.undo_log
        self._restore_keys()
        while self._earlier:
            kept, replacement = self._earlier.pop()
            keyspace.undo_log = self
            replacement.roll_back()
            self.kept = kept
            self._restore_keys()
        functions = self._on_roll_back
        self._clear()
        for function in reversed(functions):
            function()
        keyspace.undo_log = other

    def _restore_keys(self) -> None:
        keyspace = self._keyspace
        keyspace.undo_log = self  # capture the restoration's side effects, to drop them
        self.kept.restore()
        keyspace.undo_log = None
        for observer in keyspace.key_observers:
            for kept in self.kept.keys:
                observer.key_changed(kept.db, kept.key)

    def _clear(self) -> None:
        self.kept.clear()
        if self._earlier:
            self._earlier = []
        if self._events:
            self._events = []
        if self._on_commit:
            self._on_commit = []
            self._ready = []
        if self._on_roll_back:
            self._on_roll_back = []


def _release(kept: KeptKeys) -> None:
    for each in kept.keys:
        each.release()
