"""The client that follows redirections, and the check that the cluster is healthy."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager

import pytest

from sentrio.cluster.operator.chaos.health import (
    HealthChecker,
    find_disagreement,
    find_node_problem,
    find_sync_problem,
    locate,
)
from sentrio.cluster.operator.chaos.master_client import IndeterminateOperation, NotExecuted
from sentrio.cluster.operator.chaos.schedule import MASTER, REPLICA, SENTINEL, ClusterSize, Victim
from sentrio.cluster.operator.chaos.shard_client import (
    ShardClient,
    choose_owner,
    find_tag,
)
from sentrio.cluster.operator.model.errors import Failed
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.sentinels import (
    ReportedCluster,
    ReportedNode,
    ReportedShard,
)
from sentrio.cluster.operator.model.topology import Member, Topology
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.login import Credentials
from sentrio.node.protocol.slots import key_slot
from sentrio.node.system.network import SystemNetwork
from tests.unit.cluster.operator.model.drawn import Node, member, node_id, topology

HALF = range(8192)
REST = range(8192, 16384)
SIZE = ClusterSize(2, 1, 1)


def address(number: int) -> Address:
    return Address("127.0.0.1", 7000 + number)


class Script(AsyncConnection):
    """Answers from the pool's script. An exception in the script is raised."""

    def __init__(self, where: Address, pool: ScriptedPool) -> None:
        super().__init__(SystemNetwork(), where, Credentials(), 1.0)
        self._pool = pool

    async def connect(self) -> None:
        if self.address in self._pool.closed:
            raise Unreachable("refused")

    async def pipeline(
        self, requests: Iterable[Sequence[Word]], recovery_timeout: float = 0.0
    ) -> list[Reply]:
        queue = list(requests)
        self._pool.asked.append((self.address, queue))
        reply = self._pool.script.pop(0)
        if isinstance(reply, Unreachable):
            raise reply
        return [reply if words[0] == "GET" else b"OK" for words in queue]


class ScriptedPool(NodePool):
    """Connections that answer from a script."""

    def __init__(self, *script: Reply) -> None:
        super().__init__(SystemNetwork(), address(1), Credentials(), 1.0)
        self.script = list(script)
        self.asked: list[tuple[Address, list[Sequence[Word]]]] = []
        self.closed: set[Address] = set()

    @asynccontextmanager
    async def connected(
        self, address: Address, database: int = 0
    ) -> AsyncIterator[AsyncConnection]:
        yield Script(address, self)


MASTERS = topology(Node(1, HALF, epoch=1), Node(2, REST, epoch=2), Node(3, master=1))


def test_find_tag_hashes_into_the_given_slots() -> None:
    assert key_slot(find_tag(range(7, 9)).encode()) in (7, 8)


def test_the_owner_is_the_one_of_the_greatest_epoch() -> None:
    old, new = Node(1, HALF, epoch=1), Node(3, HALF, epoch=5)
    views = [member(old, [old]).view, member(new, [new]).view]
    assert choose_owner(views, 5) == (5, address(3))
    assert choose_owner(reversed(views), 5) == (5, address(3))
    assert choose_owner(views, 9000) is None


async def test_redirections() -> None:
    slot = key_slot(find_tag(HALF).encode())
    pool = ScriptedPool(
        ErrorReply(f"MOVED {slot} 127.0.0.1:7002"),
        ErrorReply(f"ASK {slot} 127.0.0.1:7003"),
        b"value",
        b"again",
    )
    client = ShardClient(pool, MASTERS, 1.0)
    assert await client.call(0, [["GET", "a"], ["WAIT", 1, 1]]) == (address(3), [b"value", b"OK"])
    assert [where for where, _ in pool.asked] == [address(1), address(2), address(3)]
    assert pool.asked[2][1][0] == ["ASKING"]
    # The client remembers a MOVED redirection, but not an ASK redirection.
    assert await client.call(0, [["GET", "a"]]) == (address(2), [b"again"])
    assert pool.asked[3] == (address(2), [["GET", "a"]])


async def test_errors_are_classified_as_not_executed_or_unknown() -> None:
    pool = ScriptedPool(ErrorReply("CLUSTERDOWN The cluster is down"), Unreachable("gone"))
    client = ShardClient(pool, MASTERS, 1.0)
    with pytest.raises(NotExecuted, match="CLUSTERDOWN"):
        await client.call(0, [["GET", "a"]])
    with pytest.raises(IndeterminateOperation):
        await client.call(0, [["GET", "a"]])
    for text in ("UNCONFIRMED The request was executed", "ERR of an unknown kind"):
        pool.script = [ErrorReply(text)]
        with pytest.raises(IndeterminateOperation, match=text):
            await client.call(0, [["GET", "a"]])
    pool.closed.add(address(1))
    with pytest.raises(NotExecuted):
        await client.call(0, [["GET", "a"]])
    pool.closed.clear()
    pool.script = [ErrorReply("MOVED 1 127.0.0.1:7001")] * 9
    with pytest.raises(NotExecuted, match="redirections"):
        await client.call(0, [["GET", "a"]])


