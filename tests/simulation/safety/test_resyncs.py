"""A node gives up its data only for those of the recorded master, and only if it is no member."""

from __future__ import annotations

from typing import Final

import trio

from tests.simulation.everything import Node
from tests.simulation.safety.faults import HeldTraffic, cut_power, lose_data, separate
from tests.simulation.safety.one_shard import OneShard, play
from tests.simulation.two_shards import get_record

# A starting node asks for a verdict on its files only if they take a while to load.
SLOW_START: Final = ("key-load-delay 500000", "enable-debug-command yes")


def test_a_member_does_not_follow_a_master_that_is_replaced_during_the_handshake() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node, c: Node) -> None:
        separate([a], [b, *shard.sentinels])
        offer = HeldTraffic([a], [c], b"+CONTINUE")
        shard.simulation.reset(a.host, c.host)
        await offer.wait()
        await shard.promote(b)
        epoch = get_record(b).epoch
        b.crash(power=False)
        await shard.order(c, "CONFIG", "SET", "min-sync-replicas", 0)  # it asks the sentinels
        await shard.wait_for(c, "sync_epoch", epoch)
        offer.release()
        await trio.sleep(0.1)
        await shard.try_to_promote(c)
        assert await shard.read(c, 3), "the last member cannot be promoted"

    play(scenario, "min-sync-replicas 1", names="abc")


def test_a_starting_member_keeps_the_files_that_the_shard_relies_on() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        separate([a], shard.sentinels)
        b.crash(power=False)
        await shard.order(a, "DEBUG", "CHANGE-REPL-ID")
        HeldTraffic([b], [a], b"PSYNC")
        b.start()
        await trio.sleep(1)
        lose_data(a)
        shard.simulation.reset(a.host, b.host)
        shard.simulation.heal()
        a.start()
        await trio.sleep(8)
        assert await shard.read(b), "the shard stays down, although one disk had all writes"

    play(scenario, *SLOW_START, "appendfsync always")


def test_a_starting_master_keeps_its_files_from_a_predecessor() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node, c: Node) -> None:
        await shard.order(c, "CONFIG", "SET", "sync-eligible", "no")
        await shard.wait_for(a, "sync_replicas", 1)
        shard.cut_off(a)
        await shard.promote(b)
        await shard.follow(c, b)
        await shard.order(c, "CONFIG", "SET", "sync-eligible", "yes")
        await shard.wait_for(c, "sync_member", 1)
        b.crash(power=False)
        await shard.promote(c)
        assert await shard.write(c, 3)
        c.crash(power=False)
        shard.simulation.heal()
        separate([a], shard.sentinels)
        c.start()  # its config file still names the first master
        await trio.sleep(5)
        await shard.order(c, "FAILOVER", "ACCEPT-LOSS")
        await shard.verify(c)

    play(scenario, *SLOW_START, names="abc")


def test_a_starting_node_does_not_copy_a_master_that_has_just_lost_its_disk() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        b.crash(power=False)
        await shard.wait_for(a, "sync_replicas", 0)
        await shard.order(a, "DEBUG", "CHANGE-REPL-ID")
        verdict = HeldTraffic([a], [b], b'"reason":')
        b.start()
        await verdict.wait()
        b.freeze(True)
        verdict.release()
        await trio.sleep(0.01)
        lose_data(a)
        separate([a], shard.sentinels)
        a.start()
        await shard.order(a, "PING")
        HeldTraffic([b], [a], b"in-sync")  # only a node that has started sends this
        b.freeze(False)
        await trio.sleep(3)
        await shard.order(b, "FAILOVER", "ACCEPT-LOSS")
        await shard.verify(b)

    play(scenario, *SLOW_START)


def test_the_longer_log_of_a_foreign_master_does_not_win_after_a_power_cut() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        foreign = shard.add_node("foreign", "repl-backlog-ttl 0")
        shard.cut_off(a)
        await shard.follow(b, foreign)
        await shard.wait_for(b, "master_link_status", "up")
        await shard.order(foreign, "SET", "foreign", b"x" * 10_000)
        await trio.sleep(2)
        cut_power(a, b)
        shard.simulation.heal()
        a.start()
        b.start()
        await shard.verify(a, b)

    play(scenario)
