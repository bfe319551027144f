"""Bugs that the simulation has found, each reproduced with a few servers."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from tests.simulation.network import both_ways
from tests.simulation.stories import story
from tests.support.engine.inprocess import LocalClient
from tests.support.engine.virtual_time import until

pytestmark = pytest.mark.quick

FROM_DISK = ("--repl-diskless-sync", "no", "--save", "")


async def ask_waiting(client: LocalClient, *words: str) -> object:
    """Send a request that may block, and return its reply."""
    client.send(*words)
    await until(client.has_input)
    return client.read()


async def test_wait_does_not_count_a_loading_replica(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """WAIT does not count a loading replica, even for writes from before the history began."""
    async with story() as world:
        master = world.start("n1", *FROM_DISK)
        await until(lambda: master.ready)
        client = LocalClient(master.engine)
        client("MSET", "a", "1", "b", "2")
        replica = world.start("n2", *FROM_DISK, "--key-load-delay", "2000000", master=master)
        await until(lambda: replica.ready and replica.link.state == "sync")
        await until(lambda: replica.server is not None and replica.server.loading)
        assert await ask_waiting(client, "WAIT", "1", "1000") == 0
        assert replica.link.state == "sync"
        assert await ask_waiting(client, "WAIT", "1", "0") == 1
        assert replica.link.connected


async def test_aof_loads_after_a_power_cut_during_its_rewrite(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Only the last file may be incomplete: the one before it is flushed first."""
    async with story() as world:
        for i in range(12):
            machine = world.start(f"n{i}", "--appendonly", "yes", "--save", "")
            await until(lambda machine=machine: machine.ready)  # type: ignore[misc]
            for key in range(10):
                machine.command("SET", f"key{key}", "x" * 100)
            await trio.sleep(0.1)
            machine.command("BGREWRITEAOF")
            machine.crash(power=True)
            machine.start()
            await until(lambda machine=machine: machine.ready or bool(machine.fault))  # type: ignore[misc]
            assert not machine.fault


@pytest.mark.parametrize("role", ["master", "replica"])
async def test_snapshot_saved_by_flushall_allows_no_partial_resync(
    autojump_clock: trio.testing.MockClock, role: str
) -> None:
    """The snapshot that FLUSHALL saves has no offset in the history.

    It is empty, but FLUSHALL itself is not yet a part of the history, in which the data still
    exist. A node that starts with this snapshot must neither offer nor request a partial resync.
    """
    async with story() as world:
        directives = ("--repl-diskless-sync", "no", "--save", "3600", "1", "--appendonly", "no")
        master = world.start("n1", *directives)
        await until(lambda: master.ready)
        replica = world.start("n2", *directives, master=master)
        await until(lambda: replica.up and replica.link.connected)
        LocalClient(master.engine)("SET", "a", "1")
        await until(lambda: replica.history.offset == master.history.offset)
        machine, other = (master, replica) if role == "master" else (replica, master)
        world.network.cut |= both_ways(["n1"], ["n2"])
        if role == "master":
            LocalClient(master.engine)("FLUSHALL")
        else:
            LocalClient(master.engine)("FLUSHALL")
            world.network.heal()
            await until(lambda: replica.history.offset == master.history.offset)
        machine.crash(power=False)
        world.network.heal()
        machine.start()
        await until(lambda: machine.ready)
        assert not machine.link.data.resumable
        if role == "master":
            # Without a position, the master cannot show that it has lost nothing.
            await until(lambda: replica.link.safeguard.is_refusing)
            replica.follow(master)
        await until(lambda: replica.link.connected)
        await until(lambda: replica.history.offset == master.history.offset)
        assert machine.command("DBSIZE") == other.command("DBSIZE") == 0


async def test_replica_reconnects_soon_after_its_master_returns(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """The kernel repeats a connection attempt at growing intervals. A new one must follow."""
    async with story() as world:
        master = world.start("n1", *FROM_DISK)
        await until(lambda: master.ready)
        world.network.backoff = 2.0
        world.network.silence("n1", True)
        replica = world.start("n2", *FROM_DISK, master=master)
        await until(lambda: replica.ready and replica.link.state == "connecting")
        await trio.sleep(20)
        world.network.silence("n1", False)
        began = trio.current_time()
        await until(lambda: replica.link.connected)
        assert trio.current_time() - began < 4
