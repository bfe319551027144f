"""A node that comes back receives only what it lacks, and loads one dataset."""

from __future__ import annotations

import io
import random
from collections.abc import Awaitable, Callable

import pytest
import trio

from sentrio.node.persistence.aof_checksums import seal_batch
from sentrio.node.persistence.aof_lengths import MARK_BYTES, VERBATIM
from sentrio.node.system.checksums import COMMENT_SEAL
from tests.simulation.everything import Node, Simulation, run_rejoins, simulate
from tests.support.engine.inprocess import LocalClient
from tests.support.engine.virtual_time import until
from tests.workload.deployment import NotYet
from tests.workload.sync_deployment import SyncMonitored

VALUE = b"v" * 20_000
SLOW_LOADING = "key-load-delay 100000"


class Shard(SyncMonitored):
    """A master with replicas, whose backlog is much smaller than what :meth:`write` logs."""

    output: io.StringIO

    def list_nodes(self) -> list[Node]:
        return [node for node in self.nodes if isinstance(node, Node)]

    async def await_master(self, replicas: int = 0) -> Node:
        master = await self.insist(lambda: self.find_serving_master(self.nodes, replicas))
        assert isinstance(master, Node)
        return master

    async def write(self, count: int = 10) -> None:
        """Append to a list in database 3, which shows any write that is lost or repeated."""
        master = await self.await_master()
        await self.ask(master, ("SELECT", 3), *[("RPUSH", "list", VALUE)] * count)

    async def write_tail(self, master: Node) -> None:
        """Have the master log a write that no replica receives."""
        self.platform.isolate(
            master.host, [each.host for each in (*self.nodes, *self.sentinels)], from_clients=False
        )
        for node in self.nodes:
            assert isinstance(self.platform, Simulation)
            self.platform.lose(master.host, node.host)
        with trio.move_on_after(0.1):
            await self.call(master, "SET", "tail", "uncommitted")
        master.sync_log()

    async def rewrite(self, node: Node) -> None:
        base = node.log_file.directory.manifest.base
        await self.order(node, "BGREWRITEAOF")
        await self.wait_for(lambda: node.log_file.directory.manifest.base != base)
        assert base is not None
        await self.wait_for(lambda: not any(base.name in name for name in node.disk.names))

    async def wait_for(self, condition: Callable[[], object]) -> None:
        async def check() -> None:
            if not condition():
                raise NotYet("the condition does not hold")

        await self.insist(check)

    def count(self, text: str) -> int:
        """Return how often a text was logged since the shard was formed."""
        return self.output.getvalue().count(text)

    async def verify(self, full_copies: int) -> None:
        await self.await_master(len(self.nodes) - 1)
        assert len({await self.order(node, "DEBUG", "DIGEST") for node in self.nodes}) == 1
        assert self.count("sync: Loading DB in memory") == full_copies


def play(scenario: Callable[[Shard], Awaitable[None]], *lines: str, replicas: int = 1) -> None:
    output = io.StringIO()

    async def work(simulation: Simulation) -> None:
        shard = Shard(simulation, random.Random(1), "everysec")
        shard.output, shard.replica_count, shard.min_sync_replicas = output, replicas, 0
        shard.node_lines += [
            *("min-replicas-to-write 0", "repl-backlog-size 16kb", "auto-aof-rewrite-percentage 0"),
            *("repl-diskless-load disabled", "aof-use-rdb-preamble yes", *lines),
        ]
        await shard.form()
        await shard.insist(shard.check_health)
        output.truncate(output.seek(0))
        await scenario(shard)

    try:
        simulate(1, output, work)
    finally:
        print(output.getvalue())


@pytest.mark.parametrize("power", [False, True])
def test_a_replica_receives_only_what_it_has_missed(power: bool) -> None:
    async def scenario(shard: Shard) -> None:
        master, replica = shard.list_nodes()
        await shard.write(50)
        await shard.rewrite(replica)  # its new file must continue in the stream's database
        replica.crash(power=power)
        before = replica.history.offset
        for _ in range(2):
            await shard.write()
            await shard.rewrite(master)
        replica.start()
        await shard.verify(full_copies=0)
        assert replica.link.stream.input.size < 1.1 * (master.history.offset - before)

    play(scenario)


@pytest.mark.long
def test_the_log_is_kept_across_failovers_restarts_and_rewrites() -> None:
    async def scenario(shard: Shard) -> None:
        absent, *_ = shard.list_nodes()
        await shard.write_tail(absent)
        absent.crash(power=False)
        shard.platform.heal()
        for count in (250, 10, 10):  # the first round needs the index
            master = await shard.await_master(1)
            await shard.write(count)
            await shard.rewrite(master)
            master.crash(power=False)
            master.start()
        await shard.await_master(1)
        absent.start()
        await shard.verify(full_copies=0)
        assert absent.truncations == 1

    play(scenario, replicas=2)


