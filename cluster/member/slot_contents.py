"""The keys that this node has in hash slots, in all databases.

A slot is handed over, imported or deleted in all databases together. CLUSTER GETKEYSINSLOT,
however, lists only the keys of the client's database.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

import trio

from sentrio.cluster.member.slot_keys import slot_index
from sentrio.node.engine.engine import Engine
from sentrio.node.keyspace.database import EVENT_GENERIC, Database
from sentrio.node.protocol.slots import iterate_slots
from sentrio.node.server.waiting import wait_for_script

# How many keys are listed or deleted before other tasks run.
BATCH_KEYS: Final = 300
# Up to this many slots, checking each is faster than computing the mask of all used slots.
MAX_PROBED_SLOTS: Final = 64


class SlotContents:
    """The keys of slots. All methods include keys that have expired, but are still stored."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._databases = engine.keyspace.databases
        # The slots that FLUSHSLOT is emptying. A slot may be listed twice.
        self.flushing_slots: list[int] = []

    def count(self, slots: Sequence[int]) -> int:
        """Return the number of keys in these slots."""
        total = 0
        for db in self._databases:
            if db.count:
                total += slot_index(db).count_all(slots)
        return total

    def used(self, slots: int = -1) -> int:
        """Filter a bit mask of slots to the nonempty ones. -1 selects all slots."""
        found = 0
        if slots >= 0 and slots.bit_count() <= MAX_PROBED_SLOTS:
            for slot in iterate_slots(slots):
                if self.count([slot]):
                    found |= 1 << slot
            return found
        for db in self._databases:
            if db.count:
                found |= slot_index(db).used()
        return found & slots

    def batches(self, slots: Sequence[int]) -> Iterator[tuple[Database, list[bytes]]]:
        """Yield the keys of these slots in batches, each with its database.

        The data may change between two batches. Every key that exists throughout is yielded, but
        some may be yielded twice.
        """
        for db in self._databases:
            for slot in slots if db.count else ():
                position = slot_index(db).count(slot)
                while position:
                    keys, position = slot_index(db).scan(slot, position, BATCH_KEYS)
                    if keys:
                        yield db, keys

    def delete_now(self, slots: Sequence[int], announce: bool = False) -> None:
        """Delete all keys of these slots at once, without letting other tasks run.

        The deletions are logged. See :meth:`delete` for ``announce``.
        """
        for db, keys in self.batches(slots):
            _delete_keys(db, keys, announce)

    async def delete(
        self, slots: int, should_delete: Callable[[int], bool], announce: bool = False
    ) -> None:
        """Delete the keys in the bit mask ``slots``. Other tasks run after each batch.

        A slot is skipped as soon as ``should_delete`` returns False for it. The deletions are
        logged, so replicas follow. ``announce`` emits keyspace events, and must be False for keys
        that have only moved to another node.
        """
        await wait_for_script(self._engine)
        left = BATCH_KEYS
        for db in self._databases:
            for slot in iterate_slots(slots if db.count else 0):
                while should_delete(slot) and (keys := slot_index(db).keys(slot, left)):
                    _delete_keys(db, keys, announce)
                    left -= len(keys)
                    if not left:
                        self._engine.propagation.settle_background()
                        await trio.lowlevel.checkpoint()
                        await wait_for_script(self._engine)
                        left = BATCH_KEYS
        self._engine.propagation.settle_background()


def _delete_keys(db: Database, keys: list[bytes], emit_events: bool) -> None:
    """Delete existing ``keys``, and log this as one request.

    Transactions that WATCH the keys fail, and client-side caches are invalidated. Keyspace events
    are emitted only with ``emit_events``.
    """
    # Undo the uncommitted writes of open transactions first. Undoing them later would bring deleted
    # keys back.
    db.keyspace.hide_uncommitted()
    event_class = EVENT_GENERIC if emit_events else 0
    for key in keys:
        db.delete(key)
        db.changed(key, None, event_class, b"del")
    db.keyspace.report_deletion(db, [db.keyspace.expire_command, *keys])
