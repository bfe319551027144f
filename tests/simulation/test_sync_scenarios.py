"""Bugs that the workload has found under synchronous replication, each reproduced on its own."""

from __future__ import annotations

from contextlib import closing, suppress

import pytest
import trio

from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.login import Credentials
from tests.simulation.sync_stories import play
from tests.workload.deployment import SERVICE, TAGS, NotYet
from tests.workload.platform import Process
from tests.workload.sync_deployment import SyncCluster, SyncDeployment, SyncMonitored


def test_the_router_does_not_call_an_unconfirmed_transaction_discarded() -> None:
    async def scenario(cluster: SyncCluster) -> None:
        assert cluster.router is not None
        _, replica = cluster.homes[TAGS[0]]
        await cluster.order(cluster.router, "GET", TAGS[0])
        replica.freeze(True)
        with pytest.raises(NotYet, match="with UNCONFIRMED "):
            await cluster.ask(cluster.router, ("MULTI",), ("INCR", TAGS[0]), ("EXEC",))
        replica.freeze(False)

    play(SyncCluster, "snapshots", scenario)


async def await_state(deployment: SyncDeployment, node: Process, state: str) -> None:
    async def check() -> None:
        if (found := (await deployment.read_report(node)).get("sync_state")) != state:
            raise NotYet(f"{node.name} is {found}, not {state}")

    await deployment.insist(check)


@pytest.mark.long
def test_messages_do_not_lengthen_the_log_of_a_crashed_master() -> None:
    """Otherwise the hellos of sentinels make it the longest, even if it lacks writes."""

    async def scenario(shard: SyncMonitored) -> None:
        master, replica = shard.nodes
        await shard.order(master, "INCR", "k")
        master.crash(power=False)
        replica.crash(power=False)
        master.start()
        await await_state(shard, master, "deposed")
        offset = (await shard.read_report(master))["master_repl_offset"]
        await shard.call(master, "PUBLISH", "news", "hello")
        assert (await shard.read_report(master))["master_repl_offset"] == offset

    play(SyncMonitored, "everysec", scenario)


@pytest.mark.long
def test_a_stall_ends_although_clients_keep_publishing() -> None:
    async def publish(shard: SyncMonitored, master: Process) -> None:
        address = Address(master.host, shard.platform.port)
        with closing(AsyncConnection(shard.platform.connector, address, Credentials(), 60)) as link:
            while True:
                await link.call("PUBLISH", "news", "hello")

    async def scenario(shard: SyncMonitored) -> None:
        master, replica = shard.nodes
        for process in (replica, *shard.sentinels):
            process.freeze(True)
        with suppress(NotYet):
            await shard.call(master, "INCR", "k")
        await await_state(shard, master, "stalled")
        async with trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(publish, shard, master)
            replica.freeze(False)
            await trio.sleep(0.25)
            report = await shard.read_report(master)
            nursery.cancel_scope.cancel()
        assert report["sync_state"] == "serving"

    play(SyncMonitored, "none", scenario)


@pytest.mark.long
def test_a_master_does_not_begin_a_failover_that_no_sentinel_can_record() -> None:
    async def scenario(shard: SyncMonitored) -> None:
        master, _ = shard.nodes
        for sentinel in shard.sentinels[1:]:
            sentinel.crash(power=False)
        await trio.sleep(6)
        with pytest.raises(NotYet, match="1 of the 3 sentinels"):
            await shard.call(master, "FAILOVER")
        assert await shard.call(master, "INCR", "k") == 1

    play(SyncMonitored, "none", scenario)


async def write_unconfirmed(deployment: SyncDeployment, master: Process) -> None:
    """Have a master execute a write, and leave before the reply."""
    with trio.move_on_after(0.1) as scope:
        await deployment.call(master, "INCR", TAGS[0])
    assert scope.cancelled_caught


@pytest.mark.parametrize(
    ("kind", "delay"), [(SyncMonitored, 0.0), (SyncMonitored, 0.5), (SyncCluster, 0.0)]
)
def test_master_with_blocked_inbound_ports_is_replaced(
    kind: type[SyncDeployment], delay: float
) -> None:
    """Its replica seems to lag. If it removed that, no node could be promoted."""

    async def scenario(deployment: SyncDeployment) -> None:
        shard = deployment.homes[TAGS[0]]
        master, replica = shard
        await trio.sleep(delay)  # to another point between two PINGs of the sentinels
        replica.freeze(True)
        await write_unconfirmed(deployment, master)
        deployment.platform.block_ports(master.host)
        replica.freeze(False)
        await await_state(deployment, replica, "serving")
        deployment.platform.heal()
        await deployment.insist(deployment.check_health)
        assert deployment.get_master(shard) is replica

    play(kind, "everysec", scenario)


def test_a_master_removes_its_replica_if_the_sentinels_do_not_replace_it() -> None:
    async def scenario(shard: SyncMonitored) -> None:
        master, replica = shard.nodes
        for sentinel in shard.sentinels:
            await shard.order(sentinel, "SENTINEL", "SET", SERVICE, "quorum", 4)
        replica.freeze(True)
        await write_unconfirmed(shard, master)
        shard.platform.block_ports(master.host)
        replica.freeze(False)

        async def check() -> None:
            if not await shard.is_only_member(master):
                raise NotYet(f"{replica.name} is still a member")

        await shard.insist(check)

    play(SyncMonitored, "everysec", scenario)
