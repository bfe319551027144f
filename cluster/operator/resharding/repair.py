"""Plans the repair of a slot, as a pure function of its owners, its open states and its keys.

Theory of operation. A repaired slot has exactly one owner. If one master claims the slot, that
master is the owner. If several do, it is the one with the most keys, then the one with the greatest
config epoch. If none does, it is the master with the most keys, or else the one with the fewest
slots. The repair then has these steps, in this order:

1. The slot is assigned to the owner, and unassigned from all others.
2. A migration that both sides know about, or whose target has keys, is finished. Its target becomes
   the owner.
3. Keys on other masters are moved to the owner.
4. Remaining open states are closed.

This covers the cases of `redis-cli --cluster fix`, and some that it does not handle.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from sentrio.cluster.operator.model.topology import Topology
from sentrio.node.protocol.slots import iterate_slots


@dataclass(frozen=True, slots=True)
class SlotState:
    """A slot's state on all masters.

    ``migrating`` maps the ID of each node that is migrating the slot to its target's ID, and
    ``importing`` maps the ID of each importing node to its source's ID. ``keys`` has key counts by
    node ID.
    """

    slot: int
    owners: tuple[str, ...]
    migrating: Mapping[str, str]
    importing: Mapping[str, str]
    keys: Mapping[str, int]


@dataclass(frozen=True, slots=True)
class Repair:
    """The repair of a slot. The fields are in the order of the steps.

    The slot is assigned to ``owner`` if ``claim`` is set, and unassigned from the nodes in
    ``unassign``. A migration to the node ``finish`` is completed. Keys on the nodes in ``collect``
    are moved to :attr:`last_owner`. The nodes in ``close`` get SETSLOT STABLE. ``reason`` describes
    the problem to the operator.
    """

    slot: int
    reason: str
    owner: str
    claim: bool = False
    unassign: tuple[str, ...] = ()
    finish: str = ""
    collect: tuple[str, ...] = ()
    close: tuple[str, ...] = ()

    @property
    def last_owner(self) -> str:
        """The owner after the repair."""
        return self.finish or self.owner


def decide(
    state: SlotState, masters: Mapping[str, tuple[int, int]], choice: str = ""
) -> Repair | None:
    """Return the repair of a slot, or None if it needs no repair.

    ``masters`` has the config epoch and the number of slots of each reachable master. ``choice`` is
    the master that gets the slot if it is unclaimed and no master has keys in it.
    """
    holders = {node_id: n for node_id, n in state.keys.items() if n and node_id in masters}
    reasons: list[str] = []
    claim = False

    def weight(node_id: str) -> tuple[int, int, str]:
        return holders.get(node_id, 0), masters[node_id][0], node_id

    owners = [node_id for node_id in state.owners if node_id in masters]
    if len(owners) == 1:
        owner = owners[0]
    elif owners:
        owner = max(owners, key=weight)
        claim = True
        reasons.append("claimed by several masters")
    else:
        candidates = list(holders) or [node_id for node_id in state.importing if node_id in masters]
        owner = max(candidates, key=weight) if candidates else choice
        if not owner:
            return None
        claim = True
        reasons.append("unassigned, but has keys" if holders else "unassigned")
    unassign = tuple(sorted(set(owners) - {owner}))

    finish = ""
    target = state.migrating.get(owner, "")
    if target in masters and target != owner and not claim:
        if state.importing.get(target) == owner or holders.get(target):
            finish = target
            reasons.append("unfinished migration")
    last = finish or owner
    collect = tuple(sorted(set(holders) - {last, owner}))
    if not finish and owner not in holders and not collect and state.migrating.get(owner):
        reasons.append("migration not started")
    if collect:
        reasons.append("stray keys")
    opened = (set(state.migrating) | set(state.importing)) & set(masters)
    # Finishing a migration clears the MIGRATING and IMPORTING states of its two nodes, so they need
    # no SETSLOT STABLE.
    close = tuple(sorted(opened - ({owner, finish} if finish else set())))
    if close and not reasons:
        reasons.append("open without a migration")
    if not (claim or unassign or finish or collect or close):
        return None
    return Repair(state.slot, "; ".join(reasons), owner, claim, unassign, finish, collect, close)


def slots_to_examine(topology: Topology) -> list[int]:
    """Return the slots that are unassigned, migrating, or claimed by several masters."""
    return sorted(topology.uncovered() | set(topology.open_slots()) | set(topology.contested()))


def plan_repairs(
    topology: Topology, slots: Sequence[int], keys: Mapping[int, Mapping[str, int]]
) -> list[Repair]:
    """Return the repairs of these slots. ``keys`` counts each slot's keys by master.

    Unassigned slots without keys are given to the masters with the fewest slots, in contiguous
    ranges, because the size of every description of the cluster grows with the number of ranges.
    """
    if not slots:
        return []
    masters = {m.id: (m.me.epoch, m.me.slots.bit_count()) for m in topology.masters()}
    load = {m.id: m.me.slots.bit_count() for m in topology.masters()}
    owners = topology.owners()
    open_slots = topology.open_slots()
    # A missing slot stays with its shard, which remembers that the keys may still turn up.
    missing = {s: m.id for m in topology.masters() for s in iterate_slots(m.sync.missing_slots)}
    repairs: list[Repair] = []
    unused: list[Repair] = []  # of slots that any master may get
    for slot in slots:
        migrating, importing = open_slots.get(slot, ({}, {}))
        state = SlotState(
            slot, tuple(owners.get(slot, ())), migrating, importing, keys.get(slot, {})
        )
        choice = min(load, key=lambda node_id: (load[node_id], node_id)) if load else ""
        owner = missing.get(slot, "")
        repair = decide(state, masters, owner or choice)
        if repair:
            is_used = owner or state.owners or migrating or importing or any(state.keys.values())
            (repairs if is_used else unused).append(repair)
            if repair.claim:
                load[repair.owner] += 1
    heirs = sorted(repair.owner for repair in unused)
    repairs += [replace(repair, owner=heir) for repair, heir in zip(unused, heirs, strict=True)]
    return sorted(repairs, key=lambda repair: repair.slot)
