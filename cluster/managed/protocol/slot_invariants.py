"""The invariants of slot moves with synchronous replication that one master can check by itself.

`tests/models/catalog.pml` shows why they matter: together they keep two shards from serving one
slot, and a shard from serving a slot without its keys. Names in capitals refer to bugs that the
model can inject. :mod:`.checking` says when the checks run.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.cluster.protocol.state import slot_bits

if TYPE_CHECKING:
    from sentrio.catalog.topology import ShardEntry
    from sentrio.cluster.protocol.machine import Machine
    from sentrio.cluster.protocol.slot_moves import SlotMove


def _find_served(machine: Machine) -> int:
    return slot_bits(machine.myself.slots) & ~machine.slot_moves.withheld


def _is_confirmed(machine: Machine, move: SlotMove) -> bool:
    return machine.shard.driver.confirmed_offset() >= move.grant_offset


def check_state(machine: Machine, inherited_offer: int) -> None:
    """Raise AssertionError if the state after an event is impossible.

    ``inherited_offer`` holds the slots, as bits, that a previous master may have given away.
    """
    shard, moves = machine.shard, machine.slot_moves
    if not shard.is_serving:
        assert not shard.is_registered, "a deposed master may change the shard's entry"
        assert not shard.is_decided, "a deposed master takes its view for the catalog's"
        assert not shard.assignments, "a deposed master assigns slots"
        return
    for move in moves.list_prepared():
        # Catches the TAKE_BEFORE_COMMIT bug of `tests/models/catalog.pml`.
        assert not move.is_export, "a source proposes to take its own slots"
        assert _is_confirmed(machine, move), "the target proposes before it has committed the keys"
    if machine.myself.is_replica or machine.driver.is_busy():
        return  # the slot table is not updated on a replica or during a script
    table = shard.table
    assert table is not None, "a master has not logged its slots"
    assert not table.owned & ~slot_bits(machine.myself.slots), "a successor would serve lost slots"
    assert not _find_served(machine) & ~table.owned, "a successor would lose served slots"
    assert not table.stale & table.owned, "a successor would delete keys that are in use"
    for assignment in shard.assignments:
        if assignment.is_logged:
            assert not assignment.slots & table.owned, "served slots are given away"
    if machine.catalog.is_binding:
        assert not table.owned & moves.granted, "a successor would serve granted slots"
        # Catches the NO_FENCE bug of `tests/models/catalog.pml`.
        assert not _find_served(machine) & inherited_offer, "a predecessor's grant is still valid"


def check_adoption(machine: Machine, entry: ShardEntry) -> None:
    """Assert that the shard's catalog entry has this master's promotion, and was applied."""
    shard = machine.shard
    # Catches the NO_FENCE bug of `tests/models/catalog.pml`. Recording a promotion in the catalog
    # keeps earlier masters from changing the shard's slots.
    assert entry.master == machine.myself.name, "a master follows its predecessor's entry"
    assert entry.master_epoch == shard.driver.master_epoch(), "a master follows an earlier term"
    foreign = machine.catalog.view.topology.slots & ~entry.slots
    assert not slot_bits(machine.myself.slots) & foreign, "two shards serve one slot"


def check_grant(machine: Machine, move: SlotMove) -> None:
    """Raise AssertionError if a slot migration's source must not send FAILOVER-GRANTED yet."""
    shard = machine.shard
    assert move.is_export, "a target grants slots"
    assert move.is_requested, "slots are granted before the target has their keys"
    assert not move.slots & _find_served(machine), "the source serves slots that it grants"
    if shard.is_serving and machine.catalog.is_binding:
        # Catches the GRANT_BEFORE_COMMIT bug of `tests/models/catalog.pml`.
        assert shard.table is not None
        assert not move.slots & shard.table.owned, "the source's log has the slots that it grants"
        assert _is_confirmed(machine, move), "the source grants slots before it has committed that"


def check_outcome(machine: Machine, move: SlotMove, has_moved: bool) -> None:
    """Raise AssertionError if a slot migration in the GRANTED state ends before it is decided."""
    shard = machine.shard
    mine = move.slots & slot_bits(machine.myself.slots)
    if move.is_export and has_moved:
        assert not mine, "the source deletes the keys of slots that it has"
    if not move.peer_shard or not shard.is_serving or machine.myself.is_replica:
        return  # Redis's rules or this master's successor decide the outcome
    entry = shard.entry
    assert entry is not None, "a move ends without the catalog's word"
    if move.is_export:
        assert has_moved or entry.fence > move.grant_epoch, "the source serves under a valid grant"
    else:
        is_owner = not move.slots & ~entry.slots
        assert is_owner or not has_moved, "the target serves slots that the catalog denies it"
        assert has_moved or not is_owner, "the target discards the keys of its own slots"
