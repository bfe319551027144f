"""`sentrio migrate` from a live Redis, beside a full sync to a Redis replica."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from bench.benchmark import benchmark, count_option, report_progress
from bench.programs import Servers, find_program
from bench.results import Measurement, Table, max_ratio
from sentrio.testing import Cluster, ServerProcess, wait_until
from sentrio.testing.programs import SENTRIO

SHARDS: Final = 3
DIRECTIVES: Final = ("--save", "", "--repl-diskless-sync-delay", "0")
WRITE_INTERVAL_SECONDS: Final = 0.001
SMALLER: Final = 2  # The second measurement of memory has this many times fewer keys.
TIMEOUT_SECONDS: Final = 1800.0


class Cost(NamedTuple):
    """Seconds until the keys are copied and until the cutover is complete, and peak megabytes."""

    copy: float
    whole: float
    memory: float


@contextmanager
def _run_live_redis(servers: Servers, keys: int) -> Iterator[ServerProcess]:
    """Run a Redis server with keys, and a client that increments a counter there."""
    with ServerProcess(servers.redis, *DIRECTIVES, "--enable-debug-command", "yes") as redis:
        redis.call("DEBUG", "POPULATE", keys)
        words = ["-p", str(redis.port), "-r", "-1", "-i", str(WRITE_INTERVAL_SECONDS), "INCR", "n"]
        quiet = subprocess.DEVNULL
        with subprocess.Popen(
            [find_program("redis-cli"), *words], stdout=quiet, stderr=quiet
        ) as writer:
            try:
                yield redis
            finally:
                writer.kill()


def _synchronize(servers: Servers, keys: int) -> float:
    """Return the seconds of a full sync."""
    with _run_live_redis(servers, keys) as redis, ServerProcess(servers.redis, *DIRECTIVES) as copy:
        began = time.perf_counter()
        copy.call("REPLICAOF", *redis.address)
        wait_until(
            lambda: copy.info("replication")["master_link_status"] == "up",
            "the full sync",
            TIMEOUT_SECONDS,
        )
        return time.perf_counter() - began


def _migrate(servers: Servers, keys: int) -> Cost:
    with (
        _run_live_redis(servers, keys) as redis,
        Cluster.of([servers.ours] * SHARDS, *DIRECTIVES) as cluster,
        tempfile.TemporaryDirectory() as journal,
        tempfile.TemporaryFile() as log,
    ):
        words = ["migrate", redis.endpoint, cluster.form(SHARDS)[0].endpoint, "--journal", journal]
        words += ["--yes", "--json", "--cutover", "--switch-command", "true"]
        began = time.perf_counter()
        with subprocess.Popen(
            [*SENTRIO, *words], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log
        ) as tool:
            assert tool.stdout
            output = tool.stdout.read()
            _, status, usage = os.wait4(tool.pid, 0)
        whole = time.perf_counter() - began
        if status or sum(node.call("DBSIZE") for node in cluster.nodes) != keys + 1:
            log.seek(0)
            raise RuntimeError(f"The migration has failed: {log.read()[-2000:]!r}")
    peak_bytes = usage.ru_maxrss * (1 if sys.platform == "darwin" else 1024)
    return Cost(json.loads(output)["copy_seconds"], whole, peak_bytes / 1e6)


@benchmark(count_option("--keys", 2_000_000, 10_000, "Keys in the source."), needs=["redis-cli"])
def run(servers: Servers, keys: int) -> Iterator[Table]:
    """How long it takes to migrate a live Redis server into three shards, and how much memory.

    The keys are short strings, and a client writes to the source a thousand times per second. The
    copy lasts from the request for the snapshot until the target has all its keys. The whole
    migration also includes the start of the tool, catching up, verification and the cutover. The
    target's servers have neither replicas nor persistence.
    """
    report_progress("synchronizing a replica")
    synchronized = _synchronize(servers, keys)
    report_progress("migrating")
    full, smaller = _migrate(servers, keys), _migrate(servers, keys // SMALLER)
    rows = [
        Measurement("the copy", "s", full.copy, synchronized, max_ratio(4)),
        Measurement("the whole migration", "s", full.whole, synchronized),
    ]
    yield Table("Migrating, and a full sync", rows, "sentrio migrate", "Redis replica")
    rows = [Measurement("peak resident memory", "MB", full.memory, smaller.memory, max_ratio(1.2))]
    yield Table("The migration's own memory", rows, f"{keys:,} keys", f"{keys // SMALLER:,} keys")
