"""What redis-benchmark gets from `sentrio up`, through the router and directly at the nodes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from bench.benchmark import benchmark, count_option, report_progress, rounds_option
from bench.cost.deployments import start_redis
from bench.launched import run_plain, run_up
from bench.load import FIFTY_CLIENTS, GET, SET, run_redis_benchmark
from bench.programs import Servers
from bench.results import Measurement, Table
from bench.rounds import column_medians, run_rounds

SHARDS: Final = 3
# The name and unit of each figure. The SETs come first, since they store the keys of the GETs.
FIGURES: Final = (
    ("SET", "/s"),
    ("SET: median latency", "ms"),
    ("GET", "/s"),
    ("GET: median latency", "ms"),
)


@benchmark(
    count_option("--requests", 200_000, 2_000, "Requests of each kind in a round."),
    rounds_option(3),
    needs=["redis-benchmark"],
)
def run(servers: Servers, requests: int, rounds: int) -> Iterator[Table]:
    """Requests per second of `sentrio up`, through the router and directly at the nodes.

    The load is `redis-benchmark -t set,get -r 100000`, whose 50 clients share the machine with the
    servers. The router is compared with one master and its replica. The nodes get the option
    `--cluster`, and are compared with a cluster of three masters and three replicas. All servers
    have an append-only file, but only Sentrio's masters wait for their replicas. The sides take
    turns, and the figures are medians of the rounds. With `--cluster`, redis-benchmark counts up to
    250 ms of idle time after the last reply, so those rates are a few percent too low.
    """
    with run_up(servers.ours, "--shards", str(SHARDS)) as ours:
        with start_redis(servers.redis) as redis, start_redis(servers.valkey) as valkey:
            ports = [ours["router"]["port"], redis.address[1], valkey.address[1]]
            yield from compare("At one address", ports, [], requests, rounds)
        with run_plain(servers.redis, SHARDS) as one, run_plain(servers.valkey, SHARDS) as other:
            ports = [ours["connect"]["port"], one.nodes[0].port, other.nodes[0].port]
            yield from compare("At the nodes", ports, ["--cluster"], requests, rounds)


def compare(
    title: str, ports: Sequence[int], options: Sequence[str], requests: int, rounds: int
) -> Iterator[Table]:
    """Measure Sentrio, Redis and Valkey at these ports, and yield a table for each peer."""

    def measure(port: int) -> list[float]:
        rows = [
            run_redis_benchmark(port, each, FIFTY_CLIENTS, requests, options) for each in (SET, GET)
        ]
        return [float(row[column]) for row in rows for column in ("rps", "p50_latency_ms")]

    report_progress(title)
    ours, *peers = map(column_medians, run_rounds(measure, ports, rounds))
    for peer, theirs in zip(("Redis", "Valkey"), peers, strict=True):
        rows = [
            Measurement(name, unit, our_figure, their_figure)
            for (name, unit), our_figure, their_figure in zip(FIGURES, ours, theirs, strict=True)
        ]
        yield Table(f"{title}, beside {peer}", rows, theirs=peer)
