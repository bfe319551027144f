"""A cluster whose nodes have different releases of a module, in virtual time."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

import pytest
import trio

from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.info import parse_info
from tests.simulation.two_shards import STILL_KEYS, TwoShards, get_machine, run_scenario
from tests.workload.deployment import NotYet
from tests.workload.platform import CONFIG_FILE, Process

SOURCE: Final = """
from sentrio.modules import Context, Key, Module

module = Module("till", version={version})
TILL = module.data_type(
    "till-cash",
    save=lambda total: b" " * {written} + b"%d" % total,
    load=int,
    version={written},
    other_versions={{0: int}},
)

@module.command("till.add", write=True, deterministic=True)
def add(ctx: Context, key: Key) -> int:
    total = (ctx.get(key, TILL) or 0) + {step}
    ctx.set(key, TILL, total)
    return total

@module.command("till.get")
def get(ctx: Context, key: Key) -> int | None:
    return ctx.get(key, TILL)

@module.shard_function()
def changed(ctx: Context, request: bytes) -> bytes:
    return b"{version}"

@module.shard_function(unchanged_since=1)
def kept(ctx: Context, request: bytes) -> bytes:
    return b"{version}"

@module.command("till.poll")
async def poll(ctx: Context, name: str) -> list[bytes]:
    return await ctx.gather(kept if name == "kept" else changed, b"")
