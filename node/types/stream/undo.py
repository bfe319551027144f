"""The undo journal of a stream, which lets a transaction roll back its changes."""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, cast

from sentrio.node.structures.collection import Collection
from sentrio.node.structures.journal import RECORD_BYTES, Journal
from sentrio.node.types.stream.consumer_group import ConsumerGroup
from sentrio.node.types.stream.entry_block import EntryBlock
from sentrio.node.types.stream.group_undo import GroupJournal
from sentrio.node.types.stream.producers import IID_BYTES, Producers

if TYPE_CHECKING:
    from sentrio.node.types.stream.value import Stream


class BlockSplice:
    """A change to the block list: at ``index``, ``added`` blocks replaced those in ``removed``."""

    __slots__ = ("index", "added", "removed")

    def __init__(self, index: int, added: int, removed: list[EntryBlock]) -> None:
        self.index = index
        self.added = added
        self.removed = removed


class StreamJournal(Journal):
    """An undo journal: a stream's old counters, and its changed blocks, groups and producers."""

    __slots__ = (
        *("_length", "_first_id", "_last_id", "_max_deleted_id", "_entries_added", "_memory"),
        *("_splices", "_covered", "_groups", "_producers", "_iids"),
    )

    def __init__(self, stream: Stream) -> None:
        self.size = 0
        self.is_discarded = False
        self._length = stream.length
        self._first_id = stream.first_id
        self._last_id = stream.last_id
        self._max_deleted_id = stream.max_deleted_id
        self._entries_added = stream.entries_added
        self._memory = stream.memory
        self._splices: list[BlockSplice] = []  # oldest change first
        # Blocks that a rollback will replace or remove anyway, so changes to them need no record.
        self._covered: set[EntryBlock] = set()
        self._groups: dict[bytes, GroupJournal | None] = {}  # None: the group did not exist
        producers = stream.producers
        self._producers = None if producers is None else producers.copy_without_iids()
        self._iids: dict[bytes, dict[bytes, int] | None] = {}  # None: the producer was unknown

    # Entries.

    def keep_block(self, index: int, block: EntryBlock) -> None:
        """Record a block that is about to change. The copy shares the block's immutable data."""
        if block not in self._covered:
            self._covered.add(block)
            self._splices.append(BlockSplice(index, 1, [block.copy()]))
            self.size += RECORD_BYTES + block.memory

    def note_added(self, index: int, block: EntryBlock) -> None:
        """Record that a block was added at ``index``, so that a rollback removes it."""
        self._covered.add(block)
        self._splices.append(BlockSplice(index, 1, []))
        self.size += RECORD_BYTES

    def keep_dropped(self, index: int, blocks: list[EntryBlock]) -> None:
        """Record consecutive blocks that are about to be removed."""
        self._splices.append(BlockSplice(index, 0, blocks))
        for block in blocks:
            self.size += block.memory

    # Groups and producers.

    def keep_group(self, name: bytes, group: ConsumerGroup | None) -> None:
        """Begin to record the changes of a group. Pass None before the group is created."""
        if name not in self._groups:
            self._groups[name] = None if group is None else GroupJournal(group, self)
            self.size += RECORD_BYTES

    def keep_producer(self, producers: Producers, name: bytes) -> None:
        """Copy a producer's idempotent IDs (at most ``Producers.max_size``) before they change."""
        if name not in self._iids:
            iids = producers.iids.get(name)
            self._iids[name] = None if iids is None else iids.copy()
            self.size += RECORD_BYTES + (0 if iids is None else len(iids) * IID_BYTES)

    # Commit and rollback.

    def close(self) -> None:
        for journal in self._groups.values():
            if journal is not None:
                journal.close()

    def roll_back(self, value: Collection) -> None:
        stream = cast("Stream", value)
        while self._splices:
            splice = self._splices.pop()
            stream.blocks[splice.index : splice.index + splice.added] = splice.removed
        for name, journal in self._groups.items():
            if journal is None:
                stream.groups.pop(name, None)
            else:
                stream.groups[name] = journal.roll_back()
        self._restore_producers(stream)
        stream.length = self._length
        stream.first_id = self._first_id
        stream.last_id = self._last_id
        stream.max_deleted_id = self._max_deleted_id
        stream.entries_added = self._entries_added
        stream.memory = self._memory

    def _restore_producers(self, stream: Stream) -> None:
        old = self._producers
        if old is not None:
            assert stream.producers is not None
            old.iids = stream.producers.iids
            for name, iids in self._iids.items():
                if iids is None:
                    old.iids.pop(name, None)
                else:
                    old.iids[name] = iids
        stream.producers = old
