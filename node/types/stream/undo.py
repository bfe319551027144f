"""The undo journal of a stream, which lets a transaction roll back its changes."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.structures.journal import RECORD_BYTES, Journal
from sentrio.node.types.stream.consumer_group import ConsumerGroup, GroupJournal
from sentrio.node.types.stream.entry_block import EntryBlock
from sentrio.node.types.stream.producers import IID_BYTES, Producers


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
        *("length", "first_id", "last_id", "max_deleted_id", "entries_added", "memory"),
        *("splices", "_covered", "groups", "_producers", "_iids"),
    )

    def __init__(
        self,
        length: int,
        first_id: int,
        last_id: int,
        max_deleted_id: int,
        entries_added: int,
        memory: int,
        producers: Producers | None,
    ) -> None:
        self.size = 0
        self.is_discarded = False
        self.length = length
        self.first_id = first_id
        self.last_id = last_id
        self.max_deleted_id = max_deleted_id
        self.entries_added = entries_added
        self.memory = memory
        self.splices: list[BlockSplice] = []  # oldest change first
        # Blocks that a rollback will replace or remove anyway, so changes to them need no record.
        self._covered: set[EntryBlock] = set()
        self.groups: dict[bytes, GroupJournal | None] = {}  # None: the group did not exist
        self._producers = None if producers is None else producers.copy_without_iids()
        self._iids: dict[bytes, dict[bytes, int] | None] = {}  # None: the producer was unknown

    # Entries.

    def keep_block(self, index: int, block: EntryBlock) -> None:
        """Record a block that is about to change. The copy shares the block's immutable data."""
        if block not in self._covered:
            self._covered.add(block)
            self.splices.append(BlockSplice(index, 1, [block.copy()]))
            self.size += RECORD_BYTES + block.memory

    def note_added(self, index: int, block: EntryBlock) -> None:
        """Record that a block was added at ``index``, so that a rollback removes it."""
        self._covered.add(block)
        self.splices.append(BlockSplice(index, 1, []))
        self.size += RECORD_BYTES

    def keep_dropped(self, index: int, blocks: list[EntryBlock]) -> None:
        """Record consecutive blocks that are about to be removed."""
        self.splices.append(BlockSplice(index, 0, blocks))
        for block in blocks:
            self.size += block.memory

    # Groups and producers.

    def keep_group(self, name: bytes, group: ConsumerGroup | None) -> None:
        """Begin to record the changes of a group. Pass None before the group is created."""
        if name not in self.groups:
            self.groups[name] = None if group is None else GroupJournal(group, self)
            self.size += RECORD_BYTES

    def keep_producer(self, producers: Producers, name: bytes) -> None:
        """Copy a producer's idempotent IDs (at most ``Producers.max_size``) before they change."""
        if name not in self._iids:
            iids = producers.iids.get(name)
            self._iids[name] = None if iids is None else iids.copy()
            self.size += RECORD_BYTES + (0 if iids is None else len(iids) * IID_BYTES)

    # Commit and rollback.

    def close(self) -> None:
        for journal in self.groups.values():
            if journal is not None:
                journal.close()

    def restore_producers(self, current: Producers | None) -> Producers | None:
        """Return the old producers, which take the unchanged IDs over from ``current``."""
        old = self._producers
        if old is not None:
            assert current is not None
            old.iids = current.iids
            for name, iids in self._iids.items():
                if iids is None:
                    old.iids.pop(name, None)
                else:
                    old.iids[name] = iids
        return old
