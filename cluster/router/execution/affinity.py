"""Finds the hot slots that transactions keep using together, from a sample of the requests."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

MAX_GROUP_SLOTS: Final = 32
# The number of sampled requests that must use a slot in one time window for the slot to count as
# busy. At a high request rate, a single sample may be chance.
MIN_SAMPLES: Final = 2
# A request with cold slots spans shards even after its hot slots have moved together. That is
# worth a move only if it has at least this many hot slots for each cold one.
MIN_HOT_PER_COLD: Final = 4

SlotGroup = frozenset[int]


class Affinity:
    """The cross-shard requests that were sampled in the current time window.

    A slot is *hot* if enough requests have used it both in this window and in the previous one.
    This excludes slots that are busy only for a moment, such as the slot of one job's key in a job
    queue.

    >>> affinity = Affinity()
    >>> for window in range(2):
    ...     for job in range(3):
    ...         affinity.add({1, 2, 3, 4, 100 + 10 * window + job}, 10)
    ...     print([sorted(group) for group in affinity.end_window(30)])
    []
    [[1, 2, 3, 4]]
    """

    def __init__(self) -> None:
        self.samples: list[tuple[set[int], int]] = []
        self._busy: set[int] = set()  # the slots that enough requests used in the last window

    def add(self, slots: set[int], weight: int) -> None:
        """Record the slots of a sample that stands for ``weight`` requests."""
        if len(slots) <= 2 * MAX_GROUP_SLOTS:
            self.samples.append((slots, weight))

    def end_window(self, min_requests: int) -> list[SlotGroup]:
        """Return the groups of hot slots that at least ``min_requests`` requests used together.

        This starts a new sampling window. A slot is hot if it was busy in the last two windows. The
        most frequent group comes first. Requests with too many cold slots are ignored, and so is a
        group that was sampled only once, such as a random choice among popular keys.
        """
        samples, self.samples = self.samples, []
        counts: dict[int, int] = {}
        requests: dict[int, int] = {}
        for slots, weight in samples:
            for slot in slots:
                counts[slot] = counts.get(slot, 0) + 1
                requests[slot] = requests.get(slot, 0) + weight
        busy = {s for s in counts if counts[s] >= MIN_SAMPLES and requests[s] >= min_requests}
        hot = busy & self._busy
        self._busy = busy
        groups: dict[SlotGroup, int] = {}
        seen: dict[SlotGroup, int] = {}
        for slots, weight in samples:
            group = frozenset(slots & hot)
            if len(group) > 1 and len(group) >= MIN_HOT_PER_COLD * (len(slots) - len(group)):
                groups[group] = groups.get(group, 0) + weight
                seen[group] = seen.get(group, 0) + 1
        frequent = [g for g in groups if seen[g] >= MIN_SAMPLES and groups[g] >= min_requests]
        return sorted(frequent, key=groups.__getitem__, reverse=True)


def extend_group(group: SlotGroup, others: list[SlotGroup]) -> SlotGroup:
    """Merge ``group`` with the groups that overlap it, transitively, up to MAX_GROUP_SLOTS.

    >>> sorted(extend_group(frozenset({1, 2}), [frozenset({3, 4}), frozenset({2, 3})]))
    [1, 2, 3, 4]
    """
    size = 0
    while len(group) > size:
        size = len(group)
        for other in others:
            if not group.isdisjoint(other) and len(group | other) <= MAX_GROUP_SLOTS:
                group |= other
    return group