"""
KEY: Final = "{b}till"  # in the first shard


class Rollout:
    """Restarts the nodes of a cluster with other releases. All begin with ``first``."""

    cluster: TwoShards

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.first = self.write(version=1)

    def write(self, version: int, step: int = 1, written: int = 0) -> Path:
        """Write a release, and return its path."""
        path = self._folder / f"till_{version}_{step}_{written}.py"
        path.write_text(SOURCE.format(version=version, step=step, written=written))
        return path

    def play(self, scenario: Callable[[TwoShards], Awaitable[None]]) -> None:
        async def prepare(cluster: TwoShards) -> None:
            self.cluster = cluster
            assert await cluster.call(cluster.first[0], "TILL.ADD", KEY) == 1
            await scenario(cluster)

        run_scenario(prepare, f"loadmodule {self.first}", "appendfsync always")

    async def upgrade(self, replica: Process, release: Path) -> None:
        """Restart a replica with another release, as the guide describes."""
        cluster = self.cluster
        await cluster.call(replica, "BGREWRITEAOF")

        async def check_rewritten() -> None:
            if b"aof_rewrite_in_progress:1" in await cluster.call(replica, "INFO", "persistence"):
                raise NotYet("the rewrite has not ended")

        await cluster.insist(check_rewritten)
        replica.crash(power=False)
        files, folder = replica.open_disk()
        config = files.read_all(f"{folder}/{CONFIG_FILE}")
        descriptor = files.create(f"{folder}/{CONFIG_FILE}")
        files.write_all(descriptor, config.replace(bytes(self.first), bytes(release)))
        files.close(descriptor)
        replica.start()
        await cluster.settle()

    async def promote(self, replica: Process) -> None:
        await self.cluster.order(replica, "CLUSTER", "FAILOVER")
        await self.cluster.wait_until(lambda: get_machine(replica).myself.is_master)

    async def expect_on_replica(self, replica: Process, total: int) -> None:
        await self.cluster.settle()
        assert (await self.cluster.ask(replica, ("READONLY",), ("TILL.GET", KEY)))[1] == total
        report = parse_info(await self.cluster.call(replica, "INFO", "replication"))
        assert report.get("slave_failed_commands", "0") == "0"

    async def send_when_served(self, node: Process, *words: Word) -> Reply:
        """Return the first reply that is not about the failover in progress."""
        while True:
            reply = await self.cluster.route(node, *words)
            if getattr(reply, "code", "") not in ("CLUSTERDOWN", "IOERR"):
                return reply
            await trio.lowlevel.checkpoint()


@pytest.fixture
def rollout(tmp_path: Path) -> Rollout:
    return Rollout(tmp_path)


@pytest.mark.parametrize("version", [2, 1], ids=["new version", "forgotten version"])
def test_a_replica_gets_the_results_of_a_command_that_has_changed(
    rollout: Rollout, version: int
) -> None:
    async def scenario(cluster: TwoShards) -> None:
        old, new = cluster.first
        release = rollout.write(version, step=10)
        await rollout.upgrade(new, release)
        assert await cluster.call(old, "TILL.ADD", KEY) == 2
        await rollout.expect_on_replica(new, 2)
        await rollout.promote(new)
        assert await rollout.send_when_served(new, "TILL.ADD", KEY) == 12
        await rollout.expect_on_replica(old, 12)
        # With equal releases, the replica executes the requests again.
        await rollout.upgrade(old, release)
        assert await cluster.call(new, "TILL.ADD", KEY) == 22
        await rollout.expect_on_replica(old, 22)
        assert b"cmdstat_till.add" in await cluster.call(old, "INFO", "commandstats")

    rollout.play(scenario)


def test_a_new_format_is_written_only_once_the_replica_can_read_it(rollout: Rollout) -> None:
    async def scenario(cluster: TwoShards) -> None:
        old, new = cluster.first
        release = rollout.write(2, written=1)
        await rollout.upgrade(new, release)
        await rollout.promote(new)
        refusal = await rollout.send_when_served(new, "TILL.ADD", KEY)
        assert refusal.text.startswith(f"TRYAGAIN The replica {old.host}:")
        assert "till-cash#1" in refusal.text
        payload = await cluster.call(new, "DUMP", KEY)
        assert (await cluster.route(new, "RESTORE", "{b}copy", 0, payload)).code == "TRYAGAIN"
        script = "redis.call('INCR', KEYS[2]) return redis.call('TILL.ADD', KEYS[1])"
        assert (await cluster.route(new, "EVAL", script, 2, KEY, "{b}n")).code == "TRYAGAIN"
        with pytest.raises(NotYet, match="TRYAGAIN"):
            await cluster.ask(
                new, ("MULTI",), ("INCR", "{b}n"), ("EVAL", script, 2, KEY, "{b}n"), ("EXEC",)
            )
        assert await cluster.call(new, "GET", "{b}n") is None
        await rollout.expect_on_replica(old, 1)
        await rollout.upgrade(old, release)
        assert await cluster.call(new, "TILL.ADD", KEY) == 2
        await rollout.expect_on_replica(old, 2)

    rollout.play(scenario)


def test_the_scrub_does_not_compare_values_in_different_formats(rollout: Rollout) -> None:
    async def scenario(cluster: TwoShards) -> None:
        old, new = cluster.first
        await rollout.upgrade(new, rollout.write(2, written=1))
        await cluster.call(old, "SCRUB")

        async def check_compared() -> None:
            report = parse_info(await cluster.call(new, "INFO", "stats"))
            assert "scrub_last_finding" not in report
            if int(report["scrub_compared_parts"]) <= len(STILL_KEYS):
                raise NotYet("the replica has not compared all keys")

        await cluster.insist(check_compared)

    rollout.play(scenario)


def test_a_replica_that_is_down_holds_up_no_writes(rollout: Rollout) -> None:
    async def scenario(cluster: TwoShards) -> None:
        old, new = cluster.first
        await rollout.upgrade(new, rollout.write(2, written=1))
        await rollout.promote(new)
        await cluster.settle()
        old.crash(power=False)
        assert await cluster.order(new, "TILL.ADD", KEY) == 2

    rollout.play(scenario)


def test_only_unchanged_shard_functions_are_called_between_releases(rollout: Rollout) -> None:
    async def scenario(cluster: TwoShards) -> None:
        new = cluster.second[1]
        await rollout.upgrade(new, rollout.write(2))
        await rollout.promote(new)
        await cluster.settle()
        for node in (cluster.first[0], new):
            assert await cluster.call(node, "TILL.POLL", "kept") == [b"1", b"2"]
            refusal = await cluster.route(node, "TILL.POLL", "changed")
            assert refusal.text.startswith("REFUSED A shard lacks the module till or this version")

    rollout.play(scenario)
