"""The steps by which the source of a key-by-key move finishes it."""

from __future__ import annotations

from typing import Final

import pytest

from sentrio.cluster.managed.protocol.open_slots import MoveStep, Obstacle, choose_step
from sentrio.cluster.protocol.state import MASTER, ClusterNode
from sentrio.node.client.topology import parse_view

SOURCE: Final = "a" * 40
TARGET: Final = "b" * 40
IMPORTING: Final = f"[7-<-{SOURCE}]"


def choose(has_keys: bool, target: str, source: str = "5 connected 7") -> MoveStep | None:
    """Choose for slot 7. The texts are the ends of the target's lines, from the epoch on."""
    myself = ClusterNode(SOURCE, MASTER, 0)
    myself.config_epoch = 5
    view = parse_view(
        f"{TARGET} 10.0.0.2:1@2 myself,master - 0 0 {target}\n"
        f"{SOURCE} 10.0.0.1:1@2 master - 0 0 {source}\n"
    )
    return choose_step(myself, 7, has_keys, view)


def test_the_steps_follow_the_order_of_a_tool() -> None:
    assert choose(True, "3 connected") is MoveStep.IMPORT
    assert choose(True, f"3 connected {IMPORTING}") is MoveStep.SEND_KEYS
    assert choose(False, f"3 connected {IMPORTING}") is MoveStep.ASSIGN


def test_no_keys_are_sent_to_a_target_that_owns_the_slot() -> None:
    assert choose(True, "6 connected 7", "5 connected") is None


def test_source_stops_if_the_target_sees_another_owner() -> None:
    with pytest.raises(Obstacle, match="owner"):
        choose(True, f"3 connected {IMPORTING}", "5 connected")


@pytest.mark.parametrize(("own", "known"), [(3, 4), (5, 5)])
def test_the_slot_is_not_assigned_until_the_targets_claim_would_win(own: int, known: int) -> None:
    with pytest.raises(Obstacle, match="epoch"):
        choose(False, f"{own} connected {IMPORTING}", f"{known} connected 7")
