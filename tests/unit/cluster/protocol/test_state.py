"""Slot assignment in the state: owners, bitmaps and counts agree after any changes."""

from __future__ import annotations

import random

import pytest

from sentrio.cluster.protocol.state import MASTER, MYSELF, ClusterNode, State, random_name
from sentrio.node.protocol.slots import SLOTS, iterate_slots


def make_state(draw: random.Random, masters: int) -> State:
    """Make a cluster of masters without slots, whose epochs are 1, 2, ..."""
    state = State(ClusterNode(random_name(draw), MYSELF | MASTER, 0))
    for _ in range(masters - 1):
        state.add(ClusterNode(random_name(draw), MASTER, 0))
    for epoch, node in enumerate(state.nodes.values(), 1):
        node.config_epoch = epoch
    return state


def draw_slots(draw: random.Random) -> int:
    """Draw slots, as bits: one, a range, scattered ones, or all."""
    kind = draw.randrange(4)
    if kind == 0:
        return 1 << draw.randrange(SLOTS)
    if kind == 1:
        first = draw.randrange(SLOTS)
        return (1 << draw.randrange(first, SLOTS) + 1) - (1 << first)
    if kind == 2:
        return draw.getrandbits(SLOTS) & draw.getrandbits(SLOTS)
    return (1 << SLOTS) - 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_moves_against_a_recount(seed: int) -> None:
    draw = random.Random(seed)
    state = make_state(draw, 4)
    nodes = list(state.nodes.values())
    owners: list[ClusterNode | None] = [None] * SLOTS
    for _ in range(60):
        bits = draw_slots(draw)
        node = draw.choice(nodes)
        if draw.random() < 0.2:
            for slot in list(iterate_slots(bits))[:50]:
                state.unassign(slot)
                owners[slot] = None
        else:
            state.unclaimed |= bits & draw_slots(draw)
            state.moved = 0
            state.move(bits, node)
            changed = [slot for slot in iterate_slots(bits) if owners[slot] is not node]
            assert list(iterate_slots(state.moved)) == changed
            for slot in changed:
                owners[slot] = node
            assert not state.unclaimed & bits
        assert state.owners == owners
        state.check()
