"""The keys whose last change a failover or a power cut could still take back.

A read of such a key waits for the commit, like a write. A read of any other key does not, so it
waits for no disk.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections import deque
from typing import Final

from sentrio.node.engine.command import Command
from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.observer import KeyspaceObserver

# Beyond this memory, all keys count as uncommitted until the changes so far are committed.
MAX_BYTES: Final = 16 << 20
KEY_OVERHEAD_BYTES: Final = 100


class _Changes:
    """The ``keys`` that have changed between two positions of the log, or else ``is_total``."""

    __slots__ = ("end", "keys", "is_total")

    def __init__(self) -> None:
        self.end = 0
        self.keys: list[bytes] = []
        self.is_total = False


class UncommittedKeys(KeyspaceObserver):
    """Notes each changed key until its change is committed. Keys of all databases count as one.

    A change is reported before it is logged. So the owner calls :meth:`seal` with the log's
    position at the end of each batch, and :meth:`commit` with the position that is committed.
    Positions may have any unit.

    >>> keys = UncommittedKeys()
    >>> keys.add(b"cart")
    >>> keys.seal(40)
    >>> keys.commit(39), keys.has(b"cart"), keys.has(b"user")
    (None, True, False)
    >>> keys.commit(40), keys.has(b"cart")
    (None, False)
    """

    __slots__ = ("size", "_latest", "_open", "_sealed", "_totals")

    def __init__(self) -> None:
        super().__init__(observes_keys=True)
        self.size = 0  # the approximate memory in bytes
        self._latest: dict[bytes, _Changes] = {}  # the last changes that include each key
        self._open = _Changes()  # they have no position yet
        self._sealed: deque[_Changes] = deque()  # the oldest first
        self._totals = 0  # how many of all these are total

    @property
    def is_empty(self) -> bool:
        """Whether all changes are committed."""
        return not self._totals and not self._latest

    def list_keys(self, limit: int) -> list[bytes] | None:
        """Return the keys, or None if there may be more than ``limit``."""
        return None if self._totals or len(self._latest) > limit else list(self._latest)

    def has(self, key: bytes) -> bool:
        """Return whether a key may have a change that is not committed."""
        return self._totals > 0 or key in self._latest

    def concern(self, command: Command, argv: list[bytes]) -> bool:
        """Return whether a request names a key that may have a change that is not committed."""
        if self._totals:
            return True
        latest = self._latest
        if not latest:
            return False
        if command.only_key and command.only_key < len(argv):
            return argv[command.only_key] in latest
        try:
            return any(argv[at] in latest for at in command.key_positions(argv))
        except ValueError:
            return False  # the reply is an error about the arguments

    def add(self, key: bytes) -> None:
        """Note that a key has changed."""
        changes = self._open
        if changes.is_total or self._latest.get(key) is changes:
            return
        if self.size > MAX_BYTES:
            self.add_all()
            return
        self._latest[key] = changes
        changes.keys.append(key)
        self.size += len(key) + KEY_OVERHEAD_BYTES

    def add_all(self) -> None:
        """Note that any key may have changed."""
        if not self._open.is_total:
            self._open.is_total = True
            self._totals += 1

    def seal(self, position: int) -> None:
        """Note that all changes so far are in the log, which ends at ``position``."""
        changes = self._open
        if changes.keys or changes.is_total:
            changes.end = position
            self._sealed.append(changes)
            self._open = _Changes()

    def commit(self, position: int) -> None:
        """Forget the sealed changes up to a position."""
        sealed, latest = self._sealed, self._latest
        while sealed and sealed[0].end <= position:
            changes = sealed.popleft()
            self._totals -= changes.is_total
            for key in changes.keys:
                self.size -= len(key) + KEY_OVERHEAD_BYTES
                if latest[key] is changes:
                    del latest[key]

    def clear(self) -> None:
        """Forget all changes, because their positions have lost their meaning."""
        self.size = self._totals = 0
        self._latest = {}
        self._open = _Changes()
        self._sealed.clear()

    def key_changed(self, db: Database, key: bytes) -> None:
        self.add(key)

    def key_changed_quietly(self, db: Database, key: bytes) -> None:
        self.add(key)

    def flushed(self, databases: list[Database]) -> None:
        self.add_all()

    def swapped(self, first: Database, second: Database) -> None:
        self.add_all()

    def loaded(self) -> None:
        self.add_all()
