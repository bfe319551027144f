"""When a cluster may change its sentinels. `tests/production/` makes such changes."""

from __future__ import annotations

from typing import cast

import pytest

from sentrio.cluster.operator.admin.quorum import find_outdated_nodes
from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.guarantees import SyncReport
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from tests.unit.cluster.operator.model.drawn import Node, topology


class ConfiguredPool:
    """Every node answers CONFIG GET with the sentinels on the ports 1, 2 and 3."""

    async def call(self, *_: object) -> list[bytes]:
        return [b"sync-sentinels", b"10.0.0.1:1 10.0.0.1:2 10.0.0.1:3"]


async def find_roles(ports: list[int], voters_ok: int) -> list[str]:
    """Return the roles of the nodes that must change to get the sentinels on these ports."""
    cluster = topology(Node(0, [0]), Node(1, master=0))
    for member in cluster.members.values():
        member.sync = SyncReport("serving", voters=3, voters_ok=voters_ok)
    sentinels = [Address("10.0.0.1", port) for port in ports]
    outdated = await find_outdated_nodes(cast("NodePool", ConfiguredPool()), cluster, sentinels)
    return ["master" if member.is_master else "replica" for member in outdated]


async def test_replicas_get_a_new_sentinel_before_their_master() -> None:
    assert await find_roles([3, 2, 1], voters_ok=3) == []
    assert await find_roles([4, 2, 3], voters_ok=2) == ["replica", "master"]


async def test_a_change_needs_most_of_the_present_sentinels() -> None:
    with pytest.raises(Refused, match="would remain, which is no majority"):
        await find_roles([4, 5, 3], voters_ok=3)
    with pytest.raises(Refused, match="answer it, which is no majority"):
        await find_roles([4, 2, 3], voters_ok=1)
