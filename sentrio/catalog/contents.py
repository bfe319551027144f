"""A copy of the catalog, and the batches of changes that bring a copy up to date."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from sentrio.node.system.assertions import fatal

MAX_RECENT_BATCHES: Final = 64
"""How many recent batches a copy of the catalog keeps. A copy that is further behind gets a
snapshot.
"""
MAX_RECENT_BYTES: Final = 4 << 20  # of those batches' values, not counting the latest batch

Changes = dict[str, str | None]
"""New values by key. None deletes the key."""


@dataclass(frozen=True, slots=True)
class Batch:
    """The changes from the epoch ``since`` to ``epoch``. If ``since`` is 0, a full snapshot.

    ``voters`` are the IDs of the sentinels that vote on the next epoch. A majority of them decides.
    ``changes`` may have thousands of entries. Batches share them, so nothing may modify them.
    """

    since: int
    epoch: int
    voters: tuple[str, ...]
    changes: Changes = field(default_factory=dict)

    def validate(self) -> None:
        """Raise ValueError if the epochs are out of order, or nobody could decide the next one."""
        if not 0 <= self.since <= self.epoch:
            raise ValueError("a batch's 'since' is not between 0 and its 'epoch'")
        if self.epoch and not self.voters:
            raise ValueError("a batch has no voters")


class Catalog:
    """One copy of a catalog. It is empty in epoch 0.

    >>> first, second = Catalog(), Catalog()
    >>> first.apply(first.draft({"a": "1", "b": "2"}, ("s1",)))
    {'a': '1', 'b': '2'}
    >>> first.apply(first.draft({"a": None}, ("s1",)))
    {'a': None}
    >>> second.apply(first.describe(since=0)), second.epoch
    ({'b': '2'}, 2)
    """

    def __init__(self) -> None:
        self.epoch = 0
        self.voters: tuple[str, ...] = ()
        self.entries: dict[str, str] = {}
        self._recent: deque[Batch] = deque()
        self._recent_bytes = 0
        self._described: Batch | None = None  # a copy that is behind is often told again

    def draft(self, changes: Mapping[str, str | None], voters: tuple[str, ...]) -> Batch:
        """Return the batch that would make these changes in the next epoch."""
        return Batch(self.epoch, self.epoch + 1, voters, dict(changes))

    def describe(self, since: int) -> Batch:
        """Return the batch that brings a copy from the epoch ``since`` to this copy's epoch."""
        if since >= self.epoch:
            return Batch(self.epoch, self.epoch, self.voters)
        if not self._recent or since < self._recent[0].since:
            return Batch(0, self.epoch, self.voters, dict(self.entries))
        assert self._recent[-1].epoch == self.epoch, fatal("the recent batches have a gap")
        known = self._described
        if known is None or (known.since, known.epoch) != (since, self.epoch):
            changes: Changes = {}
            for batch in self._recent:
                if batch.epoch > since:
                    changes |= batch.changes
            known = self._described = Batch(since, self.epoch, self.voters, changes)
        return known

    def apply(self, batch: Batch) -> Changes:
        """Apply a decided batch, unless it is outdated or skips epochs. Return the changes."""
        if not batch.since <= self.epoch < batch.epoch:
            return {}
        changes = self._find_effect(batch)
        if batch.since:
            self._remember(batch)
        else:
            self._recent.clear()
            self._recent_bytes = 0
        for key, value in changes.items():
            if value is None:
                del self.entries[key]
            else:
                self.entries[key] = value
        self.epoch, self.voters = batch.epoch, batch.voters
        return changes

    def _remember(self, batch: Batch) -> None:
        recent = self._recent
        while len(recent) >= MAX_RECENT_BATCHES or self._recent_bytes > MAX_RECENT_BYTES:
            self._recent_bytes -= _measure(recent.popleft())
        recent.append(batch)
        self._recent_bytes += _measure(batch)

    def have_same_effect(self, first: Batch, second: Batch) -> bool:
        """Return whether applying either batch would give the same catalog.

        One batch may be a full snapshot while the other holds only changes.
        """
        if first.voters != second.voters:
            return False
        return first == second or self._find_effect(first) == self._find_effect(second)

    def _find_effect(self, batch: Batch) -> Changes:
        changes = batch.changes if batch.since else dict.fromkeys(self.entries) | batch.changes
        return {key: value for key, value in changes.items() if self.entries.get(key) != value}


def _measure(batch: Batch) -> int:
    return sum(map(len, filter(None, batch.changes.values())))
