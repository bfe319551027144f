"""The cases in which even a plain cluster loses no write."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import pytest
import trio

from sentrio.node.protocol.slots import SLOTS, key_slot
from tests.simulation.everything import Node
from tests.simulation.safety.faults import HeldTraffic, attempt, separate
from tests.simulation.safety.ledger import KEY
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


async def begin_move(shard: OneShard, source: Node, target: Node, word: bytes) -> HeldTraffic:
    """Move the ledger's slot until one of the nodes sends this message, and hold that message."""
    message = HeldTraffic([source, target], [source, target], word)
    slot, name = key_slot(KEY.encode()), await shard.order(target, "CLUSTER", "MYID")
    await shard.order(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", name)
    await message.wait()
    return message


@pytest.mark.parametrize("word", ["REQUEST-PAUSE", "REQUEST-FAILOVER", "FAILOVER-GRANTED"])
def test_a_slot_move_loses_no_write(word: str) -> None:
    async def scenario(shard: OneShard, a: Node, _b: Node, c: Node, _d: Node) -> None:
        message = await begin_move(shard, a, c, word.encode())
        await shard.write(a)
        message.release()
        await shard.verify(c)

    play_plain(scenario)


def test_a_slot_move_cannot_be_cancelled_after_its_grant() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node, c: Node, d: Node) -> None:
        grant = await begin_move(shard, a, c, b"FAILOVER-GRANTED")
        claims = HeldTraffic([b, c, d], [a])
        grant.release()
        await shard.verify(c)
        await attempt(a, ("CLUSTER", "CANCELSLOTMIGRATIONS"))
        await shard.write(a, 0.1)
        claims.release()
        await shard.verify(c)

    play_plain(scenario)


def test_a_slot_move_does_not_undo_a_flush_of_its_source() -> None:
    async def scenario(shard: OneShard, a: Node, _b: Node, c: Node, _d: Node) -> None:
        message = await begin_move(shard, a, c, b"REQUEST-PAUSE")
        await shard.order(a, "FLUSHALL")
        message.release()
        await trio.sleep(1)
        assert await attempt(a, ("LLEN", KEY)) + await attempt(c, ("LLEN", KEY)) == [0]

    play_plain(scenario)


def test_a_target_that_is_flushed_takes_no_slot() -> None:
    async def scenario(shard: OneShard, a: Node, _b: Node, c: Node, _d: Node) -> None:
        message = await begin_move(shard, a, c, b"REQUEST-PAUSE")
        await shard.order(c, "FLUSHALL")
        message.release()
        await trio.sleep(1)
        await shard.verify(a, c)

    play_plain(scenario)
