"""The tool's connections to nodes that have swapped their addresses, or are loading."""

from __future__ import annotations

import math

import pytest
import trio
import trio.testing

from sentrio.cluster.operator.admin.membership import del_node
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.routers import find_entry
from sentrio.cluster.operator.resharding.move_options import MoveOptions
from sentrio.node.client.address import Address
from sentrio.node.client.errors import Unreachable
from sentrio.node.client.login import Credentials
from tests.unit.cluster.operator.model.stub_nodes import FOREIGN, PORTS, A, B, Network


@pytest.fixture
async def network(nursery: trio.Nursery) -> Network:
    return Network(nursery)


async def test_a_request_for_a_member_reaches_no_other_node(network: Network) -> None:
    pool = NodePool(network, Address("h", 1), Credentials(), 5)
    member = (await pool.survey()).members[B]
    await pool.call(member.address, "FIRST")
    pool.close()
    network.nodes = {1: B, 2: A}
    with pytest.raises(Unreachable, match="another node"):
        await pool.call(member.address, "SECOND")
    assert network.writes == [(B, [b"FIRST"])]


async def test_survey_retries_after_a_disconnect_but_a_write_does_not(network: Network) -> None:
    pool = NodePool(network, Address("h", 1), Credentials(), 5)
    network.disconnections = 3
    assert await find_entry(pool, [pool.entry]) == pool.entry
    network.disconnections = 3
    assert set((await pool.survey()).members) == {A, B}
    network.disconnections = 1
    with pytest.raises(Unreachable):
        await pool.call(pool.entry, "INCR", "counter")
    assert network.writes == []


async def test_a_foreign_cluster_at_the_entry_is_not_adopted(network: Network) -> None:
    pool = NodePool(network, Address("h", 1), Credentials(), 5)
    await pool.survey()
    pool.close()
    network.nodes[1] = FOREIGN
    topology = await pool.survey()
    assert (set(topology.members), set(topology.absent)) == ({B}, {A})


@pytest.mark.parametrize(("removed", "other"), [(A, B), (B, A)])
async def test_del_node_waits_for_a_node_that_is_loading(
    network: Network, removed: str, other: str, autojump_clock: trio.testing.MockClock
) -> None:
    network.loaded_at = trio.current_time() + 3
    pool = NodePool(network, Address("h", 1), Credentials(), 5)
    await del_node(pool, removed, False, MoveOptions(), Display(as_json=True, yes=True))
    assert network.writes == [
        (other, [b"CLUSTER", b"FORGET", removed.encode()]),
        (removed, [b"CLUSTER", b"RESET", b"SOFT"]),
    ]


async def test_del_node_waits_for_slow_sentinels(
    network: Network, autojump_clock: trio.testing.MockClock
) -> None:
    network.unconfirmed = 3
    pool = NodePool(network, Address("h", 1), Credentials(), 5)
    await del_node(pool, B, False, MoveOptions(), Display(as_json=True, yes=True))
    assert (A, [b"CLUSTER", b"FORGET", B.encode()]) in network.writes


async def test_a_node_that_runs_a_script_is_unreachable_and_not_refused(network: Network) -> None:
    """Tools wait for an unreachable node or ask another one, but give up after a refusal."""
    network.loaded_at, network.refusal = math.inf, b"-BUSY Redis is busy running a script.\r\n"
    pool = NodePool(network, Address("h", PORTS[B]), Credentials(), 1.0)
    with pytest.raises(Unreachable, match="BUSY"):
        await pool.survey()
