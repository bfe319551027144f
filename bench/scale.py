"""What changes when a cluster grows: its start, its idle cost, and the loss of many masters."""

from __future__ import annotations

import math
import statistics
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from typing import Any, Final, NamedTuple

import psutil

from bench.benchmark import benchmark, count_option, report_progress, rounds_option, seconds_option
from bench.launched import UNIT, find_processes, measure_share, read_cluster, run_plain, run_up
from bench.programs import Servers
from bench.results import Measurement, Table, max_ratio
from sentrio.node.protocol.slots import SLOTS, key_slot
from sentrio.testing import SENTRIO
from tests.support.clients.wire import OK, Client

SMALL: Final = 3  # shards


class Figures(NamedTuple):
    """Those of one cluster. The processor times are percent of a core."""

    start_seconds: float
    nodes_share: float
    share_per_node: float  # with the sentinels
    failover_ms: float


@benchmark(
    count_option("--shards", 32, 3, "Shards of the large cluster, each with a replica."),
    count_option("--medium", 12, 3, "Shards of the medium cluster."),
    count_option("--largest", 50, 3, "Shards of the cluster that is only started."),
    seconds_option(30, "How long an idle cluster is observed. It first rests for a third of that."),
    rounds_option(3),
)
def run(
    servers: Servers, shards: int, medium: int, largest: int, seconds: float, rounds: int
) -> Iterator[Table]:
    """Clusters of `sentrio up`, and clusters of Redis with as many nodes.

    A start lasts until `sentrio up --wait` returns, or for Redis `sentrio cluster create`.
    For a failover, a third of the masters gets SIGKILL at once, and the time runs until the router
    has acknowledged a write to each of their shards. It is the median of the rounds.
    """
    ours, theirs = {}, {}
    for size in dict.fromkeys((SMALL, medium, shards)):
        report_progress(f"{size} shards")
        ours[size] = _measure(servers.ours, size, seconds, 0 if size == medium != SMALL else rounds)
        theirs[size] = _measure_plain(servers.redis, size, seconds)
    report_progress(f"{largest} shards")
    try:
        largest_start = _measure(servers.ours, largest, 0, 0).start_seconds
    except subprocess.CalledProcessError:
        largest_start = math.inf  # the cluster did not start
    small, large = ours[SMALL], ours[shards]
    start = (large.start_seconds, theirs[shards].start_seconds)
    rows = [
        Measurement(f"start of {shards} shards", "s", *start, max_ratio(3)),
        Measurement(f"start of {largest} shards", "s", largest_start),
    ]
    for size in (medium, shards):
        shares = (ours[size].nodes_share, theirs[size].nodes_share)
        rows.append(Measurement(f"idle nodes of {size} shards", UNIT, *shares, max_ratio(1)))
    yield Table("Large clusters", rows)
    idle = (large.share_per_node, small.share_per_node)
    failover = (large.failover_ms, small.failover_ms)
    rows = [
        Measurement("idle cost per node, with the sentinels", UNIT, *idle, max_ratio(1.5)),
        Measurement("failover of a third of the masters", "ms", *failover, max_ratio(4)),
    ]
    yield Table("Growth", rows, f"{shards} shards", f"{SMALL} shards")


def _measure_plain(node: list[str], shards: int, seconds: float) -> Figures:
    began = time.perf_counter()
    with run_plain(node, shards) as cluster:
        start_seconds = time.perf_counter() - began
        (share,) = measure_share([[psutil.Process(each.pid) for each in cluster.nodes]], seconds)
        return Figures(start_seconds, share, share / len(cluster.nodes), math.nan)


def _measure(node: list[str], shards: int, seconds: float, rounds: int) -> Figures:
    began = time.perf_counter()
    with run_up(node, "--shards", str(shards), "--console", "no") as document:
        start_seconds = time.perf_counter() - began
        nodes, sentinels = (find_processes(document, kind) for kind in ("nodes", "sentinels"))
        shares = measure_share([nodes, sentinels], seconds) if seconds else (math.nan, math.nan)
        times = [_kill_masters(document["folder"], shards // 3) for _ in range(rounds)]
    failover_ms = statistics.median(times) if times else math.nan
    return Figures(start_seconds, shares[0], sum(shares) / len(nodes), failover_ms)


def _kill_masters(folder: str, count: int) -> float:
    """Return the milliseconds until the killed masters' shards take writes. Then restart them."""
    document = read_cluster(folder)
    victims = [node for node in document["nodes"] if node["role"] == "master"][::3][:count]
    keys = [_find_key(node) for node in victims]
    address = (document["router"]["host"], document["router"]["port"])
    with ExitStack() as stack:
        clients = [stack.enter_context(Client(address)) for _ in keys]
        _write(clients, keys)
        processes = [psutil.Process(node["process_id"]) for node in victims]
        time.sleep(2)  # until the last restart has left no trace
        began = time.perf_counter()
        for process in processes:
            process.kill()
        _write(clients, keys)
        took = time.perf_counter() - began
    psutil.wait_procs(processes)
    command = [*SENTRIO, "up", "--wait", "--dir", folder, "--start", "all"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return took * 1000


def _write(clients: Sequence[Client], keys: Sequence[bytes]) -> None:
    for client, key in zip(clients, keys, strict=True):
        client.send("SET", key, 1)
    for client in clients:
        reply = client.read()
        assert reply == OK, reply


def _find_key(master: dict[str, Any]) -> bytes:
    first, _, last = master["slots"].split(",")[0].partition("-")
    slots = range(int(first), int(last or first) + 1)
    return next(b"%d" % number for number in range(SLOTS) if key_slot(b"%d" % number) in slots)
