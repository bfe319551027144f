"""Barriers run in the order of their stages, whenever they were added."""

from __future__ import annotations

from functools import partial
from itertools import permutations

import pytest

from sentrio.node.server.barriers import (
    BARRIER_AOF,
    BARRIER_DEBUG_SLEEP,
    BARRIER_REPLICAS,
    Barriers,
)

STAGES = (BARRIER_DEBUG_SLEEP, BARRIER_REPLICAS, BARRIER_AOF)


def test_the_order_is_that_of_the_stages() -> None:
    for order in permutations(STAGES):
        barriers = Barriers()
        ran: list[int] = []
        for stage in order:
            barriers.add(stage, partial(ran.append, stage))
        barriers.run()
        assert tuple(ran) == STAGES


def test_a_stage_has_one_barrier() -> None:
    barriers = Barriers()
    ran: list[int] = []
    flush = partial(ran.append, BARRIER_AOF)
    barriers.add(BARRIER_AOF, flush)
    barriers.add(BARRIER_AOF, flush)
    with pytest.raises(ValueError, match="has a barrier already"):
        barriers.add(BARRIER_AOF, ran.clear)
    barriers.run()
    assert ran == [BARRIER_AOF]


def test_a_barrier_that_removes_itself_skips_no_other() -> None:
    barriers = Barriers()
    ran: list[int] = []
    barriers.add(BARRIER_REPLICAS, partial(barriers.remove, BARRIER_REPLICAS))
    barriers.add(BARRIER_AOF, partial(ran.append, BARRIER_AOF))
    barriers.run()
    assert ran == [BARRIER_AOF]
    assert BARRIER_REPLICAS not in barriers