@pytest.mark.long_except("False")
@pytest.mark.parametrize("restarts", [False, True])
def test_a_former_master_drops_its_tail_and_loads_once(restarts: bool) -> None:
    async def scenario(shard: Shard) -> None:
        master, replica = shard.list_nodes()
        await shard.write(60)
        await shard.write_tail(master)
        if restarts:
            master.crash(power=False)
            master.start()
        else:
            await shard.wait_for(lambda: not replica.is_replica)
        shard.platform.heal()
        await shard.verify(full_copies=0)
        assert await shard.call(replica, "GET", "tail") is None
        assert (master.truncations, shard.count("DB loaded from append only file")) == (1, 1)

    play(scenario, SLOW_LOADING)


def test_writes_that_only_one_node_has_are_not_dropped() -> None:
    async def scenario(shard: Shard) -> None:
        master, replica = shard.list_nodes()
        replica.crash(power=False)
        await shard.write(60)
        master.crash(power=True)
        replica.start()
        master.start()
        await shard.verify(full_copies=0)
        assert (await shard.ask(master, ("SELECT", 3), ("LLEN", "list")))[1] == 60

    play(scenario, SLOW_LOADING)


def test_a_tail_inside_the_base_needs_a_full_copy() -> None:
    async def scenario(shard: Shard) -> None:
        master, _ = shard.list_nodes()
        await shard.write_tail(master)
        await shard.rewrite(master)
        master.crash(power=False)
        shard.platform.heal()
        master.start()
        await shard.verify(full_copies=1)
        assert shard.count("such as those in its base file")

    play(scenario)


async def exceed_limit(shard: Shard) -> None:
    master, replica = shard.list_nodes()
    await shard.write(60)
    await shard.rewrite(master)
    replica.sync_log()
    replica.crash(power=False)
    await shard.write()
    await shard.rewrite(master)
    await shard.write()
    await shard.wait_for(lambda: not master.log_file.directory.manifest.history)


def test_beyond_the_limit_a_node_loads_only_the_copy_and_keeps_it_as_its_base() -> None:
    async def scenario(shard: Shard) -> None:
        _, replica = shard.list_nodes()
        await exceed_limit(shard)
        replica.start()
        await shard.verify(full_copies=1)
        assert shard.count("its repl-log-size") == 1
        assert not shard.count("DB loaded from append only file")
        assert b"aof_rewrites:0\r" in replica.command("INFO", "persistence")
        replica.crash(power=True)
        replica.start()
        await shard.verify(full_copies=1)

    play(scenario, SLOW_LOADING, "repl-log-size 300kb")


def test_messages_at_startup_do_not_make_a_former_master_load_its_copy_twice() -> None:
    async def scenario(shard: Shard) -> None:
        former, successor = shard.list_nodes()
        await shard.write(60)
        former.sync_log()
        former.crash(power=False)
        await shard.write(30)
        await shard.rewrite(successor)
        await shard.wait_for(lambda: not successor.log_file.directory.manifest.history)
        former.start()
        await until(lambda: shard.count("DB loaded from base file") > 0)
        client = LocalClient(former.engine)
        copied = trio.Event()
        former.engine.keyspace.on_snapshot_loaded.append(lambda _: copied.set())
        await copied.wait()
        while not former.ready:
            client("PUBLISH", "news", "hello")
            await trio.lowlevel.checkpoint()
        await shard.verify(full_copies=1)
        assert not former.truncations

    play(scenario, SLOW_LOADING, "repl-log-size 300kb")


def test_the_old_files_are_loaded_if_the_copy_fails() -> None:
    async def scenario(shard: Shard) -> None:
        master, replica = shard.list_nodes()
        await exceed_limit(shard)
        assert isinstance(shard.platform, Simulation)
        shard.platform.set_latency(0.1)
        replica.start()
        await shard.wait_for(lambda: shard.count("Copying from"))
        master.crash(power=False)
        await shard.wait_for(lambda: replica.ready)
        assert (await shard.ask(replica, ("SELECT", 3), ("LLEN", "list")))[1] == 60

    play(scenario, SLOW_LOADING, "repl-log-size 300kb")


def test_superseded_files_give_way_when_the_disk_fills() -> None:
    async def scenario(shard: Shard) -> None:
        master, _ = shard.list_nodes()
        await shard.write()
        await shard.rewrite(master)
        (kept,) = master.log_file.directory.manifest.history
        master.disk.room = 100 << 20
        await shard.wait_for(lambda: not any(kept.name in name for name in master.disk.names))

    play(scenario)


