"""The cases in which even a plain cluster loses no write."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from sentrio.node.protocol.slots import SLOTS
from tests.simulation.everything import Node
from tests.simulation.safety.faults import HeldTraffic, separate
from tests.simulation.safety.one_shard import OneShard, play


def play_plain(scenario: Callable[..., Awaitable[None]]) -> None:
    """Call a scenario with the ledger's master, its replica, and two other masters."""

    async def form(shard: OneShard, standalone: Node) -> None:
        await shard.stop(standalone)
        shard.seen.clear()
        lines = ("cluster-enabled yes", "cluster-node-timeout 1000")
        a, b, c, d = nodes = [shard.add_node(name, *lines) for name in "abcd"]
        for node, first, last in ((a, 2, SLOTS - 1), (c, 0, 0), (d, 1, 1)):
            await shard.order(node, "CLUSTER", "ADDSLOTSRANGE", first, last)
            await shard.order(b, "CLUSTER", "MEET", node.host, shard.simulation.port)
        await shard.order(b, "CLUSTER", "REPLICATE", await shard.order(a, "CLUSTER", "MYID"))
        await shard.wait_for(b, "master_link_status", "up")
        await shard.verify(a)
        assert await shard.write(a)
        await trio.sleep(2)  # until all nodes know the replica
        await scenario(shard, *nodes)

    play(form, names="x", sentinels=0)


def test_a_planned_failover_waits_for_the_earlier_writes() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node, *_others: Node) -> None:
        stream = HeldTraffic([a], [b], b"RPUSH")
        assert await shard.write(a)
        await shard.order(b, "CLUSTER", "FAILOVER")
        await trio.sleep(0.5)
        stream.release()
        await shard.verify(b)

    play_plain(scenario)


def test_a_planned_failover_holds_the_later_writes() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node, *others: Node) -> None:
        votes = HeldTraffic(others, [b])
        await shard.order(b, "CLUSTER", "FAILOVER")
        await trio.sleep(0.2)
        HeldTraffic([a], [b], b"RPUSH")
        await shard.write(a, 0.1)
        votes.release()
        await shard.verify(b)

    play_plain(scenario)


def test_a_minority_does_not_replace_a_master() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node, c: Node, d: Node) -> None:
        separate([a, c], [b, d])
        assert await shard.write(a)
        await shard.order(b, "CLUSTER", "FAILOVER", "FORCE")
        await trio.sleep(0.3)
        await shard.read(b)

    play_plain(scenario)


def test_a_master_in_a_minority_stops_after_the_node_timeout() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node, *_others: Node) -> None:
        shard.cut_off(a)
        await trio.sleep(2)
        await shard.write(a)
        await shard.verify(b)

    play_plain(scenario)


def test_a_replaced_master_does_not_regain_its_slots() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node, *_others: Node) -> None:
        a.crash(power=False)
        await shard.verify(b)
        assert await shard.write(b)
        a.start()
        for _ in range(30):
            await shard.read(a)
            await trio.sleep(0.1)
        await shard.verify(a, b)

    play_plain(scenario)
