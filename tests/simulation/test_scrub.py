"""The scrub finds damaged files and replicas that differ, repairs them, and finds nothing else."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import pytest
import trio
import trio.testing

from sentrio.node.client.info import parse_info
from sentrio.node.structures.part import MAX_PART_BYTES
from sentrio.sentinel.checksums import find_damage
from tests.simulation.contents import describe_data
from tests.simulation.machine import Machine
from tests.simulation.process import Process, TracedLog
from tests.simulation.stories import Story, story
from tests.simulation.sync_stories import play
from tests.support.engine.virtual_time import until
from tests.workload.deployment import TAGS
from tests.workload.platform import CONFIG_FILE
from tests.workload.sync_deployment import SyncCluster

LOGGING: Final = ("--appendonly", "yes", "--save", "", "--repl-diskless-sync-delay", "0")
NUMBERS: Final = [str(number) for number in range(600)]
PAIRS: Final = [word for number in NUMBERS for word in (number, number)]
FAR: Final = "4000000000000"  # in Unix milliseconds
LIBRARY: Final = "#!lua name=bank\nredis.register_function('fee', function() return 1 end)"
DATA: Final = [
    ("SETRANGE", "string", str(3 * MAX_PART_BYTES), "end"),
    ("SET", "volatile", "1", "PXAT", FAR),
    ("RPUSH", "list", *NUMBERS),
    ("SADD", "set", *NUMBERS),
    ("HSET", "hash", *PAIRS),
    ("HPEXPIREAT", "hash", FAR, "FIELDS", "1", "7"),
    ("ZADD", "zset", *PAIRS),
    *(("XADD", "stream", f"{number}-1", "field", number) for number in NUMBERS),
    ("XGROUP", "CREATE", "stream", "workers", "0"),
    ("XREADGROUP", "GROUP", "workers", "ann", "STREAMS", "stream", ">"),
    ("FUNCTION", "LOAD", LIBRARY),
    ("PFADD", "visitors", *NUMBERS),
    ("JSON.SET", "document", "$", '{"balance": 1000}'),
]
# By what the finding names. Each changes a late part of its key, and none the key's length.
DIFFERENCES: Final[dict[str, list[tuple[str, ...]]]] = {
    "string": [("SETRANGE", "string", str(2 * MAX_PART_BYTES), "x")],
    "volatile": [("PEXPIREAT", "volatile", "4000000000001")],
    "list": [("LSET", "list", "590", "x")],
    "set": [("SREM", "set", "590"), ("SADD", "set", "600")],
    "hash": [("HSET", "hash", "590", "x")],
    "zset": [("ZINCRBY", "zset", "0.5", "590")],
    "stream": [("XDEL", "stream", "590-1")],
    "stream: acknowledged": [("XACK", "stream", "workers", "590-1")],
    "stream: claimed": [("XCLAIM", "stream", "workers", "bob", "0", "590-1")],
    "stream: rewound": [("XGROUP", "SETID", "stream", "workers", "590-1")],
    "libraries": [("FUNCTION", "LOAD", "REPLACE", LIBRARY.replace("1", "9"))],
    "visitors": [("PFADD", "visitors", "a", "b", "c")],
    "document": [("JSON.SET", "document", "$.balance", "9000")],
    "is missing": [("DEL", "volatile")],
    "never expire": [("SET", "extra", "1")],
}


def read_stats(machine: Machine) -> dict[str, str]:
    return parse_info(machine.command("INFO", "stats"))


async def scrub(machine: Machine) -> dict[str, str]:
    """Run a pass, and return the statistics after it."""
    machine.command("SCRUB")
    await until(lambda: read_stats(machine)["scrub_in_progress"] == "0")
    return read_stats(machine)


async def start_pair(world: Story, *replica_options: str) -> tuple[Machine, Machine]:
    master = world.start("n1", *LOGGING)
    replica = world.start("n2", *LOGGING, *replica_options, master=master)
    await until(lambda: master.ready and replica.ready and replica.link.connected)
    for request in DATA:
        master.command(*request)
    await until(lambda: is_settled(master, replica))
    return master, replica


def is_settled(master: Machine, replica: Machine) -> bool:
    is_logging = replica.link.connected and replica.log_file.durable_offset >= 0
    return is_logging and replica.history.offset == master.history.offset


@pytest.mark.parametrize("expected", DIFFERENCES)
async def test_a_replica_that_differs_sets_its_log_aside_and_resyncs(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch, expected: str
) -> None:
    warnings: list[str] = []
    monkeypatch.setattr(TracedLog, "warning", lambda _, text: warnings.append(text))
    async with story() as world:
        master, replica = await start_pair(world)
        replica.command("CONFIG", "SET", "replica-read-only", "no")
        for request in DIFFERENCES[expected]:
            replica.command(*request)
        replica.command("CONFIG", "SET", "replica-read-only", "yes")
        await scrub(master)
        await until(lambda: replica.full_syncs > 1 and is_settled(master, replica))
        stats = read_stats(replica)
        assert stats["scrub_divergences"] == "1"
        assert any(
            "data differ" in line and expected.partition(":")[0] in line for line in warnings
        )
        assert "data differ" in stats["scrub_last_finding"]
        assert '"' not in stats["scrub_last_finding"]  # INFO names no key
        assert describe_data(replica.keyspace) == describe_data(master.keyspace)
        assert any(".incr.aof.diverged-" in name for name in replica.disk.names)


async def test_encodings_expiry_and_concurrent_writes_are_not_divergences(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with story() as world:
        limits = ("--zset-max-listpack-entries", "1000", "--set-max-intset-entries", "1000")
        master, replica = await start_pair(world, *limits, "--hll-sparse-max-bytes", "0")
        replica.command("PFCOUNT", "visitors")
        master.command("ZADD", "zset", "-0", "zero")
        master.command("SCRUB")
        while read_stats(master)["scrub_in_progress"] == "1":
            master.command("RPUSH", "list", *NUMBERS)  # faster than the scrub reads
            master.command("HINCRBY", "hash", "1", "1")
            master.command("XAUTOCLAIM", "stream", "workers", "bob", "0", "0", "COUNT", "5")
            master.command("XTRIM", "stream", "MAXLEN", "~", "500")
            master.command("SET", "brief", "1", "PX", "2")
            await trio.sleep(0.003)
        sent = read_stats(master)["scrub_compared_parts"]
        await until(lambda: read_stats(replica)["scrub_compared_parts"] == sent)
        assert int(sent) > 25  # large keys take several parts
        assert (read_stats(replica)["scrub_divergences"], replica.full_syncs) == ("0", 1)


async def test_idempotent_ids_that_expire_earlier_on_a_replica_are_no_divergence(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with story() as world:
        master, replica = await start_pair(world)
        master.command("XADD", "stream", "IDMP", "till", "receipt-1", "*", "field", "value")
        await until(lambda: is_settled(master, replica))
        memory = replica.command("MEMORY", "USAGE", "stream")
        replica.clock.step(3600)
        await until(lambda: replica.command("MEMORY", "USAGE", "stream") != memory)
        sent = (await scrub(master))["scrub_compared_parts"]
        await until(
            lambda: read_stats(replica)["scrub_compared_parts"] == sent or replica.full_syncs > 1
        )
        assert read_stats(replica)["scrub_divergences"] == "0"


def flip(content: bytearray) -> None:
    content[len(content) // 2] ^= 1


def zero(content: bytearray) -> None:
    content[-64:] = bytes(len(content[-64:]))


def truncate(content: bytearray) -> None:
    del content[max(0, content.rfind(b"#CRC")) or len(content) // 2 :]


def damage(process: Process, ending: str, spoil: Callable[[bytearray], None] = flip) -> str:
    """Damage the file whose name ends so, and return that name."""
    (name,) = (name for name in process.disk.names if name.endswith(ending))
    file = process.disk.names[name]
    spoil(file.content)
    file.flush()
    return name


@pytest.mark.parametrize("spoil", [flip, zero, truncate])
@pytest.mark.parametrize("ending", ["incr.aof", "base.rdb", ".manifest", ".synced", "dump.rdb"])
async def test_a_damaged_file_is_set_aside_and_written_again(
    autojump_clock: trio.testing.MockClock, ending: str, spoil: Callable[[bytearray], None]
) -> None:
    async with story() as world:
        is_snapshot = ending == "dump.rdb"
        machine = world.start(
            "n1", *(("--save", "3600 1", "--appendonly", "no") if is_snapshot else LOGGING)
        )
        await until(lambda: machine.ready)
        for value in "12":
            machine.command("SET", "balance", value)
            await trio.sleep(2)
        machine.command("SAVE")
        assert (await scrub(machine))["scrub_damaged_files"] == "0"
        name = damage(machine, ending, spoil)
        await trio.sleep(100)  # at the default pace
        stats = await scrub(machine)
        assert stats["scrub_damaged_files"] == "1"
        assert name in stats["scrub_last_finding"]
        assert any(other.startswith(f"{name}.damaged") for other in machine.disk.names)
        machine.crash(power=True)
        machine.start()
        await until(lambda: machine.ready or bool(machine.fault))
        assert machine.command("GET", "balance") == b"2"


async def test_zero_cpu_budget_disables_automatic_passes(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with story() as world:
        machine = world.start("n1", *LOGGING, "--scrub-cpu-permille", "0")
        await trio.sleep(200)
        assert (await scrub(machine))["scrub_passes"] == "1"


@pytest.mark.long
def test_the_state_files_of_a_cluster_are_repaired() -> None:
    async def scenario(cluster: SyncCluster) -> None:
        node, sentinel = cluster.homes[TAGS[0]][0], cluster.sentinels[0]
        assert isinstance(node, Machine)
        assert isinstance(sentinel, Process)
        await trio.sleep(5)  # until the files no longer change
        damage(sentinel, CONFIG_FILE, zero)
        for ending in ("nodes.conf", "sync-state.json"):
            damage(node, ending)
        await trio.sleep(10)  # several passes
        for process, count in ((node, "2"), (sentinel, "1")):
            stats = parse_info(await cluster.call(process, "INFO", "stats"))
            assert stats["scrub_damaged_files"] == count
        assert find_damage(bytes(sentinel.disk.names[CONFIG_FILE].content)) is None

    play(SyncCluster, "everysec", scenario, scrubs=True)


@pytest.mark.long_except("nodes.conf.copy")
@pytest.mark.parametrize("ending", ["nodes.conf.copy", "nodes.conf.settings", "credentials.json"])
def test_the_companions_of_the_cluster_file_are_repaired(ending: str) -> None:
    async def scenario(cluster: SyncCluster) -> None:
        node = cluster.homes[TAGS[0]][0]
        assert isinstance(node, Machine)
        await share_a_setting(cluster)
        await cluster.call(node, "CREDENTIALS", "SECRET", "ADD", "new")
        name = damage(node, ending)
        await trio.sleep(10)  # several passes
        stats = parse_info(await cluster.call(node, "INFO", "stats"))
        assert stats["scrub_damaged_files"] == "1"
        assert name in stats["scrub_last_finding"]

    play(SyncCluster, "everysec", scenario, scrubs=True)


@pytest.mark.long_except(".settings", "incr.aof")
@pytest.mark.parametrize(
    "ending", ["incr.aof", ".manifest", ".synced", "sync-state.json", "nodes.conf", ".settings"]
)
def test_damage_found_at_startup_is_reported_in_scrub_stats(ending: str) -> None:
    async def scenario(cluster: SyncCluster) -> None:
        node = cluster.homes[TAGS[0]][1]
        assert isinstance(node, Machine)
        await share_a_setting(cluster)
        node.crash(power=False)
        name = damage(node, ending, zero if ending == ".synced" else flip)
        node.start()
        await until(lambda: node.ready)
        stats = parse_info(await cluster.call(node, "INFO", "stats"))
        assert (stats["scrub_damaged_files"], stats["scrub_passes"]) == ("1", "0")
        assert f"{name} is damaged" in stats["scrub_last_finding"]

    play(SyncCluster, "everysec", scenario)


async def share_a_setting(cluster: SyncCluster) -> None:
    """Have the nodes write all their files, and wait until those no longer change."""
    master = cluster.homes[TAGS[0]][0]
    await cluster.call(master, "SET", TAGS[0] + b"note", "x" * 1000)
    assert cluster.router is not None
    await cluster.order(cluster.router, "CONFIG", "SET", "slowlog-max-len", "77")
    await trio.sleep(5)
