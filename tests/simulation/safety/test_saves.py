"""Files are written in the background, and whatever depends on one waits for it."""

from __future__ import annotations

import pytest
import trio

from tests.plugins.suites import long
from tests.simulation.safety.faults import HeldTraffic, Jam, attempt, cut_power, separate
from tests.simulation.safety.one_shard import play


def test_a_new_master_confirms_nothing_before_it_has_saved_its_epoch():
    async def scenario(shard, a, b):
        jam = Jam(b.replication.sync.file.saver.queue)
        cut_power(a)
        await shard.promote(b)
        assert not await attempt(b, ("SET", "early", 1), seconds=1)
        assert await attempt(b, ("PING",))
        jam.end()
        await shard.verify(b)

    play(scenario)


def test_a_replica_does_not_join_before_it_has_saved_its_history():
    async def scenario(shard, a, b):
        shard.cut_off(b)
        await shard.wait_for(a, "sync_replicas", 0)
        await shard.stop(a)
        a.start()
        await shard.verify(a)
        jam = Jam(b.replication.sync.file.saver.queue)
        shard.simulation.heal()
        await shard.wait_for(a, "connected_slaves", 1)
        await trio.sleep(3)
        await shard.wait_for(a, "sync_replicas", 0)
        jam.end()
        await shard.wait_for(a, "sync_replicas", 1)

    play(scenario)


def test_writes_during_the_sync_before_a_removal_wait_for_the_disk():
    async def scenario(shard, a, b):
        a.disk.sync_seconds = (0.4, 0.4)
        assert await shard.write(a)
        # The replica must leave, as one with copied files does, but it still acknowledges.
        machine = a.replication.sync.machine
        (progress,) = machine.in_sync.replicas.values()
        progress.must_leave = True
        decision = HeldTraffic([a], shard.sentinels, b'"proposal":{')
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_writing, shard, a)
            await decision.wait()
            nursery.cancel_scope.cancel()
        separate([b], [a, *shard.sentinels])
        shard.simulation.reset(a.host, b.host)
        progress.is_connected = False
        decision.release()
        await trio.sleep(0.01)
        cut_power(a, b)
        a.start()
        await shard.verify(a)

    async def keep_writing(shard, node):
        while True:
            await shard.write(node, 1)
            await trio.sleep(0.02)

    play(scenario)


def test_a_member_claims_complete_files_only_once_its_earlier_writes_are_synced():
    async def scenario(shard, a, b):
        a.stall_disk(0.5, blocks_writes=False)
        a.command("SET", "unsynced", "1")
        a.command("CONFIG", "SET", "no-appendfsync-on-rewrite", "no")
        runs = a.replication.sync.machine.state.runs
        assert not runs[0].syncs_always
        await trio.sleep(0.6)
        assert a.replication.sync.machine.state.runs[0].syncs_always

    play(scenario, "appendfsync always", "no-appendfsync-on-rewrite yes")


def test_a_master_serves_a_replica_only_once_a_restart_would_expect_it():
    async def scenario(shard, a):
        jam = Jam(a.replication.link.data.group.saver.queue)
        b = shard.add_node("b", f"replicaof {a.host} {shard.simulation.port}")
        await trio.sleep(3)
        assert await attempt(b, ("DBSIZE",)) == [0]
        jam.end()
        await shard.wait_for(b, "master_link_status", "up")

    play(scenario, names="a", sentinels=0)


def test_the_first_unlogged_write_waits_for_the_marker():
    async def scenario(shard, a):
        await shard.order(a, "CONFIG", "SET", "appendonly", "no")
        jam = Jam(a.log_file.markers.saver.queue)
        assert not await attempt(a, ("SET", "unlogged", 1))
        assert await attempt(a, ("PING",))
        jam.end()
        assert await attempt(a, ("GET", "unlogged")) == [b"1"]
        assert any(name.endswith(".outdated") for name in a.disk.names)

    play(scenario, names="a", sentinels=0)


@pytest.mark.parametrize("steps", [range(1, 60, 2), long(range(2, 120, 2))], ids=["odd", "even"])
def test_a_power_cut_at_each_step_of_a_rewrite_loses_nothing(steps):
    async def scenario(shard, a):
        a.disk.sync_seconds = (0.001, 0.01)
        for step in steps:
            await shard.order(a, "BGREWRITEAOF")
            a.crash_at(step, lambda: None)
            while a.is_running:
                await shard.write(a, 0.05)
            a.start()
            await shard.verify(a)

    play(scenario, "appendfsync always", names="a", sentinels=0)
