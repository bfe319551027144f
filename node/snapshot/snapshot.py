"""The data as of one instant, which are encoded in small steps while commands change them.

The rule is that **a key is saved before its first change.** The keyspace announces each change
(:class:`SnapshotHook`). A small value is then encoded at once, and a large one is queued.

A value is contiguous in the output. So while a large one is half written, the small ones wait.

New keys may need the memory of a flushed database. So its keys are saved and freed before others.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.key_table import object_memory
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.keyspace.observer import KeyspaceObserver
from sentrio.node.keyspace.snapshot_hook import SnapshotHook
from sentrio.node.snapshot.encoders import Encoder
from sentrio.node.snapshot.large_value import LargeValue
from sentrio.node.snapshot.limits import SnapshotLimits
from sentrio.node.snapshot.walks import Walk
from sentrio.node.structures.collection import Value
from sentrio.node.structures.compressed_string import CompressedString

if TYPE_CHECKING:
    from sentrio.node.native.key_table import Batch, KeyTable, Row

CHUNK_OVERHEAD_BYTES: Final = 56  # the memory of a queued chunk, besides its content

# What is about to happen to a key's value.
_UNCHANGED: Final = 0
_REPLACED: Final = 1
_EDITED: Final = 2


class KeyspaceSnapshot(SnapshotHook):
    """The keys of ``databases`` that ``walk`` finds, as of the call of the constructor.

    No command may be running then. Without ``may_change``, none may run before :meth:`close`.

    - ``total``, ``saved``: the number of keys, and how many have been encoded or queued.
    - ``unread``: the memory of the output that :meth:`read` can return.
    - ``fault``: the exception that has spoiled the snapshot, if any.
    - ``on_growth`` is called during a command that has raised :attr:`memory` above ``alarm_bytes``.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        databases: list[Database],
        encoder: Encoder,
        walk: Walk,
        limits: SnapshotLimits,
        may_change: bool,
    ) -> None:
        self.total = 0
        self.saved = 0
        self.unread = 0
        self.peak_memory = 0
        self.is_complete = False  # all output is there to be read
        self.fault: Exception | None = None
        self.alarm_bytes = 0
        self.on_growth: list[Callable[[], None]] = []
        self._keyspace = keyspace
        self._encoder = encoder
        self._walk = walk
        self._limits = limits
        self._may_change = may_change
        self._output: deque[bytes] = deque()
        self._selected = -1  # the database at the end of the output
        # The encoded small keys that wait for the end of a large value, each with its database.
        # None unless a large value is half written.
        self._waiting: list[tuple[int, bytes]] | None = None
        self._waiting_memory = 0
        self._large: deque[LargeValue] = deque()
        self._large_by_key: dict[tuple[int, bytes], LargeValue] = {}  # by database and key
        self._large_memory = 0
        self._largest = 0  # the highest memory of a value in `_large` since that was last empty
        self._tables: dict[KeyTable, int] = {}  # with the numbers that they had at the cut
        self._sizes: dict[int, tuple[int, int]] = {}  # of the databases not yet in the output
        self._check = _HookCheck(self)
        self._used_at_cut = keyspace.used_memory

        keyspace.hide_uncommitted()
        for db in databases:
            count = walk.begin(db.table) if db.count else 0
            if count or (may_change and db.table.marked):
                self.total += count
                self._tables[db.table] = db.index
                self._sizes[db.index] = db.count, db.volatile
        if may_change:
            assert keyspace.snapshot is None
            keyspace.snapshot = self
            keyspace.observe(self._check)
            for table in self._tables:
                keyspace.trash.hold(table)
        self._append(encoder.begin())
        self._steps = self._produce()

    @property
    def memory(self) -> int:
        """The bytes of the unread output, and of the old values that are kept for it."""
        return self.unread + self._waiting_memory + self._large_memory + self._measure_flushed()

    def _measure_flushed(self) -> int:
        """Return the bytes by which flushed keys make all data larger than they were at the cut."""
        keyspace = self._keyspace
        if not keyspace.trash.held_tables:
            return 0
        held = keyspace.trash.held_memory
        return max(0, min(held, held + keyspace.used_memory - self._used_at_cut))

    @property
    def excess(self) -> int:
        """The memory besides the largest old value, for which no other client must be held up."""
        return self.memory - min(self._largest, self._large_memory)

    # Encoding.

    def step(self) -> None:
        """Encode a little more, unless the snapshot is complete or spoiled."""
        if self.fault is None:
            try:
                next(self._steps, None)
            except Exception as error:
                self.fault = error

    def _produce(self) -> Iterator[None]:
        for table, db in self._tables.items():
            for batch in self._walk.take_all(table):
                self._save(db, batch)
                yield None
                if self._large or self._keyspace.trash.held_tables:
                    yield from self._catch_up()
        yield from self._catch_up()
        if self.saved != self.total:
            raise AssertionError(f"The snapshot has {self.saved} keys instead of {self.total}")
        self._stop_following()
        yield from self._sweep()
        for chunk in self._encoder.end():
            yield None
            self._append(chunk)
        self.is_complete = True

    def _catch_up(self) -> Iterator[None]:
        """Encode what is kept only for this snapshot: large values, and flushed databases."""
        slot = 0
        while True:
            if self._large:
                self._continue_large()
            elif (table := self._find_flushed()) is not None:
                slot = self._free_flushed(table, slot if slot < table.size else 0)
            else:
                return
            yield None

    def _find_flushed(self) -> KeyTable | None:
        tables = self._keyspace.trash.held_tables if self._may_change else ()
        return next((table for table in tables if len(table)), None)

    def _free_flushed(self, table: KeyTable, slot: int) -> int:
        """Save and free some keys of a flushed table from ``slot`` on. Return the next slot."""
        discarded = self._keyspace.trash.held_tables[table]
        slot, keys = table.keys(slot, self._limits.rows_per_step)
        for key in keys:
            self.before_write(table, key)
            discarded.free_key(key)
        return slot

    def _save(self, db: int, batch: Batch) -> None:
        _, count, encoded, rows = batch
        self.saved += count + len(rows)
        self._add_small(db, encoded)
        small: list[Row] = []
        for row in rows:
            if _measure_work(row[1]) <= self._limits.small_value_bytes:
                small.append(row)
            else:
                large = LargeValue(self._keyspace, self._encoder, db, row, self._may_change)
                self._large.append(large)
                self._large_by_key[db, large.key] = large
        if small:
            self._add_small(db, self._encoder.encode_rows(small))

    def _add_small(self, db: int, encoded: bytes) -> None:
        if not encoded:
            return
        if self._waiting is None:
            self._select(db)
            self._append(encoded)
        else:
            self._waiting.append((db, encoded))
            self._waiting_memory += len(encoded) + CHUNK_OVERHEAD_BYTES

    def _continue_large(self) -> None:
        large, waiting = self._large[0], self._waiting
        if waiting is None:
            waiting = self._waiting = []
            self._select(large.db)
            self._append(large.metadata)
        chunk = large.read()
        if chunk is not None:
            self._append(chunk)
            return
        self._drop_large()
        self._waiting, self._waiting_memory = None, 0
        for db, encoded in waiting:
            self._add_small(db, encoded)

    def _drop_large(self) -> None:
        large = self._large.popleft()
        del self._large_by_key[large.db, large.key]
        self._large_memory -= large.memory
        if not self._large:
            self._largest = 0
        large.close()

    def _select(self, db: int) -> None:
        if db != self._selected:
            self._selected = db
            self._append(self._encoder.select(db, self._sizes.pop(db, None)))

    def _append(self, chunk: bytes) -> None:
        if chunk:
            self._output.append(chunk)
            self.unread += len(chunk) + CHUNK_OVERHEAD_BYTES

    def read(self, size: int) -> bytes:
        """Remove about ``size`` bytes from the output, and return them. There must be some."""
        output = self._output
        parts: list[bytes] = []
        until = self.unread - size
        while output and self.unread > until:
            parts.append(output.popleft())
            self.unread -= len(parts[-1]) + CHUNK_OVERHEAD_BYTES
        return self._encoder.seal(b"".join(parts), self.is_complete and not output)

    # Following the changes.

    def before_write(self, table: KeyTable, key: bytes) -> None:
        self._keep(table, key, _REPLACED)

    def before_deadline(self, table: KeyTable, key: bytes) -> None:
        self._keep(table, key, _UNCHANGED)

    def before_edit(self, table: KeyTable, key: bytes) -> None:
        self._keep(table, key, _EDITED)

    def after_creation(self, table: KeyTable, key: bytes) -> None:
        self._walk.exclude(table, key)

    def _keep(self, table: KeyTable, key: bytes, fate: int) -> None:
        if self.fault is not None:
            return
        try:
            batch = self._walk.take_key(table, key)
            if batch is not None:
                self._save(self._tables[table], batch)
            large = self._find_large(table, key)
            if large is not None:
                self._keep_large(large, fate)
            elif batch is None and not self._keyspace.trash.held_tables:
                return
        except Exception as error:
            self.fault = error  # the command that is about to run is not at fault
        memory = self.memory
        self.peak_memory = max(self.peak_memory, memory)
        if memory > self.alarm_bytes or self.fault is not None:
            for notify in self.on_growth:
                notify()

    def _find_large(self, table: KeyTable, key: bytes) -> LargeValue | None:
        """Return a key's queued value, if the key may still have that very object."""
        if not self._large_by_key:
            return None
        large = self._large_by_key.get((self._tables.get(table, -1), key))
        if large is None or not large.is_borrowed:
            return None if large is None or large.memory else large
        return large if table.stored(key) is large.value else None

    def _keep_large(self, large: LargeValue, fate: int) -> None:
        large.has_new_deadline = fate == _UNCHANGED
        if fate == _UNCHANGED:
            return
        if fate == _EDITED and large.is_borrowed:
            large.detach()
        if not large.memory:
            large.memory = object_memory(large.value)
            self._large_memory += large.memory
            self._largest = max(self._largest, large.memory)

    def check_kept(self, table: KeyTable, key: bytes) -> None:
        """Spoil the snapshot if a key has changed unannounced, so that its old value is lost."""
        large = self._find_large(table, key)
        if large is not None and large.has_new_deadline:
            large.has_new_deadline = False
            return
        is_borrowed = large is not None and large.is_borrowed
        if self.fault is None and (is_borrowed or self._walk.take_key(table, key) is not None):
            self.fault = AssertionError("A key has changed without a call of Database.keep")

    # The end.

    def _stop_following(self) -> None:
        if self._keyspace.snapshot is self:
            self._keyspace.snapshot = None
            self._keyspace.unobserve(self._check)

    def close(self) -> Iterator[None]:
        """Drop all that is unread. Return the steps that must precede the next snapshot's cut."""
        self._stop_following()
        while self._large:
            self._drop_large()
        self._output.clear()
        self._waiting = None
        self.unread = self._waiting_memory = 0
        # These refer back to this object, and the cyclic garbage collector seldom runs.
        self._steps, self.on_growth, self._check.snapshot = iter([]), [], None
        return self._sweep()

    def _sweep(self) -> Iterator[None]:
        for table in list(self._tables):
            if self._may_change:
                yield from self._walk.sweep(table)
                self._keyspace.trash.release(table)
            del self._tables[table]


def _measure_work(value: Value) -> int:
    return len(value) if isinstance(value, CompressedString) else object_memory(value)


class _HookCheck(KeyspaceObserver):
    """Checks that the snapshot has heard of each change beforehand."""

    def __init__(self, snapshot: KeyspaceSnapshot) -> None:
        super().__init__(observes_keys=True)
        self.snapshot: KeyspaceSnapshot | None = snapshot

    def key_changed(self, db: Database, key: bytes) -> None:
        if self.snapshot is not None:
            self.snapshot.check_kept(db.table, key)

    def key_changed_quietly(self, db: Database, key: bytes) -> None:
        self.key_changed(db, key)
