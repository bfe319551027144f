"""Every member has every acknowledged write, and only one master answers."""

from __future__ import annotations

import copy
from typing import Final

import pytest
import trio

from tests.simulation.everything import Node
from tests.simulation.safety.faults import (
    STALL_SECONDS,
    HeldTraffic,
    attempt,
    cut_power,
    get_host,
    lose_data,
    separate,
    stall_disks,
)
from tests.simulation.safety.ledger import KEY
from tests.simulation.safety.one_shard import OneShard, play
from tests.simulation.two_shards import (
    get_record,
)
from tests.workload.deployment import extend_config
from tests.workload.platform import Process

ACCEPTANCE: Final = b'"accepted":{'


def test_nobody_sees_a_write_that_one_member_lacks() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node, c: Node) -> None:
        assert await shard.read(a)  # which renews the lease
        HeldTraffic([a], [b])
        await shard.write(a, 0.02)
        await shard.read(a)
        a.crash(power=False)
        await shard.promote(b)
        await shard.verify(b)

    play(scenario, names="abc")


@pytest.mark.parametrize("successor", ["running", "restarted"])
def test_a_successor_acknowledges_nothing_during_the_old_lease(successor: str) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        assert await shard.read(a)
        shard.cut_off(a)
        if successor == "restarted":
            await shard.stop(b)
            b.start()
        await shard.promote(b)
        assert await shard.write(b)
        await shard.read(a)

    play(scenario)


def test_two_quick_promotions_do_not_shorten_the_old_lease() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node, c: Node) -> None:
        await shard.order(c, "CONFIG", "SET", "sync-eligible", "no")
        await shard.wait_for(a, "sync_replicas", 1)
        await trio.sleep(0.2)
        assert await shard.read(a)
        shard.cut_off(a)
        await shard.order(c, "CONFIG", "SET", "sync-eligible", "yes")
        await shard.promote(b)
        await shard.follow(c, b)
        await shard.promote(c)
        assert await shard.write(c)
        await shard.read(a)

    play(scenario, names="abc")


def test_a_candidate_confirms_no_more_writes() -> None:
    """It has synced its log to become the only member, and later writes would not be in it."""

    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        separate([a], shard.sentinels)
        votes = HeldTraffic(shard.sentinels, [b], ACCEPTANCE)
        await attempt(b, ("REPLICAOF", "NO", "ONE"))
        await votes.wait()
        stall_disks(b)
        await shard.write(a)
        cut_power(a, b)
        votes.release()
        shard.simulation.heal()
        a.start()
        b.start()
        await shard.verify(a, b)

    play(scenario)


def test_a_master_waits_for_a_member_whose_removal_is_not_recorded() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        shard.cut_off(a)
        await shard.write(a, 6)
        await shard.promote(b)
        await shard.verify(b)

    play(scenario)


def test_a_deposed_master_does_not_send_the_replies_that_it_holds() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        separate([a], [b])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(shard.write, a, 3)
            await trio.sleep(0.05)
            await shard.promote(b)
        await shard.write(a)
        await shard.verify(b)

    play(scenario)


def test_a_master_waits_for_a_replica_that_it_has_proposed() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        await shard.order(b, "CONFIG", "SET", "sync-eligible", "no")
        await shard.wait_for(a, "sync_replicas", 0)
        votes = HeldTraffic(shard.sentinels, [a], ACCEPTANCE)
        await shard.order(b, "CONFIG", "SET", "sync-eligible", "yes")
        await votes.wait()
        HeldTraffic([a], [b])
        await shard.write(a, 2)
        a.crash(power=False)
        votes.release()
        a.start()  # it finds its proposal, and completes it
        await shard.promote(b)
        await shard.verify(b)

    play(scenario)


def test_a_replica_joins_only_with_all_earlier_writes() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        await shard.order(b, "CONFIG", "SET", "sync-eligible", "no")
        await shard.wait_for(a, "sync_replicas", 0)
        shard.simulation.delay(a.host, b.host, 0.1)
        assert await shard.write(a)
        await shard.order(b, "CONFIG", "SET", "sync-eligible", "yes")
        with trio.fail_after(10):
            while len(get_record(a).members) == 1:
                await shard.write(a, 0.01)
                await trio.sleep(0.01)
        cut_power(a)
        shard.simulation.reset(b.host, a.host)
        await shard.promote(b)
        await shard.verify(b)

    play(scenario)


def test_a_removed_replica_is_not_promoted() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        separate([a], [b])
        assert await shard.write(a, 3)
        await shard.try_to_promote(b)

    play(scenario)


