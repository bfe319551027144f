"""Restoring a backup, beside `redis-cli --pipe`."""

from __future__ import annotations

import json
import resource
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import IO, Final, NamedTuple

from bench.benchmark import benchmark, count_option, report_progress, rounds_option
from bench.load import processor_seconds
from bench.programs import Servers, find_program
from bench.results import Measurement, Table, Target, max_ratio
from bench.rounds import run_rounds
from sentrio.node.protocol.resp import encode_request
from sentrio.testing import Cluster, ServerProcess
from sentrio.testing.programs import SENTRIO

SHARDS: Final = 3
NO_SNAPSHOTS: Final = ("--save", "")
TIMEOUT_SECONDS: Final = 1800.0
DEADLINE_MS: Final = b"4000000000000"


class Cost(NamedTuple):
    """Seconds on the clock, and seconds of processor time in all processes involved."""

    elapsed: float
    processor: float


def _make_string(number: int) -> list[bytes]:
    return [b"SET", b"key:%08d" % number, b"value:%08d" % number]


def _make_mixed(number: int) -> list[bytes]:
    if number % 4 == 0:
        return [b"HSET", b"key:%08d" % number, b"name", b"customer:%d" % number, b"visits", b"7"]
    return _make_string(number) + ([b"PXAT", DEADLINE_MS] if number % 4 == 1 else [])


class _Dataset:
    """The same keys as a file of commands and as the backup of three shards."""

    def __init__(
        self, servers: Servers, folder: Path, keys: int, make: Callable[[int], list[bytes]]
    ) -> None:
        self._servers = servers
        self._keys = keys
        self._commands = folder / "commands"
        self._backup = folder / "backup"
        self._journal = folder / "journal"
        with self._commands.open("wb") as file:
            file.writelines(encode_request(make(number)) for number in range(keys))
        with self._start_cluster() as cluster:
            with ServerProcess(servers.redis, *NO_SNAPSHOTS) as redis:
                self._pipe(redis)
                redis.call("SAVE")
                self._restore(cluster, redis.folder / "dump.rdb")
            words = ["backup", cluster[0].endpoint, str(self._backup), "--json"]
            self.saving = json.loads(_run([*SENTRIO, "cluster", *words]))

    def restore(self) -> Cost:
        """Run `sentrio cluster restore` into three masters."""
        with self._start_cluster() as cluster:
            work = partial(self._restore, cluster, self._backup)
            return self._measure(work, cluster.nodes, cluster.nodes)

    def restore_durably(self) -> Cost:
        """The same with replicas, synchronous replication and append-only files."""
        with Cluster.of([self._servers.ours] * 2 * SHARDS).with_sentinels() as cluster:
            cluster.form(SHARDS, {SHARDS + shard: shard for shard in range(SHARDS)})
            work = partial(self._restore, cluster, self._backup)
            return self._measure(work, cluster.masters, cluster.members)

    def pipe(self) -> Cost:
        """Run `redis-cli --pipe` into one Redis server."""
        with ServerProcess(self._servers.redis, *NO_SNAPSHOTS) as redis:
            return self._measure(partial(self._pipe, redis), [redis], [redis])

    @contextmanager
    def _start_cluster(self) -> Iterator[Cluster]:
        with Cluster.of([self._servers.ours] * SHARDS, *NO_SNAPSHOTS) as cluster:
            yield cluster.form(SHARDS)

    def _restore(self, cluster: Cluster, path: Path) -> None:
        words = ["restore", cluster[0].endpoint, str(path), "--journal", str(self._journal)]
        _run([*SENTRIO, "cluster", *words])

    def _pipe(self, redis: ServerProcess) -> None:
        with self._commands.open("rb") as file:
            _run([find_program("redis-cli"), "-p", str(redis.port), "--pipe"], file)

    def _measure(
        self,
        work: Callable[[], None],
        masters: Sequence[ServerProcess],
        servers: Sequence[ServerProcess],
    ) -> Cost:
        """Return the cost of ``work``, after which ``masters`` must have all keys."""

        def read_clocks() -> Cost:
            tools = resource.getrusage(resource.RUSAGE_CHILDREN)
            used = tools.ru_utime + tools.ru_stime + processor_seconds(servers)
            return Cost(time.perf_counter(), used)

        before = read_clocks()
        work()
        after = read_clocks()
        if sum(master.call("DBSIZE") for master in masters) != self._keys:
            raise RuntimeError("Not all keys have arrived.")
        return Cost(after.elapsed - before.elapsed, after.processor - before.processor)


@benchmark(
    count_option("--keys", 2_000_000, 10_000, "Keys in the backup."),
    rounds_option(1),
    needs=["redis-cli"],
)
def run(servers: Servers, keys: int, rounds: int) -> Iterator[Table]:
    """How long it takes to restore a backup into three shards.

    The keys are strings, and keys and values have about a dozen bytes each. In the mixed data, a
    quarter of them have a TTL, and another quarter are hashes with two fields. The time includes
    the start of the tool and its verification of the backup. Unless a row says otherwise, the
    servers have neither replicas nor persistence.

    `redis-cli --pipe` writes the same keys into one Redis server from a file of commands. With
    several rounds, figures are medians. Processor time includes both the tools and the servers.
    """
    with tempfile.TemporaryDirectory() as one, tempfile.TemporaryDirectory() as other:
        report_progress("taking the backups")
        strings = _Dataset(servers, Path(one), keys, _make_string)
        mixed = _Dataset(servers, Path(other), keys, _make_mixed)
        report_progress("restoring")
        ways = (strings.restore, strings.pipe, strings.restore_durably, mixed.restore, mixed.pipe)
        found = run_rounds(lambda way: way(), ways, rounds)
    ours, piped, durable, our_mixed, piped_mixed = map(_summarize, found)
    tool = "sentrio cluster restore"
    rows = [
        *_compare("strings", ours, piped, max_ratio(3)),
        *_compare("mixed data", our_mixed, piped_mixed),
        *_compare("strings, with synchronous replicas and AOF in Sentrio", durable, piped),
    ]
    yield Table("Restoring, and mass insertion into Redis", rows, tool, "redis-cli --pipe")
    rows = [
        Measurement("time", "s", strings.saving["seconds"]),
        Measurement("pause of writes", "ms", 1000 * strings.saving["paused_seconds"]),
    ]
    yield Table("Taking the backup", rows, theirs="")


def _summarize(costs: Sequence[Cost]) -> Cost:
    return Cost(*map(statistics.median, zip(*costs, strict=True)))


def _compare(
    name: str, ours: Cost, theirs: Cost, target: Target | None = None
) -> list[Measurement]:
    return [
        Measurement(f"{name}: time", "s", ours.elapsed, theirs.elapsed, target),
        Measurement(f"{name}: processor time", "s", ours.processor, theirs.processor),
    ]


def _run(command: list[str], source: IO[bytes] | None = None) -> str:
    done = subprocess.run(
        command,
        stdin=source or subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
        check=False,
    )
    if done.returncode:
        raise RuntimeError(f"{command} has failed: {done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done.stdout
