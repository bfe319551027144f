"""The tool's connections to nodes that have swapped their addresses, or are loading."""

from __future__ import annotations

import math

import hiredis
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
from sentrio.node.system.network import SystemNetwork

A, B, FOREIGN = "a" * 40, "b" * 40, "f" * 40
PORTS = {A: 1, B: 2, FOREIGN: 1}


class Network(SystemNetwork):
    """Leads to nodes that answer questions about themselves. ``writes`` are all other requests."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.nodes = {1: A, 2: B}  # by port
        self.writes: list[tuple[str, list[bytes]]] = []
        self.loaded_at = -math.inf  # until then B answers with the refusal
        self.refusal = b"-LOADING the dataset\r\n"
        self.disconnections = 0  # how many of the next requests end their connection
        self.unconfirmed = 0  # how many of the next CLUSTER FORGETs get TRYAGAIN
        self._nursery = nursery

    async def connect(
        self, host: str, port: int, source: str = "", timeout_seconds: float = math.inf
    ) -> trio.abc.Stream:
        ours, theirs = trio.testing.memory_stream_pair()
        self._nursery.start_soon(self._serve, theirs, self.nodes[port])
        return ours

    async def _serve(self, stream: trio.abc.Stream, node: str) -> None:
        reader = hiredis.Reader()
        async for data in stream:
            reader.feed(bytes(data))
            while argv := reader.gets():
                if self.disconnections:
                    self.disconnections -= 1
                    await stream.aclose()
                    return
                if node == B and trio.current_time() < self.loaded_at:
                    await stream.send_all(self.refusal)
                    continue
                if self.unconfirmed and b"FORGET" in argv:
                    self.unconfirmed -= 1
                    await stream.send_all(b"-TRYAGAIN No majority has confirmed the change\r\n")
                    continue
                reply = self._answer(node, argv).encode()
                await stream.send_all(b"$%d\r\n%b\r\n" % (len(reply), reply))

    def _answer(self, node: str, argv: list[bytes]) -> str:
        if argv == [b"CLUSTER", b"MYID"]:
            return node
        if argv == [b"CLUSTER", b"NODES"]:
            return "".join(
                f"{each} h:{PORTS[each]}@9 {'myself,' * (each == node)}master - 0 0 1 connected\n"
                for each in ([FOREIGN] if node == FOREIGN else [A, B])
            )
        if b"INFO" not in argv:
            self.writes.append((node, argv))
        return ""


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
