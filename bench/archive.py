"""What archiving costs the masters, and how long it takes to restore a point in time."""

from __future__ import annotations

import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from bench.benchmark import benchmark, count_option, report_progress, rounds_option, seconds_option
from bench.load import FIFTY_CLIENTS, PIPELINED, Setting, Workload, processor_seconds, send_load
from bench.programs import Servers, find_program
from bench.results import Measurement, Table, max_ratio
from bench.rounds import column_medians, run_rounds
from sentrio.node.protocol.resp import encode_request
from sentrio.node.protocol.slots import SLOTS, key_slot
from sentrio.testing import Cluster, ServerProcess
from sentrio.testing.programs import SENTRIO
from tests.support.operator.archives import Archive, stop

SHARDS: Final = 3
NO_SNAPSHOTS: Final = ("--save", "")
MAX_PROCESSOR_RATIO: Final = 1.15
MAX_RESTORE_RATIO: Final = 2
CALIBRATION_REQUESTS: Final = 5_000
ANY_SLOT: Final = Workload("SET", ["-t", "set"])
FIRST_SHARD: Final = Workload("SET", ["set", "{b}:__rand_int__", "xxx"])


@benchmark(
    count_option("--keys", 2_000_000, 10_000, "Keys in the snapshots."),
    count_option("--writes", 1_000_000, 5_000, "Writes in the log."),
    rounds_option(3),
    seconds_option(4.0),
    needs=["redis-benchmark", "redis-cli"],
)
def run(servers: Servers, keys: int, writes: int, rounds: int, seconds: float) -> Iterator[Table]:
    """The cost of `backup --follow`, and the speed of `restore --to`.

    First, three masters with synchronous replicas and append-only files get SETs from
    redis-benchmark, with and without an archiver that writes to a folder. The figure is the
    processor time of all masters per request. The snapshots are taken before the load begins.

    Then an archive of small strings, with a log of SETs that overwrite some of them, is restored
    into three masters without replicas or persistence. So is a backup of the same result. Both
    times include the start of the tool and all verification. Figures are medians of the rounds.
    """
    with tempfile.TemporaryDirectory() as name:
        archive = Archive(Path(name, "archive"), Path(name, "log"))
        with Cluster.of([servers.ours] * 2 * SHARDS).with_sentinels() as cluster:
            cluster.form(SHARDS, {SHARDS + shard: shard for shard in range(SHARDS)})
            rows = []
            for way, server, workload, setting in (
                ("through the router", cluster.router, ANY_SLOT, FIFTY_CLIENTS),
                ("at one master", cluster.masters[0], FIRST_SHARD, FIFTY_CLIENTS),
                ("at one master", cluster.masters[0], FIRST_SHARD, PIPELINED),
            ):
                title = f"SET {way}, {setting.name}"
                report_progress(title)
                load = _Load(cluster, archive, server, workload, setting, seconds)
                on, off = map(column_medians, run_rounds(load.measure, (True, False), rounds))
                rows.append(Measurement(title, "µs", on[0], off[0], max_ratio(MAX_PROCESSOR_RATIO)))
                rows.append(Measurement(f"{title}: 99th percentile", "ms", on[1], off[1]))
        yield Table("Processor time of the masters", rows, "Archiving", "Not archiving")
    with tempfile.TemporaryDirectory() as name:
        report_progress("restoring")
        row = _compare_restores(servers, Path(name), keys, writes, rounds)
    yield Table("Restoring a point in time", [row], "restore --to", "restore")


class _Load:
    """A load on a cluster that takes about ``seconds``."""

    def __init__(
        self,
        cluster: Cluster,
        archive: Archive,
        server: ServerProcess,
        workload: Workload,
        setting: Setting,
        seconds: float,
    ) -> None:
        self._masters = cluster.masters
        self._archive = archive
        self._load = server, workload, setting
        rate = send_load(*self._load, CALIBRATION_REQUESTS * setting.pipeline).rate
        self._count = max(int(rate * seconds), setting.clients * setting.pipeline)

    def measure(self, is_archiving: bool) -> tuple[float, float]:
        """Return the masters' microseconds per request, and the 99th percentile in milliseconds."""
        with ExitStack() as stack:
            if is_archiving:
                stack.callback(stop, stack.enter_context(self._archive.following(self._masters[0])))
                self._archive.wait_for_restore_point()
            before = processor_seconds(self._masters)
            figures = send_load(*self._load, self._count)
            return (processor_seconds(self._masters) - before) / self._count * 1e6, figures.p99


def _compare_restores(
    servers: Servers, folder: Path, keys: int, writes: int, rounds: int
) -> Measurement:
    archive = Archive(folder / "archive", folder / "log")
    backup = str(folder / "backup")
    with Cluster.of([servers.ours] * SHARDS, *NO_SNAPSHOTS).with_sentinels(1) as source:
        _write(source.form(SHARDS).nodes, range(keys), b"value")
        with archive.following(source[0]):
            archive.wait_for_restore_point()
            _write(source.nodes, (number * 7919 % keys for number in range(writes)), b"later")
            point = archive.wait_for_restore_point()
        if len(archive.snapshots) != SHARDS:
            raise RuntimeError("The writes are in a snapshot instead of the log.")
        _run_tool("backup", source[0].endpoint, backup)

    def restore(words: tuple[str, ...]) -> float:
        with Cluster.of([servers.ours] * SHARDS, *NO_SNAPSHOTS) as target:
            entry = target.form(SHARDS)[0].endpoint
            began = time.perf_counter()
            _run_tool("restore", entry, *words, "--journal", str(folder / "journal"))
            seconds = time.perf_counter() - began
            if sum(master.call("DBSIZE") for master in target.nodes) != keys:
                raise RuntimeError("Not all keys have arrived.")
        return seconds

    ways = [(archive.location, "--to", point), (backup,)]
    ours, plain = map(statistics.median, run_rounds(restore, ways, rounds))
    name = f"{keys:,} keys and {writes:,} logged writes"
    return Measurement(name, "s", ours, plain, max_ratio(MAX_RESTORE_RATIO))


def _write(masters: Sequence[ServerProcess], numbers: Iterable[int], prefix: bytes) -> None:
    """Set a key for each number, at masters with equal ranges of slots."""
    shares = [bytearray() for _ in masters]
    for number in numbers:
        key = b"key:%08d" % number
        shard = min(key_slot(key) // (SLOTS // SHARDS), SHARDS - 1)
        shares[shard] += encode_request([b"SET", key, b"%b:%08d" % (prefix, number)])
    for master, share in zip(masters, shares, strict=True):
        words = [find_program("redis-cli"), "-p", str(master.port), "--pipe"]
        subprocess.run(words, input=share, capture_output=True, check=True)


def _run_tool(*words: str) -> None:
    done = subprocess.run([*SENTRIO, "cluster", *words], capture_output=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{words} has failed: {(done.stdout + done.stderr)[-2000:]!r}")