def test_a_master_does_not_go_back_to_the_record_of_a_returning_replica() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node, c: Node) -> None:
        for node in (b, c):
            await shard.order(node, "CONFIG", "SET", "sync-eligible", "no")
        await shard.wait_for(a, "sync_replicas", 0)
        await shard.wait_for(c, "sync_replicas", 0)
        shard.cut_off(c)
        await shard.order(b, "CONFIG", "SET", "sync-eligible", "yes")
        await shard.wait_for(b, "sync_member", 1)
        shard.simulation.heal()
        separate([a, c], [b, *shard.sentinels])
        for node in (b, c):
            shard.simulation.reset(a.host, node.host)
        await trio.sleep(2)
        await shard.write(a)
        await shard.promote(b)
        await shard.verify(b)

    play(scenario, names="abc")


def test_a_replica_that_has_copied_a_foreign_master_is_not_promoted() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        shard.cut_off(a)
        await shard.follow(b, shard.add_node("foreign"))
        await shard.wait_for(b, "master_link_status", "up")
        await shard.try_to_promote(b)

    play(scenario)


@pytest.mark.parametrize("moment", ["before", "undecided", "after"])
def test_the_only_member_has_all_writes_on_its_disk(moment: str) -> None:
    """The moment is that of the write, relative to the removal of the other member."""

    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        if moment == "undecided":
            votes = HeldTraffic(shard.sentinels, [a], ACCEPTANCE)
            b.freeze(True)
            await votes.wait()
            b.freeze(False)
            a.stall_disk(0.2, blocks_writes=False)
            assert await shard.write(a, seconds=1)
            cut_power(a, b)
            votes.release()
            b.start()
        else:
            a.stall_disk(1, blocks_writes=False)
            assert await shard.write(a)
            b.crash(power=False)
            await shard.wait_for(a, "sync_replicas", 0)
            assert moment == "before" or await shard.write(a, seconds=2)
            cut_power(a)
        a.start()
        await shard.verify(a, b)

    play(scenario)


def test_a_master_that_cannot_sync_does_not_become_the_only_member() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        assert await shard.write(a)
        a.fail_syncs(STALL_SECONDS)
        b.crash(power=False)
        await trio.sleep(0.5)
        cut_power(a)
        a.start()
        b.start()
        await shard.verify(a, b)

    play(scenario, "appendfsync no")


@pytest.mark.parametrize(
    "line", ["min-sync-replicas 1", "appendonly no\nsave 3600 1"], ids=["minimum", "no-log"]
)
def test_no_write_is_acknowledged_with_too_few_copies(line: str) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        HeldTraffic([a], [b])
        await shard.write(a, 3)
        await shard.write(a)
        cut_power(a)
        await shard.order(b, "FAILOVER", "ACCEPT-LOSS")
        await shard.verify(b)

    play(scenario, line)


@pytest.mark.parametrize("survivor", ["master", "replica"])
def test_each_disk_has_all_writes_with_appendfsync_always(survivor: str) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        (a if survivor == "master" else b).stall_disk(0.5, blocks_writes=False)
        assert await shard.write(a, seconds=1)
        cut_power(a, b)
        lose_data(b if survivor == "master" else a)
        a.start()
        b.start()
        await shard.verify(a, b)

    play(scenario, "appendfsync always")


def test_a_crashed_member_waits_for_the_one_with_the_longer_log() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        stall_disks(a)
        assert await shard.write(a)
        b.crash(power=False)
        cut_power(a)
        a.start()
        await trio.sleep(6)  # until the sentinels have forgotten its previous run
        await shard.read(a)
        b.start()
        await shard.verify(a, b)

    play(scenario)


def test_a_crashed_member_does_not_stand_in_for_one_that_has_lost_its_disk() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        stall_disks(b)
        assert await shard.write(a)
        cut_power(b)
        lose_data(a)
        a.start()
        b.start()
        await trio.sleep(7)
        await shard.read(a)
        await shard.read(b)

    play(scenario)


@pytest.mark.parametrize("names", ["a", "ab"], ids=["alone", "replicated"])
def test_a_master_does_not_serve_a_log_that_was_replaced_by_an_older_one(names: str) -> None:
    async def scenario(shard: OneShard, a: Node, *_replicas: Node) -> None:
        old = {name: copy.deepcopy(file) for name, file in a.disk.names.items() if ".aof" in name}
        assert await shard.write(a)
        await shard.stop(a)
        a.disk.names |= old
        a.start()
        await trio.sleep(4)
        await shard.read(a, 2)

    play(scenario, names=names)


