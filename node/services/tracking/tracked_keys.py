"""Which clients may have which keys in their caches, as plain data.

Most keys are read by one client or a few, popular ones by nearly all. So a key's readers are stored
as one tracker, then as a tuple, and finally as a bitmap of the trackers' numbers: a key that a
thousand clients have read takes 125 bytes for them.

A client that disconnects stays in the table until :meth:`TrackedKeys.sweep` has passed all keys, or
the key changes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.engine.tracker import Tracker
from sentrio.node.structures.table import Table

if TYPE_CHECKING:
    from random import Random

    from sentrio.node.engine.session import Session

# The most readers that are stored as a tuple.
FEW: Final = 8
# The memory of a key besides its text, and of a reader, in bytes.
KEY_MEMORY: Final = 40
READER_MEMORY: Final = 8

Readers = Tracker | tuple[Tracker, ...] | bytearray


class TrackedKeys:
    """The readers of each key. ``items`` is the number of all pairs of a key and a reader."""

    __slots__ = (
        *("items", "_table", "_texts", "_trackers", "_free"),
        *("_gone", "_leaving", "_cursor", "_old"),
    )

    def __init__(self) -> None:
        self.items = 0
        self._table: Table[Readers] = Table()
        self._texts = 0  # bytes of the keys themselves
        self._trackers: list[Tracker] = []  # by number
        self._free: list[int] = []  # numbers that can be used again
        self._gone: list[Tracker] = []  # disconnected since the current sweep began
        self._leaving: list[Tracker] = []  # those that the current sweep removes
        self._cursor = 0  # where the sweep continues; 0: there is none
        self._old: list[Table[Readers]] = []  # discarded tables, which are freed in portions

    def __len__(self) -> int:
        """Return the number of keys."""
        return self._table.count

    @property
    def memory(self) -> int:
        """The bytes that the table occupies, approximately."""
        return self._table.room + self._texts + self.items * READER_MEMORY

    # Clients.

    def enter(self, session: Session) -> Tracker:
        """Return a new tracker for a client."""
        if self._free:
            number = self._free.pop()
            tracker = self._trackers[number] = Tracker(session, number)
            return tracker
        tracker = Tracker(session, len(self._trackers))
        self._trackers.append(tracker)
        return tracker

    def leave(self, tracker: Tracker) -> None:
        """Forget a client that has disconnected, as soon as it has been swept from the table."""
        tracker.session = None
        self._gone.append(tracker)

    # Keys.

    def add(self, key: bytes, tracker: Tracker) -> None:
        """Note that a client has read a key."""
        found = self._table.get(key)
        if found is None:
            self._table[key] = tracker
            self._texts += len(key) + KEY_MEMORY
        elif isinstance(found, Tracker):
            if found is tracker:
                return
            self._table[key] = (found, tracker)
        elif isinstance(found, tuple):
            if tracker in found:
                return
            if len(found) < FEW:
                self._table[key] = (*found, tracker)
            else:
                self._table[key] = _make_bitmap([*found, tracker])
        else:
            at = tracker.number >> 3
            bit = 1 << (tracker.number & 7)
            if at >= len(found):
                found.extend(bytes(at + 1 - len(found)))
            elif found[at] & bit:
                return
            found[at] |= bit
        self.items += 1

    def take(self, key: bytes) -> list[Tracker] | None:
        """Remove a key. Return its readers, some of which may have disconnected, or None."""
        found = self._table.pop(key)
        if found is None:
            return None
        readers = self._list(found)
        self.items -= len(readers)
        self._texts -= len(key) + KEY_MEMORY
        return readers

    def draw(self, random: Random) -> bytes:
        """Return a random key. There must be one."""
        return self._table.random_key(random)

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """Return the next cursor (0 at the end) and about ``count`` keys (``Table.scan``)."""
        return self._table.scan(cursor, count)

    def clear(self) -> None:
        """Remove all keys. Their memory is freed by :meth:`sweep`."""
        if self._table.count:
            self._old.append(self._table)
            self._table = Table()
            self.items = 0
            self._texts = 0
        # Nothing refers to trackers now.
        self._release(self._leaving)
        self._release(self._gone)
        self._leaving = []
        self._gone = []
        self._cursor = 0

    def _list(self, found: Readers) -> list[Tracker]:
        if isinstance(found, Tracker):
            return [found]
        if isinstance(found, tuple):
            return list(found)
        readers: list[Tracker] = []
        number = 0
        for byte in bytes(found):
            if byte:
                readers += [self._trackers[number + bit] for bit in range(8) if byte >> bit & 1]
            number += 8
        return readers

    # Clearing up.

    @property
    def is_tidy(self) -> bool:
        """True if :meth:`sweep` has nothing to do."""
        return not (self._old or self._leaving or self._gone)

    def sweep(self, count: int) -> None:
        """Free about ``count`` keys that were removed, or remove disconnected clients from them."""
        if self._old:
            self._old[-1].drain(count)
            if not self._old[-1].count:
                self._old.pop()
            return
        if not self._leaving:
            self._leaving = self._gone
            self._gone = []
            if not self._leaving:
                return
        self._cursor, keys = self._table.scan(self._cursor, count)
        for key in keys:
            self._strip(key)
        if not self._cursor:
            self._release(self._leaving)
            self._leaving = []

    def _strip(self, key: bytes) -> None:
        """Remove the clients that the sweep is about from a key's readers."""
        found = self._table[key]
        before = self._list(found)
        readers = [tracker for tracker in before if tracker.session is not None]
        if len(readers) == len(before):
            return
        self.items -= len(before) - len(readers)
        if not readers:
            del self._table[key]
            self._texts -= len(key) + KEY_MEMORY
        elif len(readers) == 1:
            self._table[key] = readers[0]
        elif len(readers) <= FEW:
            self._table[key] = tuple(readers)
        else:
            self._table[key] = _make_bitmap(readers)

    def _release(self, trackers: list[Tracker]) -> None:
        for tracker in trackers:
            self._free.append(tracker.number)


def _make_bitmap(readers: list[Tracker]) -> bytearray:
    bitmap = bytearray((max([tracker.number for tracker in readers]) >> 3) + 1)
    for tracker in readers:
        bitmap[tracker.number >> 3] |= 1 << (tracker.number & 7)
    return bitmap
