"""Chooses the master on which a group of hot slots is colocated, within the limits on imbalance."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

MAX_MOVED_BYTES: Final = 256 << 20  # for one group
SMALL_BYTES: Final = 16 << 20  # a move of less data counts as free, and needs no balance of memory
MAX_SLOT_RATIO: Final = 1.05  # of the target's slots afterwards to those of a source before
# How far a target may be above the masters' mean.
MAX_MEMORY_RATIO: Final = 1.25
MAX_LOAD_RATIO: Final = 1.5
HIGH_LOAD: Final = 0.7  # of a core. Below it, an imbalance does no harm
MAX_MEMORY_SHARE: Final = 0.9  # of the target's `maxmemory`


@dataclass(frozen=True, slots=True)
class MasterState:
    """What a master has reported.

    slots       all that it owns, as bits
    arrived     those that it has imported recently, as bits. They stay, so no slot bounces
    may_export  it has not forked for a migration recently
    load        its recent processor time, in cores
    max_memory  in bytes, like ``used_memory``; 0: no limit
    """

    node_id: str
    slots: int
    arrived: int
    may_export: bool
    load: float
    used_memory: int
    max_memory: int


def choose_target(sizes: Mapping[int, int], masters: Sequence[MasterState]) -> MasterState | None:
    """Return the master that should get the slots in ``sizes``, or None if none may.

    ``sizes`` has the bytes of each slot. The target is a master that has some of the slots already:
    the one that needs the least data and the fewest slots, and then the one with the fewest slots.
    The choice depends only on what the nodes report, so all routers make the same.
    """
    group = sum(1 << slot for slot in sizes)
    owners = [master for master in masters if master.slots & group]

    def count_missing_bytes(target: MasterState) -> int:
        return sum(size for slot, size in sizes.items() if not target.slots >> slot & 1)

    def rank(target: MasterState) -> tuple[int, int, int, str]:
        missing = (group & ~target.slots).bit_count()
        data = count_missing_bytes(target) // SMALL_BYTES
        return data, missing, target.slots.bit_count(), target.node_id

    for target in sorted(owners, key=rank) if len(owners) > 1 else ():
        sources = [master for master in owners if master is not target]
        if all(_may_give(source, group, target) for source in sources):
            if _has_room(target, count_missing_bytes(target), masters):
                return target
    return None


def _may_give(source: MasterState, group: int, target: MasterState) -> bool:
    has_newcomer = source.arrived & source.slots & group != 0
    keeps_a_slot = source.slots & ~group != 0  # or the master would become a replica
    is_balanced = (target.slots | group).bit_count() <= MAX_SLOT_RATIO * source.slots.bit_count()
    return source.may_export and keeps_a_slot and is_balanced and not has_newcomer


def _has_room(target: MasterState, size: int, masters: Sequence[MasterState]) -> bool:
    memory = target.used_memory + size
    mean_memory = sum(master.used_memory for master in masters) / len(masters)
    mean_load = sum(master.load for master in masters) / len(masters)
    return (
        size <= MAX_MOVED_BYTES
        and (size < SMALL_BYTES or memory <= MAX_MEMORY_RATIO * mean_memory)
        and (not target.max_memory or memory <= MAX_MEMORY_SHARE * target.max_memory)
        and target.load <= max(HIGH_LOAD, MAX_LOAD_RATIO * mean_load)
    )
