"""Chooses the master on which a group of hot slots is colocated, within the limits on imbalance."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

MAX_MOVED_BYTES: Final = 256 << 20  # the most data that is moved to colocate one group
# A move of less data than this counts as free, and is exempt from the memory balance check.
SMALL_BYTES: Final = 16 << 20
# The limit for the target's slot count after a move, divided by a source's slot count before it.
MAX_SLOT_RATIO: Final = 1.05
# The limits for a target's memory use and load, as multiples of the mean over all masters.
MAX_MEMORY_RATIO: Final = 1.25
MAX_LOAD_RATIO: Final = 1.5
# A target with at most this load, in cores, is exempt from MAX_LOAD_RATIO.
HIGH_LOAD: Final = 0.7
MAX_MEMORY_SHARE: Final = 0.9  # the fraction of its `maxmemory` that a target may reach


@dataclass(frozen=True, slots=True)
class MasterState:
    """The state that a master has reported.

    - ``slots``: a bitmap of the slots that it owns.
    - ``arrived``: a bitmap of its recently imported slots. They are not moved again, so no slot
      bounces between masters.
    - ``may_export``: it has not forked for a migration recently.
    - ``load``: its recent processor use, in cores.
    - ``used_memory``, ``max_memory``: in bytes. A ``max_memory`` of 0 means no limit.
    """

    node_id: str
    slots: int
    arrived: int
    may_export: bool
    load: float
    used_memory: int
    max_memory: int


def choose_target(sizes: Mapping[int, int], masters: Sequence[MasterState]) -> MasterState | None:
    """Return the master that should get the slots in ``sizes``, or None if none qualifies.

    ``sizes`` maps each slot to its size in bytes. The target is a master that already owns some of
    the slots. Candidates are ranked by the data to move, then by the number of slots to move, and
    then by the number of slots that they own. The choice depends only on what the nodes report, so
    all routers choose the same target.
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
    keeps_a_slot = source.slots & ~group != 0  # a master without slots would become a replica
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
