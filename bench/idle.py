"""What servers cost that have nothing to do: processor time, memory, and the time to start."""

from __future__ import annotations

import os
import pty
import shlex
import statistics
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Final

import psutil

from bench.benchmark import (
    SizeOption,
    benchmark,
    count_option,
    report_progress,
    seconds_option,
)
from bench.launched import UNIT, add_up, find_processes, measure_share, run_plain, run_up
from bench.programs import Servers
from bench.results import (
    Measurement,
    Table,
    max_ratio,
    max_value,
)
from bench.rounds import column_medians, run_rounds
from sentrio.node.protocol.slots import SLOTS
from sentrio.testing import SENTRIO, Cluster, SentinelProcess, ServerProcess

SENTINELS: Final = 3
QUORUM: Final = 2
STARTS: Final = 9
MEGABYTE: Final = 1 << 20
MAX_MEMORY_MB: Final = 28.0
"""Megabytes that an idle node may use."""


@benchmark(
    seconds_option(60, "How long each setup is observed. It first rests for a third of that."),
    count_option("--nodes", 30, 4, "Masters in the large cluster."),
    count_option(
        "--shards", 32, 3, "Shards of the large cluster that is compared with --baseline."
    ),
    SizeOption("--baseline", "", "", "The `sentrio` command of commit 6fe3e72c, to compare with."),
)
def run(
    servers: Servers, seconds: float, nodes: int, shards: int, baseline: str
) -> Iterator[Table]:
    """The processor time, memory and start of servers without clients.

    `sentrio up` runs three masters with a replica each, append-only files, three sentinels, a
    router and the console. The processor time of all these processes counts, and that of their
    supervisor. It is compared with that of six Redis nodes and three Redis sentinels. Starts are
    medians of nine single nodes, until a PING is answered. The cost of gossip is the mean over a
    cluster of masters.
    """
    report_progress("sentrio up")
    with run_up(servers.ours) as document:
        supervisor = psutil.Process(document["process_id"])
        running = [supervisor, *supervisor.children(recursive=True)]
        (ours,) = measure_share([running], seconds)
        our_memory = _measure_memory(find_processes(document, "nodes"))
        with _view(document) as viewer:
            (viewed,) = measure_share([[*running, viewer]], seconds)
    with run_plain(servers.redis, 3) as plain, ExitStack() as stack:
        members = [psutil.Process(node.pid) for node in plain.nodes]
        watchers = [psutil.Process(each.pid) for each in _monitor(stack, servers.redis, plain)]
        (theirs,) = measure_share([[*members, *watchers]], seconds)
        their_memory = _measure_memory(members)
    starts = [column_medians(found) for found in run_rounds(_measure_start, servers.pair, STARTS)]
    rows = [
        Measurement("all processes of `sentrio up`", UNIT, ours, theirs, max_ratio(2)),
        Measurement("the same with `sentrio top`", UNIT, viewed, theirs),
        Measurement("memory of a node", "MiB", our_memory, their_memory, max_value(MAX_MEMORY_MB)),
        Measurement("processor time until a node answers", "ms", starts[0][0], starts[1][0]),
        Measurement("time until a node answers", "ms", starts[0][1], starts[1][1]),
    ]
    yield Table("Idle servers", rows)
    report_progress("gossip")
    rows = []
    for size in (3, nodes):
        ours, theirs = (_measure_gossip(command, size, seconds) for command in servers.pair)
        rows.append(Measurement(f"one of {size} nodes", UNIT, ours, theirs))
    yield Table("Gossip", rows)
    if baseline:
        rows = []
        for size in dict.fromkeys((3, shards)):
            report_progress(f"{size} shards")
            builds = (SENTRIO, shlex.split(baseline))
            ours, theirs = (_measure_build(build, size, seconds) for build in builds)
            rows.append(Measurement(f"{size} shards", UNIT, ours, theirs, max_ratio(0.6)))
        yield Table("All processes of `sentrio up`", rows, theirs="Baseline")


def _measure_build(sentrio: Sequence[str], shards: int, seconds: float) -> float:
    with run_up([*sentrio, "node"], "--shards", str(shards)) as document:
        supervisor = psutil.Process(document["process_id"])
        return measure_share([[supervisor, *supervisor.children(recursive=True)]], seconds)[0]


def _measure_gossip(command: list[str], size: int, seconds: float) -> float:
    shares = [SLOTS // size + (at < SLOTS % size) for at in range(size)]
    with Cluster.of([command] * size) as cluster:
        processes = [psutil.Process(node.pid) for node in cluster.form(shares).nodes]
        return measure_share([processes], seconds)[0] / size


def _monitor(stack: ExitStack, command: list[str], cluster: Cluster) -> list[SentinelProcess]:
    """Start sentinels of Redis, which monitor the cluster's masters one by one."""
    statements = [
        f"monitor shard-{at} {master.ip} {master.port} {QUORUM}"
        for at, master in enumerate(cluster.masters)
    ]
    return [
        stack.enter_context(
            SentinelProcess(command, statements, "--sentinel", name=f"bench-sentinel-{at}")
        )
        for at in range(SENTINELS)
    ]


@contextmanager
def _view(document: dict[str, Any]) -> Iterator[psutil.Process]:
    """Show the cluster on a terminal whose output is dropped."""
    address = f"{document['connect']['host']}:{document['connect']['port']}"
    program = [*SENTRIO, "top", address]
    master, terminal = pty.openpty()
    variables = {**os.environ, "TERM": "xterm-256color", "COLUMNS": "100", "LINES": "30"}
    viewer = subprocess.Popen(
        program,
        stdin=terminal,
        stdout=terminal,
        stderr=terminal,
        cwd=document["folder"],
        env=variables,
    )
    os.close(terminal)

    def drop() -> None:
        with suppress(OSError):  # the program has ended
            while os.read(master, 65536):
                pass

    reader = threading.Thread(target=drop)
    reader.start()
    try:
        yield psutil.Process(viewer.pid)
    finally:
        viewer.terminate()
        viewer.wait()
        reader.join()
        os.close(master)


def _measure_memory(nodes: list[psutil.Process]) -> float:
    """Return the mean resident memory of the nodes in megabytes."""
    return statistics.mean(node.memory_info().rss for node in nodes) / MEGABYTE


def _measure_start(command: list[str]) -> tuple[float, float]:
    """Return the processor time and the time until a server answers, in milliseconds."""
    server = ServerProcess(command, name="bench-start")
    began = time.perf_counter()
    server.launch()
    try:
        server.wait_until_ready()
        waited = time.perf_counter() - began
        return add_up([psutil.Process(server.pid)]) * 1000, waited * 1000
    finally:
        server.stop()
