"""Logging the slot table, and accepting or revoking grants, for random inputs from seeds.

A grant is the permission that the source of a slot move gives its target to take the slots.
"""

from copy import deepcopy
from random import Random
from types import SimpleNamespace

import pytest

from sentrio.catalog.topology import ShardEntry
from sentrio.cluster.managed.protocol.slot_moves import HANDOVER_SYNCS, ManagedMoves, is_grant_valid
from sentrio.cluster.managed.protocol.slot_table import MAPS, SLOT_SETS, SlotTable, apply_entry
from sentrio.cluster.protocol.slot_moves import GRANTED, PAUSED, SlotMove
from sentrio.node.replication.sync.protocol.timing import DECISION_TIMEOUT_MS

SLOTS = (0, 1, 2, 300, 16382, 16383)


def draw_slots(draw):
    return sum(1 << slot for slot in SLOTS if draw.random() < 0.3)


def change(draw, table):
    changed = deepcopy(table)
    for name in draw.sample([*SLOT_SETS, *MAPS, "catalog"], draw.randint(0, 3)):
        if name in SLOT_SETS:
            setattr(changed, name, draw_slots(draw))
        elif name in MAPS:
            keys = draw.sample(SLOTS, draw.randint(0, 2))
            setattr(changed, name, {str(key): f"node-{draw.randrange(3)}" for key in keys})
        else:
            changed.catalog = f"catalog-{draw.randrange(3)}"
    return changed


@pytest.mark.parametrize("seed", range(20))
def test_a_replica_has_its_masters_table_after_each_entry(seed):
    draw = Random(seed)
    table = SlotTable("shard")
    assert not any(getattr(table, name) for name in (*SLOT_SETS, *MAPS))
    assert apply_entry(None, change(draw, table).encode_changes(table)) is None
    copy = apply_entry(None, table.encode())
    for _ in range(60):
        old, table = table, change(draw, table)
        if draw.random() < 0.2:
            # A new master logs the whole table, which replaces whatever its replicas have.
            copy = apply_entry(change(draw, copy), table.encode())
        else:
            copy = apply_entry(copy, table.encode_changes(old))
        assert copy == table
        assert copy.encode_changes(table) == b"{}"
        assert table.has_slots == any((table.owned, table.offered, table.received, table.importing))


@pytest.mark.parametrize("seed", range(20))
def test_a_grant_holds_until_its_source_sets_a_later_fence_or_loses_a_slot(seed):
    draw = Random(seed)
    for _ in range(60):
        owned = set(draw.sample(SLOTS, 5))
        granted = set(draw.sample(SLOTS, draw.randint(1, 2)))
        fence, epoch = draw.randrange(4), draw.randrange(4)
        entry = ShardEntry("node", 1, 1, 1, sum(1 << slot for slot in owned))._replace(fence=fence)
        source = draw.choice(["source", "source", "removed"])
        slots = sum(1 << slot for slot in granted)
        move = SimpleNamespace(source_shard=source, grant_epoch=epoch, slots=slots)
        expected = source == "source" and granted <= owned and not fence > epoch
        assert is_grant_valid(move, SimpleNamespace(shards={"source": entry})) == expected


@pytest.mark.parametrize("seed", range(5))
def test_an_unused_grant_is_revoked_in_time_on_any_disk(seed):
    """If the target hangs, no shard serves the slots until the source revokes its grant."""
    draw = Random(seed)
    machine = SimpleNamespace(state=None, now=0)
    for _ in range(60):
        disk_ms = draw.choice([0, 1, 4, 50, 400])
        shard = SimpleNamespace(driver=SimpleNamespace(measure_disk_ms=lambda ms=disk_ms: ms))
        moves = ManagedMoves(machine, None, None, None, shard, None)
        move = SlotMove("move", draw.random() < 0.8, [(0, 0)], "source", "target")
        move.state, move.is_lost = draw.choice([GRANTED, GRANTED, PAUSED]), draw.random() < 0.2
        move.updated = draw.randrange(1_000_000)
        moves.all.append(move)
        excess = draw.choice([-DECISION_TIMEOUT_MS, 0, 1, 60_000])
        machine.now = move.updated + DECISION_TIMEOUT_MS + HANDOVER_SYNCS * disk_ms + excess
        is_due = move.is_export and move.state == GRANTED and (move.is_lost or excess > 0)
        assert moves.list_overdue() == ([move] if is_due else [])
