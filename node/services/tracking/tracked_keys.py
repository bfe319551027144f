"""The tracking table: for each key, the clients that may have it cached.

Most keys have one reader or a few, and popular keys nearly all clients. So a key's readers are
stored as a single tracker, then as a tuple, and finally as a bitmap of tracker numbers, in which a
thousand readers take 125 bytes.

A disconnected client stays in the table until the key changes or :meth:`TrackedKeys.sweep` reaches
it.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.engine.tracker import TrackingClient
from sentrio.node.structures.table import Table

if TYPE_CHECKING:
    from random import Random

    from sentrio.node.engine.session import Session

# A key with more readers than this stores them in a bitmap instead of a tuple.
MAX_TUPLE_READERS: Final = 8
# The bytes accounted for each key (besides its name) and for each reader of a key.
KEY_MEMORY: Final = 40
READER_MEMORY: Final = 8

Readers = TrackingClient | tuple[TrackingClient, ...] | bytearray


class TrackedKeys:
    """The readers of each key. ``items`` is the total number of (key, reader) pairs."""

    __slots__ = (
        *("items", "_table", "_key_bytes", "_trackers", "_free"),
        *("_disconnected", "_sweeping", "_cursor", "_discarded"),
    )

    def __init__(self) -> None:
        self.items = 0
        self._table: Table[Readers] = Table()
        self._key_bytes = 0  # bytes of the keys themselves
        self._trackers: list[TrackingClient] = []  # indexed by tracker number
        self._free: list[int] = []  # tracker numbers that can be reused
        self._disconnected: list[TrackingClient] = []  # disconnected since the current sweep began
        # The disconnected clients that `sweep` is removing.
        self._sweeping: list[TrackingClient] = []
        self._cursor = 0  # the sweep's scan cursor; 0 if no sweep is running
        self._discarded: list[Table[Readers]] = []  # discarded tables, freed incrementally

    def __len__(self) -> int:
        """Return the number of keys."""
        return self._table.count

    @property
    def memory(self) -> int:
        """The bytes that the table of tracked keys occupies, approximately."""
        return self._table.allocated + self._key_bytes + self.items * READER_MEMORY

    # Clients.

    def enter(self, session: Session) -> TrackingClient:
        """Return a new tracker for a client."""
        if self._free:
            number = self._free.pop()
            tracker = self._trackers[number] = TrackingClient(session, number)
            return tracker
        tracker = TrackingClient(session, len(self._trackers))
        self._trackers.append(tracker)
        return tracker

    def leave(self, tracker: TrackingClient) -> None:
        """Mark a client as disconnected.

        Its tracker's number is reused once :meth:`sweep` has removed the client from all keys.
        """
        tracker.session = None
        self._disconnected.append(tracker)

    # Keys.

    def add(self, key: bytes, tracker: TrackingClient) -> None:
        """Record that a client has read a key."""
        found = self._table.get(key)
        if found is None:
            self._table[key] = tracker
            self._key_bytes += len(key) + KEY_MEMORY
        elif isinstance(found, TrackingClient):
            if found is tracker:
                return
            self._table[key] = (found, tracker)
        elif isinstance(found, tuple):
            if tracker in found:
                return
            if len(found) < MAX_TUPLE_READERS:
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

    def take(self, key: bytes) -> list[TrackingClient] | None:
        """Remove a key. Return its readers, some of which may have disconnected, or None."""
        found = self._table.pop(key)
        if found is None:
            return None
        readers = self._list(found)
        self.items -= len(readers)
        self._key_bytes -= len(key) + KEY_MEMORY
        return readers

    def draw(self, random: Random) -> bytes:
        """Return a random key. The table must not be empty."""
        return self._table.random_key(random)

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """Return the next cursor (0 at the end) and about ``count`` keys (``Table.scan``)."""
        return self._table.scan(cursor, count)

    def clear(self) -> None:
        """Remove all keys. Their memory is freed by :meth:`sweep`."""
        if self._table.count:
            self._discarded.append(self._table)
            self._table = Table()
            self.items = 0
            self._key_bytes = 0
        # No key refers to a tracker now, so the numbers of disconnected clients can be reused.
        self._release(self._sweeping)
        self._release(self._disconnected)
        self._sweeping = []
        self._disconnected = []
        self._cursor = 0

    def _list(self, found: Readers) -> list[TrackingClient]:
        if isinstance(found, TrackingClient):
            return [found]
        if isinstance(found, tuple):
            return list(found)
        readers: list[TrackingClient] = []
        number = 0
        for byte in bytes(found):
            if byte:
                readers += [self._trackers[number + bit] for bit in range(8) if byte >> bit & 1]
            number += 8
        return readers

    # Cleanup.

    @property
    def is_swept(self) -> bool:
        """True if :meth:`sweep` has nothing to do."""
        return not (self._discarded or self._sweeping or self._disconnected)

    def sweep(self, count: int) -> None:
        """Do one step of cleanup, on about ``count`` keys.

        The keys that :meth:`clear` has discarded are freed first. After that, disconnected clients
        are removed from the readers of the tracked keys.
        """
        if self._discarded:
            self._discarded[-1].drain(count)
            if not self._discarded[-1].count:
                self._discarded.pop()
            return
        if not self._sweeping:
            self._sweeping = self._disconnected
            self._disconnected = []
            if not self._sweeping:
                return
        self._cursor, keys = self._table.scan(self._cursor, count)
        for key in keys:
            self._strip(key)
        if not self._cursor:
            self._release(self._sweeping)
            self._sweeping = []

    def _strip(self, key: bytes) -> None:
        """Remove disconnected clients from a key's readers."""
        found = self._table[key]
        before = self._list(found)
        readers = [tracker for tracker in before if tracker.session is not None]
        if len(readers) == len(before):
            return
        self.items -= len(before) - len(readers)
        if not readers:
            del self._table[key]
            self._key_bytes -= len(key) + KEY_MEMORY
        elif len(readers) == 1:
            self._table[key] = readers[0]
        elif len(readers) <= MAX_TUPLE_READERS:
            self._table[key] = tuple(readers)
        else:
            self._table[key] = _make_bitmap(readers)

    def _release(self, trackers: list[TrackingClient]) -> None:
        for tracker in trackers:
            self._free.append(tracker.number)


def _make_bitmap(readers: list[TrackingClient]) -> bytearray:
    bitmap = bytearray((max([tracker.number for tracker in readers]) >> 3) + 1)
    for tracker in readers:
        bitmap[tracker.number >> 3] |= 1 << (tracker.number & 7)
    return bitmap
