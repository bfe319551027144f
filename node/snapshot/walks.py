"""Finds the keys that a snapshot has not saved yet, by the marks that key tables keep.

No key is marked between two snapshots. One that ends early leaves marks, which a *sweep* clears.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from sentrio.node.protocol.slots import SLOTS, iterate_slots, key_slot
from sentrio.node.snapshot.encoders import Encoder
from sentrio.node.snapshot.limits import SnapshotLimits

if TYPE_CHECKING:
    from sentrio.node.native.key_table import Batch, KeyTable, Row

SWEPT_SLOTS_PER_STEP: Final = 8192
SLOT_KEYS_PER_STEP: Final = 64  # the most that the table takes at once


class Walk:
    """Hands out each of a snapshot's keys once: in its own order, or earlier on request.

    The tables may change between any two calls or steps.
    """

    __slots__ = ()

    def begin(self, table: KeyTable) -> int:
        """Make the cut in a table, and return how many of its keys belong to the snapshot."""
        raise NotImplementedError

    def take_all(self, table: KeyTable) -> Iterator[Batch]:
        """Yield the unsaved keys, in small steps."""
        raise NotImplementedError

    def take_key(self, table: KeyTable, key: bytes) -> Batch | None:
        """Take a key, perhaps with a few others. Return None if the snapshot does not lack it."""
        raise NotImplementedError

    def exclude(self, table: KeyTable, key: bytes) -> None:
        """Leave out a key that was created after the cut."""

    def sweep(self, table: KeyTable) -> Iterator[None]:
        """Clear the remaining marks, and yield after each step."""
        raise NotImplementedError


class TableWalk(Walk):
    """Takes all keys, except those in the cluster slots of the bit mask ``hidden``.

    The cut marks every key, and taking a key clears its mark. Without ``uses_marks``, the data must
    not change before the end, but another walk may be in progress.
    """

    __slots__ = ("_encoder", "_limits", "_hidden", "_uses_marks")

    def __init__(
        self, encoder: Encoder, limits: SnapshotLimits, hidden: int, uses_marks: bool
    ) -> None:
        self._encoder = encoder
        self._limits = limits
        self._hidden = _make_flags(hidden) if hidden else None
        self._uses_marks = uses_marks

    def begin(self, table: KeyTable) -> int:
        if self._uses_marks:
            assert not table.marked
            table.invert_marks()
        hidden = self._hidden
        if hidden is None:
            return len(table)
        return sum([table.count_in_cluster_slot(at) for at in range(SLOTS) if not hidden[at]])

    def take_all(self, table: KeyTable) -> Iterator[Batch]:
        slot = 0
        while table.marked if self._uses_marks else slot < table.size:
            if slot >= table.size:
                slot = 0  # a table that shrinks moves keys to slots that the walk has passed
            batch = self._take(table, slot, slot + self._limits.slots_per_step)
            slot = batch[0]
            yield batch

    def take_key(self, table: KeyTable, key: bytes) -> Batch | None:
        slot = table.find_marked(key)
        return None if slot < 0 else self._take(table, slot, slot + 1)

    def _take(self, table: KeyTable, start: int, stop: int) -> Batch:
        span = start, stop, self._limits.rows_per_step, self._uses_marks
        hidden = self._hidden
        if hidden is None:
            return self._encoder.take(table, span)
        slot, _, _, rows = table.take_rows(span)
        return slot, 0, b"", [row for row in rows if not hidden[key_slot(row[0])]]

    def sweep(self, table: KeyTable) -> Iterator[None]:
        while table.marked:
            slot = 0
            while table.marked and slot < table.size:
                table.clear_marks(slot, slot + SWEPT_SLOTS_PER_STEP)
                slot += SWEPT_SLOTS_PER_STEP
                yield None


class SlotWalk(Walk):
    """Takes the keys of the cluster slots in a bit mask, at a cost that follows their number.

    Here a mark means the opposite, that a key is saved or new, so that the cut touches no key. The
    table encodes small keys as commands, so this walk needs an encoder of commands.
    """

    __slots__ = ("_slots", "_flags", "_limits", "_tables")

    def __init__(self, slots: int, limits: SnapshotLimits) -> None:
        self._slots = list(iterate_slots(slots))
        self._flags = _make_flags(slots)
        self._limits = limits
        self._tables: list[KeyTable] = []

    def begin(self, table: KeyTable) -> int:
        assert not table.marked
        count = sum([table.count_in_cluster_slot(slot) for slot in self._slots])
        if count:
            self._tables.append(table)
        return count

    def _list_slices(self, table: KeyTable) -> Iterator[tuple[int, int, int]]:
        # A deletion moves the last key of a slot's list into the gap, and new keys are appended. So
        # going backwards misses no key, though it may meet one again.
        size = min(SLOT_KEYS_PER_STEP, 4 * self._limits.rows_per_step)
        for slot in self._slots:
            stop = table.count_in_cluster_slot(slot)
            while stop > 0:
                yield slot, max(0, stop - size), stop
                stop -= size

    def take_all(self, table: KeyTable) -> Iterator[Batch]:
        for slot, start, stop in self._list_slices(table):
            yield table.requests_in_cluster_slot(slot, start, stop)

    def _mark(self, table: KeyTable, key: bytes) -> bool:
        is_included = self._flags[key_slot(key)] != 0 and table in self._tables
        return is_included and table.mark(key)

    def take_key(self, table: KeyTable, key: bytes) -> Batch | None:
        return (0, 0, b"", [_read_row(table, key)]) if self._mark(table, key) else None

    def exclude(self, table: KeyTable, key: bytes) -> None:
        self._mark(table, key)

    def sweep(self, table: KeyTable) -> Iterator[None]:
        for slot, start, stop in self._list_slices(table):
            if not table.marked:
                return
            table.clear_marks_in_cluster_slot(slot, start, stop)
            yield None


def _read_row(table: KeyTable, key: bytes) -> Row:
    return key, table.view(key), table.deadline(key), 0


def _make_flags(slots: int) -> bytes:
    flags = bytearray(SLOTS)
    for slot in iterate_slots(slots):
        flags[slot] = 1
    return bytes(flags)
