"""CLUSTER MIGRATION STATUS has a name for each state of a slot move."""

from __future__ import annotations

from sentrio.cluster.member.commands.slot_imports import STATES
from sentrio.cluster.protocol.slot_moves import (
    CLEANING,
    EXPORT_STEPS,
    FINAL,
    IMPORT_STEPS,
    OBSERVED,
)


def test_every_state_has_a_name() -> None:
    """OBSERVED is usually a replica's state, but a master has it too after replaying its log."""
    assert STATES.keys() == {*EXPORT_STEPS, *IMPORT_STEPS, *FINAL, CLEANING, OBSERVED}
