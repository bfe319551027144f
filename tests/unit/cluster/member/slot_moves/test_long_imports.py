"""Imports of slots that take longer than a node waits for a silent source."""

from __future__ import annotations

from pathlib import Path

from sentrio.cluster.member.slot_moves.component import SlotMigration
from sentrio.node.engine.component import find_component
from sentrio.node.protocol.slots import key_slot
from tests.support.engine.cluster_node import OTHER, THEIRS, LocalNode

SLOT = key_slot(THEIRS.encode())


def test_a_source_that_sends_keys_is_not_silent(tmp_path: Path) -> None:
    """It sends no messages among the keys of a snapshot."""
    node = LocalNode(tmp_path)
    component = find_component(node.engine.components, SlotMigration)
    source = node.connect()
    source.send(
        *("CLUSTER", "SYNCSLOTS", "ESTABLISH", "SOURCE", OTHER, "NAME", "c" * 40),
        *("SLOTSRANGE", SLOT, SLOT),
    )
    (move,) = node.cluster.machine.slot_moves.all
    for silence in (0, 7):
        node.clock.ns += 50_000_000_000
        node.engine.refresh()
        source.session.last_read_ms = node.keyspace.now - silence * 1000  # as the event loop does
        component.tick(node.clock.ns)
        assert round((node.cluster.now() - move.last_received_at) / 1000) == silence
    node.close()