def test_a_master_does_not_serve_a_backup_of_an_earlier_run() -> None:
    async def scenario(shard: OneShard, a: Node) -> None:
        backup = copy.deepcopy(a.disk.names)
        await shard.stop(a)
        a.start()
        await shard.verify(a)
        assert await shard.write(a)
        await shard.stop(a)
        a.disk.names = backup
        a.start()
        await trio.sleep(4)
        await shard.read(a)

    play(scenario, names="a")


async def align_next_write(master: Node) -> None:
    """Make the next write begin with SELECT, as the first one of a new master does.

    Two logs that diverge there then have their commands at the same offsets.
    """
    assert await attempt(master, ("SELECT", 1), ("INCR", "other"), ("WAITAOF", 1, 0, 0), seconds=3)


def test_a_former_master_drops_the_writes_that_its_successor_lacks() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        await align_next_write(a)
        stream = HeldTraffic([a], [b])
        await shard.write(a)
        stream.is_catching = False
        await shard.promote(b)
        for _ in range(3):
            assert await shard.write(b)
        await shard.follow(a, b)
        await shard.promote(a)
        await shard.verify(a)

    play(scenario)


def test_a_master_that_has_lost_writes_does_not_reuse_their_offsets() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node, c: Node) -> None:
        await shard.order(c, "CONFIG", "SET", "sync-eligible", "no")
        await shard.wait_for(a, "sync_replicas", 1)
        await align_next_write(a)
        stall_disks(a, b)
        await shard.order(a, "RPUSH", KEY, 0)
        await trio.sleep(0.05)
        shard.cut_off(c)
        cut_power(a, b)
        a.start()
        b.start()
        await shard.verify(a)
        for _ in range(3):
            assert await shard.write(a)
        shard.simulation.heal()
        await shard.order(c, "CONFIG", "SET", "sync-eligible", "yes")
        await shard.wait_for(c, "sync_member", 1)
        await shard.promote(c)
        await shard.verify(c)

    play(scenario, names="abc")


# In the simulation, this takes a second.
SLOW_WRITE: Final = (
    "redis.call('RPUSH', KEYS[1], 0) redis.call('PUBLISH', 'news', 'written') "
    "for i = 1, 500 do redis.call('PING') end"
)


def test_a_script_that_outlasts_its_masters_term_is_not_acknowledged() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        async def write() -> None:
            if await attempt(a, ("EVAL", SLOW_WRITE, 1, KEY), seconds=5):
                shard.seen.add(0)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            await trio.sleep(0.05)
            await shard.promote(b)
        await shard.verify(b)

    play(scenario)


@pytest.mark.parametrize("kind", ["transaction", "script"])
def test_no_subscriber_hears_of_a_write_that_the_replica_lacks(kind: str) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        subscriber = await shard.simulation.connector.connect(a.host, shard.simulation.port)
        await subscriber.send_all(b"SUBSCRIBE news\r\n")
        await trio.sleep(0.05)
        await subscriber.receive_some()
        HeldTraffic([a], [b])
        if kind == "script":
            await attempt(a, ("EVAL", SLOW_WRITE, 1, KEY))
        else:
            await attempt(a, ("MULTI",), ("RPUSH", KEY, 0), ("PUBLISH", "news", 0), ("EXEC",))
        with trio.move_on_after(0.1):
            pytest.fail(f"the subscriber gets {await subscriber.receive_some()!r}")

    play(scenario)


def test_a_master_with_a_full_disk_acknowledges_nothing_with_appendfsync_always() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        separate(shard.nodes, shard.sentinels)
        a.disk.room, a.disk.can_reserve = 0, False
        await shard.write(a)
        cut_power(a)
        lose_data(b)
        a.fill_disk(False)
        shard.simulation.heal()
        a.start()
        b.start()
        await shard.verify(a)

    play(scenario, "appendfsync always")


def test_a_read_waits_for_the_masters_disk_with_appendfsync_always():
    async def scenario(shard, a, b):
        separate(shard.nodes, shard.sentinels)
        stall_disks(a)
        assert not await shard.write(a)
        await shard.read(a)
        cut_power(a)
        lose_data(b)
        shard.simulation.heal()
        a.start()
        b.start()
        await shard.verify(a)

    play(scenario, "appendfsync always")


def test_a_replica_joins_only_once_its_log_is_written() -> None:
    async def scenario(shard: OneShard, _a: Node, b: Node) -> None:
        lose_data(b)
        b.snapshot_failure_rate = 1
        b.start()
        await shard.wait_for(b, "master_link_status", "up")
        await trio.sleep(4)
        assert b"sync_member:0" in await shard.order(b, "INFO", "replication")

    play(scenario, "repl-diskless-load swapdb")


