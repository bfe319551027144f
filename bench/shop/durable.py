"""The shop's traffic when no acknowledged write may be lost, on disks of several speeds."""

from __future__ import annotations

import statistics
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from typing import Final

import click

from bench.benchmark import benchmark, list_option, rounds_option, seconds_option, warm_up_option
from bench.cost.deployments import SHARDS_OPTION, Deployment, start_redis, start_sentrio
from bench.programs import Servers
from bench.results import Measurement, Table
from bench.shop.load import UNLIMITED
from bench.shop.points import USERS_OPTION, Shops, measure_points, open_shops
from bench.slow_disk import delay_fsyncs
from tests.support.clients.wire import Client

MAX_RATE: Final = 2000.0  # at which latencies are measured
UNITS: Final = {"highest rate": "/s", "median read": "ms", "median write": "ms", "one writer": "/s"}


@benchmark(
    list_option(
        "--fsync-ms",
        [0.0, 1.0, 4.0],
        "Replace each fsync by a sleep of this length. 0 uses the real disk.",
        type=click.FloatRange(0, 500),
        metavar="MS",
    ),
    SHARDS_OPTION,
    USERS_OPTION,
    seconds_option(1.0, "The length of each side's turn."),
    rounds_option(3),
    warm_up_option(4.5),
    needs=["cc"],
)
def run(
    servers: Servers,
    fsync_ms: list[float],
    shards: list[int],
    users: int,
    seconds: float,
    rounds: int,
    warm_up: float,
) -> Iterator[Table]:
    """A shop's mixed traffic with an fsync for every write, on the real disk and on slower ones.

    The traffic is that of `./run bench shop`. `sentrio up` runs with its defaults, so a write is on
    the disks of a master and its replica before the reply. Redis has `appendfsync always` and a
    replica, for which it does not wait. For a slower disk, each fsync is replaced by a sleep.

    The sides take turns. The highest rate is that of 64 busy clients. Latencies are measured at
    half of the slowest side's highest rate, or at 2,000 requests per second if that is less. The
    one writer sends SET, and waits for each reply.
    """
    for milliseconds in fsync_ms:
        with delay_fsyncs(milliseconds), ExitStack() as stack:
            starts = [start_sentrio(servers.ours, count) for count in sorted(shards)]
            sides = [stack.enter_context(each) for each in (*starts, start_redis(servers.redis))]
            shops = stack.enter_context(open_shops(sides, users, warm_up))
            *ours, theirs = _measure(shops, seconds, rounds)
        disk = f"Fsyncs of {milliseconds:g} ms" if milliseconds else "The real disk"
        for side, figures in zip(sides, ours, strict=False):
            rows = [
                Measurement(*row)
                for row in zip(UNITS, UNITS.values(), figures, theirs, strict=True)
            ]
            yield Table(f"{disk}, {side.name}", rows, side.name)


def _measure(shops: Shops, seconds: float, rounds: int) -> list[Sequence[float]]:
    """Return each side's figures, in the order of ``UNITS``."""
    limits = measure_points(shops, UNLIMITED, 2 * seconds, rounds)
    rate = min(MAX_RATE, *(limit.served_rate / 2 for limit in limits))
    points = measure_points(shops, rate, seconds, rounds)
    turns = [[_write_alone(side, seconds) for side in shops] for _ in range(rounds)]
    return [
        (
            limit.served_rate,
            statistics.median(point.latencies.reads) * 1000,
            statistics.median(point.latencies.writes) * 1000,
            statistics.median(lone_rates),
        )
        for limit, point, *lone_rates in zip(limits, points, *turns, strict=True)
    ]


def _write_alone(side: Deployment, seconds: float) -> float:
    """Return the SETs per second of one client without a pipeline."""
    with Client(side.address) as client:
        count, began = 0, time.perf_counter()
        while time.perf_counter() - began < seconds:
            client.send_all([[b"SET", b"order:%d" % count, b"-" * 100]], 1)
            count += 1
        return count / (time.perf_counter() - began)
