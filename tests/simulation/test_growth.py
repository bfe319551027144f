"""A node's control traffic must not grow with its cluster (:mod:`.growth`)."""

from __future__ import annotations

from typing import Final

import pytest

from tests.simulation.growth import measure

SMALL: Final = 9  # shards: the fewest without a full mesh
LARGE: Final = 18
MAX_GROWTH: Final = 1.4


@pytest.mark.long
def test_the_traffic_of_a_node_does_not_grow_with_the_cluster() -> None:
    small, large = measure(SMALL, SMALL), measure(LARGE, LARGE)
    pairs = [
        (small.idle.bus, large.idle.bus),
        (small.idle.to_sentinels, large.idle.to_sentinels),
        (small.move.to_sentinels, large.move.to_sentinels),
        (small.failover.to_sentinels, large.failover.to_sentinels),
    ]
    for before, after in pairs:
        assert after.messages <= MAX_GROWTH * before.messages
        assert after.size <= MAX_GROWTH * before.size
    for event in (large.move, large.failover):
        assert event.bus.messages < SMALL, "an event reaches uninvolved nodes over the bus"
