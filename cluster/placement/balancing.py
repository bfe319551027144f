"""Plans the moves that even out the shards' memory, and keeps other plans within that memory.

Throughout, ``sizes`` has the bytes of the slots that may move. A missing slot is empty.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from sentrio.cluster.placement.memory import ShardMemory, Shards, compute_ceiling

DEFAULT_THRESHOLD_PERCENT: Final = 2.0
# A slot is large if it takes this fraction of its shard's used memory.
LARGE_SLOT: Final = 0.02
# A move that takes its target beyond its share must leave it this fraction below the source's
# former usage. Otherwise a large slot would go back and forth.
MIN_GAIN: Final = 0.1
MAX_GAP_SLOTS: Final = 64


@dataclass(frozen=True, slots=True)
class Move:
    """The move of one slot from one master to another."""

    slot: int
    source: str
    target: str


class NoRoom(Exception):
    """A slot of a shard that must be emptied fits on no other shard."""


class MovePlan:
    """Planned ``moves``, and the memory of all ``shards`` after them."""

    def __init__(self, shards: Shards, sizes: Mapping[int, int]) -> None:
        self.moves: list[Move] = []
        self.shards = dict(shards)
        self._sizes = sizes

    def add(self, slot: int, source: str, target: str) -> None:
        """Plan a move."""
        self.moves.append(Move(slot, source, target))
        self.shards[source] = self.shards[source].plus(-self._sizes.get(slot, 0))
        self.shards[target] = self.predict(slot, target)

    def fill_gaps(self, source: str, left: set[int]) -> None:
        """Also move short runs of empty slots between two that go from ``source`` to one target.

        Otherwise few keys would split the slot map into thousands of ranges. ``left`` has the
        source's remaining slots, and is updated.
        """
        moved = sorted((move.slot, move.target) for move in self.moves if move.source == source)
        for (first, target), (last, other) in pairwise(moved):
            gap = range(first + 1, last)
            if target == other and len(gap) < min(MAX_GAP_SLOTS + 1, len(left)):
                if all(slot in left and not self._sizes.get(slot) for slot in gap):
                    self.moves += [Move(slot, source, target) for slot in gap]
                    left.difference_update(gap)

    def predict(self, slot: int, target: str) -> ShardMemory:
        """Return the memory that ``target`` would have with one more slot."""
        return self.shards[target].plus(self._sizes.get(slot, 0))

    def find_emptiest(self, slot: int, targets: Collection[str]) -> str:
        """Return the target that would have the lowest usage with the slot."""
        return min(targets, key=lambda name: (self.predict(slot, name).usage, name))

    def is_large(self, slot: int, source: str) -> bool:
        """Return whether moving this slot alone would relieve its shard noticeably."""
        return self._sizes.get(slot, 0) >= LARGE_SLOT * self.shards[source].used

    def rank(self, slot: int, source: str) -> int:
        """Return a sort key that puts large slots first, since they are the hardest to place.

        The other slots keep their order, so that they move in ranges.
        """
        return -self._sizes.get(slot, 0) if self.is_large(slot, source) else 0


def plan_by_memory(
    shards: Shards,
    slots: Mapping[str, Collection[int]],
    sizes: Mapping[int, int],
    weights: Mapping[str, float],
    threshold: float = DEFAULT_THRESHOLD_PERCENT,
) -> MovePlan:
    """Relieve each shard that exceeds its share of the data by over ``threshold`` percent.

    A share is proportional to the shard's limit times its weight. A shard with the weight 0 loses
    all its slots, and every other keeps at least one. Raises NoRoom.
    """
    capacity = {name: shard.limit * weights[name] for name, shard in shards.items()}
    level = max(sum(shard.used for shard in shards.values()), 1) / sum(capacity.values())
    shares = {name: level * capacity[name] for name in shards}
    targets = [name for name in shards if shards[name].used < shares[name]]
    ceiling = compute_ceiling(shards)
    plan = MovePlan(shards, sizes)

    def has_surplus(name: str) -> bool:
        return not weights[name] or plan.shards[name].used > shares[name] * (1 + threshold / 100)

    def find_target(slot: int, source: str, may_overshoot: bool) -> str | None:
        if not may_overshoot:
            return next((n for n in targets if plan.predict(slot, n).used <= shares[n]), None)
        if not weights[source]:
            return plan.find_emptiest(slot, [name for name in shards if weights[name]])
        fitting = [name for name in targets if plan.predict(slot, name).usage <= ceiling]
        ratios = [(plan.predict(slot, name).used / shares[name], name) for name in fitting]
        bound = (1 - MIN_GAIN) * plan.shards[source].used / shares[source]
        return min(ratios)[1] if ratios and min(ratios)[0] <= bound else None

    for source in sorted(filter(has_surplus, shards), key=lambda name: -shards[name].usage):
        left = set(slots[source])
        movable = sorted(slot for slot in left if sizes.get(slot) or not weights[source])
        movable.sort(key=lambda slot: plan.rank(slot, source))
        for may_overshoot in (False, True):
            for slot in movable:
                if slot in left and has_surplus(source) and (len(left) > 1 or not weights[source]):
                    if target := find_target(slot, source, may_overshoot):
                        plan.add(slot, source, target)
                        left.remove(slot)
        plan.fill_gaps(source, left)
    return fit_moves(shards, plan.moves, sizes, [name for name in shards if not weights[name]])


def may_overfill(shards: Shards, moves: Sequence[Move]) -> bool:
    """Return whether :func:`fit_moves` could change the moves, so that it needs their sizes."""
    worst = dict(shards)
    routes = {(move.source, move.target) for move in moves}
    for source, target in routes:
        worst[target] = worst[target].plus(shards[source].used)
    return any(worst[target].usage > compute_ceiling(shards) for _, target in routes)


def fit_moves(
    shards: Shards, moves: Sequence[Move], sizes: Mapping[int, int], drained: Collection[str]
) -> MovePlan:
    """Return a plan of the moves whose targets have room.

    The slots of the ``drained`` shards cannot stay, so they get other targets instead, and may fill
    these up to their limits. Raises NoRoom.
    """
    plan = MovePlan(shards, sizes)
    ceiling = compute_ceiling(shards)
    targets = [name for name in shards if name not in drained]
    # A full cache evicts keys wherever its slots are.
    is_full_cache = all(shard.evicts and shard.usage > ceiling for shard in shards.values())
    for move in sorted(moves, key=lambda m: (m.source not in drained, plan.rank(m.slot, m.source))):
        slot = move.slot
        if is_full_cache or not sizes.get(slot) or plan.predict(slot, move.target).usage <= ceiling:
            plan.add(slot, move.source, move.target)
        elif move.source in drained:
            target = plan.find_emptiest(slot, targets)
            if plan.predict(slot, target).usage > 1 and not shards[target].evicts:
                raise NoRoom(
                    f"Slot {slot} would exceed the memory of each master that remains. Raise "
                    "maxmemory, or keep more shards."
                )
            plan.add(slot, move.source, target)
    return plan