def test_find_node_problem_detects_unhealthy_clusters() -> None:
    nodes = [Node(1, HALF), Node(2, REST), Node(3, master=1), Node(4, master=2)]
    links = {node_id(3): "up", node_id(4): "up"}
    assert find_node_problem(topology(*nodes), SIZE, links) == ""
    assert "no link" in find_node_problem(topology(*nodes), SIZE, {**links, node_id(4): "down"})
    assert "too few replicas" in find_node_problem(topology(*nodes[:3]), SIZE, links)
    assert "slots" in find_node_problem(topology(Node(1, HALF), *nodes[2:]), SIZE, links)
    failing = topology(*nodes)
    failing.members[node_id(2)].state = "fail"
    assert "fail" in find_node_problem(failing, SIZE, links)
    gone = topology(*nodes)
    gone.absent[node_id(4)] = gone.members.pop(node_id(4)).me
    assert "does not answer" in find_node_problem(gone, SIZE, links)


def test_a_synchronous_master_is_healthy_when_it_can_be_replaced() -> None:
    info = {"sync_state": "serving", "sync_replicas": "1", "sync_async_replicas": "0"}
    assert find_sync_problem(info, 1) == find_sync_problem({"role": "master"}, 1) == ""
    assert find_sync_problem(info, 2) == "has only 1 in-sync replicas"
    assert find_sync_problem({**info, "sync_async_replicas": "1"}, 2) == ""
    assert find_sync_problem({"sync_state": "starting"}, 1) == "reports sync_state:starting"


def monitored(number: int, *flags: str) -> ReportedCluster:
    master = ReportedNode(node_id(number), address(number), frozenset({"master", *flags}))
    shard = ReportedShard("shop/1", master, (), 8192, 1, 2)
    return ReportedCluster(Address("127.0.0.1", 27000), "shop", 2, (shard,))


def test_find_disagreement_detects_wrong_or_down_masters() -> None:
    assert find_disagreement([monitored(1)], MASTERS) == ""
    assert "7003" in find_disagreement([monitored(3)], MASTERS)
    assert "down" in find_disagreement([monitored(1, "s_down")], MASTERS)
    assert "down" in find_disagreement([monitored(1, "failover_in_progress")], MASTERS)


class Sentinels(NodePool):
    """Healthy nodes, and a sentinel that is not Sentrio's. ``info`` is its reply to INFO."""

    def __init__(self, topology: Topology, info: str) -> None:
        super().__init__(SystemNetwork(), address(1), Credentials(), 1.0)
        self._topology = topology
        self._info = info

    async def survey(self) -> Topology:
        return self._topology

    async def broadcast(
        self, members: Iterable[Member], requests: Sequence[Sequence[Word]], database: int = 0
    ) -> dict[str, list[Reply] | Unreachable]:
        return {one.id: [b"master_link_status:up"] for one in members}

    async def call(self, address: Address, *words: Word) -> Reply:
        return self._info.encode() if words[0] == "INFO" else []

    async def pipeline(self, *_: object, **__: object) -> list[Reply]:
        return []


@pytest.mark.parametrize(("tilt", "problem"), [("0", ""), ("1", "is in TILT")])
async def test_health_check_fails_while_a_sentinel_is_in_tilt(tilt: str, problem: str) -> None:
    """A sentinel whose clock has jumped is in TILT: it takes no action for half a minute."""
    nodes = (Node(1, HALF), Node(2, REST), Node(3, master=1), Node(4, master=2))
    pool = Sentinels(topology(*nodes), f"# Sentinel\r\nsentinel_tilt:{tilt}\r\n")
    health = HealthChecker(pool, SIZE, [address(1)], [address(9)])
    if problem:
        with pytest.raises(Failed, match=problem):
            await health.await_healthy(0.0)
    else:
        assert len((await health.await_healthy(0.0)).members) == 4


def test_locate_resolves_victims_to_addresses() -> None:
    slots = [0, 9000]
    sentinels = [Address("127.0.0.1", 27000)]

    def who(place: Victim) -> Address:
        return locate(place, MASTERS, slots, sentinels)

    assert who(Victim(MASTER, 1)) == address(2)
    assert who(Victim(REPLICA, 0, 0)) == who(Victim(REPLICA, 0, 5)) == address(3)
    assert who(Victim(SENTINEL, number=0)) == sentinels[0]
    with pytest.raises(Failed, match="no reachable replica"):
        who(Victim(REPLICA, 1, 0))