def test_a_refused_write_has_no_effect() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        client = await shard.simulation.connector.connect(a.host, shard.simulation.port)
        HeldTraffic([b], [a])
        await client.send_all(b"INCR counter\r\n")
        await trio.sleep(0.05)
        await shard.promote(b)
        assert await shard.order(b, "GET", "counter") == b"1"
        assert (await client.receive_some()).startswith(b"-UNCONFIRMED")

    play(scenario)


def test_a_change_to_appendfsync_always_covers_the_earlier_writes() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        assert await shard.write(a)
        lose_data(b)
        a.command("CONFIG", "SET", "appendfsync", "always")
        cut_power(a)
        a.start()
        b.start()
        await shard.verify(a)

    play(scenario, "appendfsync no")


def test_a_rewrite_that_suspends_fsync_leaves_no_complete_copy() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        b.command("BGREWRITEAOF")
        assert await shard.write(a)
        cut_power(b)
        lose_data(a)
        a.start()
        b.start()
        await trio.sleep(7)
        await shard.read(b)

    play(scenario, "appendfsync always", "no-appendfsync-on-rewrite yes")


@pytest.mark.parametrize("role", ["master", "replica"])
def test_a_member_keeps_its_data_from_an_outdated_server(role: str) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node, c: Node) -> None:
        shard.cut_off(a)
        await shard.promote(b)
        if role == "replica":
            await shard.follow(c, shard.add_node("foreign"))
            await shard.wait_for(c, "master_link_status", "up")
        assert await shard.write(b, 4)
        shard.simulation.heal()
        await shard.follow(b, a if role == "master" else c)
        await trio.sleep(1)
        await shard.order(b, "FAILOVER", "ACCEPT-LOSS")
        await shard.verify(b)

    play(scenario, names="abc")


def test_a_member_gets_no_full_copy_before_its_removal_is_recorded() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        separate([a], shard.sentinels)
        for words in (("CONFIG", "RESETSTAT"), ("DEBUG", "CHANGE-REPL-ID")):
            await shard.order(a, *words)
        shard.simulation.reset(a.host, b.host)
        await trio.sleep(1)
        assert b"sync_full:0" in await shard.order(a, "INFO", "stats")

    play(scenario, "enable-debug-command yes")


def test_a_copy_of_a_running_master_does_not_replace_it() -> None:
    async def scenario(shard: OneShard, a: Node) -> None:
        twin = shard.add_node("twin")
        twin.disk.names, twin.disk.folders = copy.deepcopy((a.disk.names, a.disk.folders))
        for _ in range(10):
            await shard.write(a)
            await shard.read(twin)

    play(scenario, names="a")


@pytest.mark.parametrize("damage", ["changed", "shortened", "missing"])
def test_a_damaged_log_is_not_served(damage: str) -> None:
    async def scenario(shard: OneShard, a: Node) -> None:
        (log,) = (file for name, file in a.disk.names.items() if name.endswith("incr.aof"))
        length = len(log.content)
        assert await shard.write(a)
        await trio.sleep(2)
        a.crash(power=False)
        if damage == "changed":
            log.content[-3] ^= 1
        elif damage == "shortened":
            log.resize(length)
        else:
            a.disk.names = {name: file for name, file in a.disk.names.items() if ".aof" not in name}
        a.start()
        await trio.sleep(2)
        await shard.read(a)

    play(scenario, names="a")


def test_a_damaged_node_is_not_promoted_in_a_shard_without_members() -> None:
    async def scenario(shard: OneShard, a: Node) -> None:
        await shard.order(a, "CONFIG", "SET", "sync-replication", "no")
        assert await shard.write(a, 3)
        await trio.sleep(2)
        a.crash(power=False)
        (log,) = (file for name, file in a.disk.names.items() if name.endswith("incr.aof"))
        log.content[-3] ^= 1
        a.start()  # with synchronous replication, as in its config file
        await shard.try_to_promote(a)

    play(scenario, names="a")


async def monitor(shard: OneShard, master: Node) -> Process:
    """Start a sentinel that monitors an asynchronous master, and decides alone."""
    sentinel = shard.simulation.create("monitor", "sentinel")
    lines = [
        f"monitor shop {master.host} {shard.simulation.port} 1",
        "down-after-milliseconds shop 1000",
    ]
    extend_config(sentinel, [f"sentinel {line}" for line in lines])
    for node in shard.nodes:
        extend_config(node, ["sync-replication no"])
        await shard.order(node, "CONFIG", "SET", "sync-replication", "no")
    sentinel.start()
    await trio.sleep(3)
    return sentinel


