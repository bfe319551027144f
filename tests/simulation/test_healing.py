"""How soon the nodes of a cluster agree after a cut network has healed.

Packets that cannot be delivered are sent again after longer and longer pauses
(:mod:`tests.simulation.network`). A node that only waits for them waits about as long as the cut
has lasted.
"""

from __future__ import annotations

from typing import Final

import pytest

from tests.plugins.suites import long
from tests.simulation.cluster import ClusterWorld
from tests.simulation.timeline import Timeline
from tests.simulation.trace import Trace

STEP: Final = 0.1
# Connection attempts are repeated each second, and a node that another one has reached tries to
# reach all others.
LIMIT: Final = 1.5


class Healing:
    """Three masters with one replica each, in a cluster that has agreed."""

    def __init__(self, seed: int, timeout: int) -> None:
        timeline = Timeline()
        self.world = ClusterWorld(seed, Trace(timeline, None), timeline)
        self.world.timeout = timeout
        self.world.shape = (3, 1)
        # So fast that packets hardly ever overtake each other, which would deliver outdated states.
        self.world.network.latency = 0.0001
        self.world.network.backoff = 2.0
        self.world.build()
        assert not self.world.find_disagreement()

    def cut(self, seconds: float, *nodes: int) -> None:
        """Cut nodes off for so long. At first, 0 to 2 are masters, and 3 to 5 their replicas."""
        world = self.world
        world.network.cut |= world.find_border({world.peers[node].port for node in nodes})
        world.run_until(world.timeline.now + seconds)
        assert world.find_disagreement()
        world.network.heal()

    def await_agreement(self) -> float:
        """Wait until all nodes agree, and return the seconds that this took."""
        world = self.world
        began = world.timeline.now
        while world.find_disagreement():
            assert world.timeline.now - began < 300, world.find_disagreement()
            world.run_until(world.timeline.now + STEP)
        return world.timeline.now - began


@pytest.mark.long_except("cut0-15000")
@pytest.mark.parametrize("timeout", [long(2000), 15000])
@pytest.mark.parametrize("cut", [(0,), (0, 4), (0, 4, 5), (3,)])
def test_nodes_agree_soon_after_a_partition_heals(timeout: int, cut: tuple[int, ...]) -> None:
    healing = Healing(1, timeout)
    for seconds in (45, 60, 70):
        healing.cut(seconds, *cut)
        assert healing.await_agreement() < LIMIT, seconds