def test_a_damaged_history_file_is_not_sent() -> None:
    async def scenario(shard: Shard) -> None:
        master, replica = shard.list_nodes()
        replica.crash(power=False)
        await shard.write(30)
        await shard.rewrite(master)
        await shard.write()
        (kept,) = master.log_file.directory.manifest.history
        content = master.disk.names[f"appendonlydir/{kept.name}"].content
        content[content.index(VALUE)] ^= 1
        replica.start()
        await shard.verify(full_copies=1)
        assert shard.count("does not match its checksum") == 1

    play(scenario)


def test_a_log_that_differs_from_the_stream_is_not_sent() -> None:
    async def scenario(shard: Shard) -> None:
        master, replica = shard.list_nodes()
        replica.crash(power=False)
        script = """
            redis.set_repl(redis.REPL_AOF); redis.call('SET', 'a', 1)
            redis.set_repl(redis.REPL_REPLICA); redis.call('SET', 'b', 1)
        """  # both have the same length
        await shard.order(master, "EVAL", script, 0)
        await shard.write()
        replica.start()
        await shard.verify(full_copies=1)

    play(scenario)


@pytest.mark.long_except("False")
@pytest.mark.parametrize("is_loading", [False, True])
def test_a_slow_replica_reads_from_disk_instead_of_overflowing(is_loading: bool) -> None:
    async def scenario(shard: Shard) -> None:
        master, replica = shard.list_nodes()
        if is_loading:
            await shard.ask(master, *[("SET", key, 1) for key in range(20)])
            replica = await shard.start_replica(shard.shards[0])  # type: ignore[assignment]
            await shard.wait_for(lambda: shard.count("sync: Loading DB in memory"))
        replica.freeze(True)
        for _ in range(20):
            await shard.write(5)
            assert sum(master.engine.command_log.measure_backlog()) < 500_000
        replica.freeze(False)
        await shard.verify(full_copies=int(is_loading))
        assert not shard.count("Connection with replica")

    play(scenario, SLOW_LOADING, "client-output-buffer-limit replica 500kb 0 0", "repl-timeout 60")


def test_a_restart_undoes_the_writes_of_a_replicas_clients() -> None:
    async def scenario(shard: Shard) -> None:
        _, replica = shard.list_nodes()
        for _ in range(2):
            await shard.write(1)
            await shard.call(replica, "INCR", "local")
        digest = ("DEBUG", "DIGEST")
        before, _, after = await shard.ask(replica, digest, ("DEBUG", "LOADAOF"), digest)
        assert before == after  # the log switches between the clients' and the master's database
        replica.crash(power=False)
        replica.start()
        await shard.verify(full_copies=1)

    play(scenario, "replica-read-only no")


@pytest.mark.parametrize("is_sentrio", [False, True])
def test_commands_from_redis_or_an_older_version_rule_out_a_partial_resync(
    is_sentrio: bool,
) -> None:
    async def scenario(shard: Shard) -> None:
        _, replica = shard.list_nodes()
        replica.crash(power=False)
        name = replica.log_file.directory.manifest.incremental[-1].name
        command = b"*2\r\n$4\r\nINCR\r\n$1\r\nx\r\n"
        if is_sentrio:
            command = seal_batch(command)
            synced = replica.disk.names["appendonlydir/appendonly.aof.synced"].content
            copy = COMMENT_SEAL.check(bytes(synced[MARK_BYTES:]))
            synced[MARK_BYTES:] = COMMENT_SEAL.add(copy.replace(VERBATIM, b""))
        replica.disk.names[f"appendonlydir/{name}"].content += command
        await shard.write()
        replica.start()
        await shard.verify(full_copies=1)

    play(scenario)


def test_messages_do_not_wait_for_the_disk() -> None:
    async def scenario(shard: Shard) -> None:
        syncs: list[None] = []
        for node in shard.list_nodes():
            node.log_file.writer.on_progress.append(lambda: syncs.append(None))
        assert isinstance(shard.platform, Simulation)
        shard.platform.set_latency(0.0002)
        for _ in range(50):
            await shard.call(shard.nodes[0], "PUBLISH", "news", "hello")
        assert len(syncs) < 25

    play(scenario, "appendfsync always")


@pytest.mark.long
def test_a_rolling_restart_under_the_workload_needs_no_full_resync() -> None:
    _, counts = run_rejoins(1, None, [["rolling restart"]])
    assert counts["rejoins compared"] >= 2