@pytest.mark.parametrize("power", [False, True], ids=["crash", "power-cut"])
def test_an_asynchronous_replica_does_not_copy_a_master_that_has_restarted_empty(
    power: bool,
) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        await monitor(shard, a)
        a.crash(power=power)
        shard.simulation.reset(a.host, b.host)
        a.start()
        await shard.verify(a, b)
        await trio.sleep(3)
        await shard.verify(a, b)

    play(scenario, "appendonly no", sentinels=0)


def test_a_sentinel_leads_no_failover_before_it_has_saved_the_epoch() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        get_host(await monitor(shard, a)).fail_syncs(4)
        a.crash(power=False)
        await trio.sleep(3)
        assert not await shard.read(b)
        await shard.verify(b)

    play(scenario, sentinels=0)


def test_a_planned_failover_of_an_asynchronous_master_loses_nothing() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        stream = HeldTraffic([a], [b])
        assert await shard.write(a)
        stream.is_catching = False
        await shard.order(a, "FAILOVER")
        await trio.sleep(0.5)
        stream.release()
        await shard.verify(b)

    play(scenario, sentinels=0)


def test_an_asynchronous_master_acknowledges_no_write_once_a_failover_has_begun() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        stream = HeldTraffic([a], [b])
        await shard.order(a, "INCR", "other")  # FORCE gives up this write, but no later one
        stream.is_catching = False
        target = ("TO", b.host, shard.simulation.port)
        await shard.order(a, "FAILOVER", *target, "TIMEOUT", 500, "FORCE")
        await shard.write(a)
        await shard.verify(b)

    play(scenario, sentinels=0)


@pytest.mark.parametrize("has_keys", [True, False])
def test_a_sentinel_leaves_a_foreign_master_at_a_replicas_address_alone(has_keys: bool) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        sentinel = await monitor(shard, a)
        separate([b], [a, sentinel])
        lose_data(b)
        b.start()
        await shard.promote(b)
        if has_keys:
            await shard.order(b, "SET", "foreign", 1)
        replica = shard.add_node("c", f"replicaof {b.host} {shard.simulation.port}")
        await shard.wait_for(replica, "master_link_status", "up")
        shard.simulation.heal()
        await trio.sleep(25)
        assert await attempt(b, ("INCR", "foreign"), seconds=1) == [has_keys + 1]

    play(scenario, sentinels=0)


@pytest.mark.parametrize("sentinel_restarts", [False, True])
@pytest.mark.parametrize("arrives", ["before the failover", "after it"])
def test_a_sentinel_leaves_a_lone_foreign_master_its_keys(
    arrives: str, sentinel_restarts: bool
) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        sentinel = await monitor(shard, a)
        if arrives == "before the failover":
            sentinel.freeze(True)
        separate([a], [b, sentinel])
        lose_data(a)
        a.start()
        await shard.order(a, "SET", "foreign", 1)
        await trio.sleep(5)
        await shard.stop(a)
        a.start()
        shard.simulation.heal()
        shard.simulation.reset(a.host, b.host)
        if sentinel_restarts:
            sentinel.crash(power=False)
            sentinel.start()
        else:
            sentinel.freeze(False)
        await trio.sleep(60)
        await shard.verify(b)
        assert await attempt(a, ("GET", "foreign")) == [b"1"]
        await shard.follow(a, b)
        await shard.wait_for(a, "master_link_status", "up")

    play(scenario, sentinels=0)


@pytest.mark.long_except("appendonly yes")
@pytest.mark.parametrize("persistence", ["appendonly yes", "appendonly no"])
def test_a_former_master_is_demoted_even_by_a_sentinel_that_has_never_seen_it(
    persistence: str,
) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        sentinel = await monitor(shard, a)
        a.crash(power=True)
        await shard.verify(b)
        await trio.sleep(5)
        sentinel.crash(power=False)
        await shard.order(b, "DEBUG", "CHANGE-REPL-ID")
        a.start()
        await shard.order(a, "SET", "stale", 1)
        sentinel.start()
        await shard.wait_for(a, "master_link_status", "up")

    play(scenario, persistence, "enable-debug-command yes", sentinels=0)


def test_a_master_that_has_lost_its_folder_is_demoted_despite_a_first_write() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        await monitor(shard, a)
        lose_data(a)
        a.start()
        await shard.order(a, "SET", "early", 1)
        shard.simulation.reset(a.host, b.host)
        await shard.wait_for(a, "master_link_status", "up")
        await shard.verify(b)

    play(scenario, sentinels=0)
