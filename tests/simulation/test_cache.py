"""A cluster whose nodes start with `appendonly no` and `save ""`, in virtual time."""

from __future__ import annotations

from typing import Final

import pytest

from sentrio.cluster.operator.model.guarantees import (
    LOSS,
    NO_LOG,
    NO_SPARE,
    find_sync_problems,
    read_sync_report,
)
from sentrio.node.client.info import parse_info
from tests.plugins.suites import long
from tests.simulation.two_shards import TwoShards, get_record, run_scenario
from tests.workload.deployment import NotYet

CACHE: Final = ("appendonly no", 'save ""')


async def lose_replica(cluster: TwoShards) -> None:
    master, replica = cluster.first
    replica.crash(power=True)
    await cluster.wait_until(lambda: len(get_record(master).members) == 1)


@pytest.mark.parametrize("is_alone", [True, long(False)])
def test_a_cache_comes_back_empty_with_its_slots(is_alone: bool) -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.first
        if is_alone:
            await lose_replica(cluster)
        await cluster.call(master, "SET", "{b}x", 1)
        info = parse_info(await cluster.call(master, "INFO", "replication"))
        assert info["sync_guarantee"] == ("memory" if is_alone else "replicas")
        for node in [master] if is_alone else [master, replica]:
            node.crash(power=True)
        cluster.repair()
        await cluster.settle()
        master = cluster.list_roles(cluster.first)[0]
        assert await cluster.order(master, "INCR", "{b}x") == 1
        report = read_sync_report(parse_info(await cluster.call(master, "INFO", "replication")))
        assert report.last_loss
        assert LOSS not in [problem.kind for problem in find_sync_problems({"a": report}, {})]

    run_scenario(scenario, *CACHE)


@pytest.mark.parametrize(("is_diskless", "is_saved"), [("yes", False), ("no", False), ("no", True)])
def test_a_restarted_cache_loads_only_a_requested_snapshot(
    is_diskless: str, is_saved: bool
) -> None:
    async def scenario(cluster: TwoShards) -> None:
        await cluster.call(cluster.first[0], "SET", "{b}session", "valid")
        for node in cluster.first:  # Each of them sends one full resync, and receives one.
            node.crash(power=False)
            cluster.repair()
            await cluster.settle()
        for node in cluster.first if is_saved else ():
            await cluster.call(node, "SAVE")
        assert await cluster.order(cluster.list_roles(cluster.first)[0], "DEL", "{b}session") == 1
        for node in cluster.first:
            node.crash(power=False)
        cluster.repair()
        await cluster.settle()
        master = cluster.list_roles(cluster.first)[0]
        assert await cluster.order(master, "EXISTS", "{b}session") == is_saved

    run_scenario(scenario, *CACHE, f"repl-diskless-sync {is_diskless}")


async def list_problems(cluster: TwoShards) -> list[str]:
    master, replica = [
        read_sync_report(parse_info(await cluster.call(node, "INFO", "replication")))
        for node in cluster.list_roles(cluster.first)
    ]
    return [problem.kind for problem in find_sync_problems({"a": master}, {"b": replica})]


@pytest.mark.parametrize("lines", [CACHE, long(("appendonly no", "save 60 1", "appendfsync no"))])
def test_a_cache_accepts_writes_after_each_failover(lines: tuple[str, ...]) -> None:
    async def scenario(cluster: TwoShards) -> None:
        assert await list_problems(cluster) == []
        for count in (1, 2):
            master, replica = cluster.list_roles(cluster.first)
            await cluster.call(master, "CONFIG", "REWRITE")
            master.crash(power=False)
            assert await cluster.order(replica, "INCR", "{b}x") == count
            cluster.repair()
            await cluster.settle()

    run_scenario(scenario, *lines)


@pytest.mark.parametrize(
    ("lines", "kind"),
    [
        ((), NO_LOG),
        long(("appendonly no", "save 60 1"), NO_LOG),
        ((*CACHE, "min-sync-replicas 1"), NO_SPARE),
    ],
)
def test_settings_that_will_stop_writes_are_reported(lines: tuple[str, ...], kind: str) -> None:
    async def scenario(cluster: TwoShards) -> None:
        master = cluster.first[0]
        settings = ("appendonly", "no", "save", "", "appendfsync", "no")
        await cluster.call(master, "CONFIG", "SET", *settings)  # which makes no cache
        assert await list_problems(cluster) == [kind]
        await lose_replica(cluster)
        with pytest.raises(NotYet, match="NOSYNCREPLICAS"):
            await cluster.call(master, "SET", "{b}x", 1)

    run_scenario(scenario, *lines)


def test_config_rewrite_and_a_restart_make_no_cache() -> None:
    async def scenario(cluster: TwoShards) -> None:
        replica = cluster.first[1]
        await cluster.call(replica, "CONFIG", "SET", "appendonly", "no", "save", "")
        await cluster.call(replica, "CONFIG", "REWRITE")  # as sentinels and tools do unasked
        replica.crash(power=False)
        cluster.repair()
        await cluster.settle()
        assert await list_problems(cluster) == []
        assert await cluster.call(replica, "CONFIG", "GET", "appendonly") == [b"appendonly", b"yes"]

    run_scenario(scenario)
