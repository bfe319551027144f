"""Lets `sentrio up` and Redis take turns at the same jobs, and compares their rates."""

from __future__ import annotations

import io
from collections.abc import Iterator
from contextlib import ExitStack, redirect_stdout
from functools import partial
from typing import Final

from bench.benchmark import (
    benchmark,
    count_option,
    report_progress,
    rounds_option,
    selection_option,
    warm_up_option,
)
from bench.cost.deployments import (
    BASELINE_OPTION,
    SHARDS_OPTION,
    Deployment,
    start_baseline,
    start_sentrio,
)
from bench.load import must
from bench.programs import Servers
from bench.queues.applications import APPLICATIONS, install_bullmq
from bench.results import Measurement, Table, average_rows, min_ratio
from bench.rounds import measure_medians
from bench.slow_network import delay_loopback, round_trip_option
from tests.applications.programs import Programs
from tests.support.clients.wire import Client

MIN_RATIO: Final = 0.5
MIN_RATIO_OF_UNTAGGED_BULLMQ: Final = 0.15  # with several shards, where each script spans them


@benchmark(
    selection_option("--applications", [*APPLICATIONS], [*APPLICATIONS], len(APPLICATIONS)),
    SHARDS_OPTION,
    BASELINE_OPTION,
    round_trip_option(0.0, 0.0),
    count_option("--jobs", 1_000, 10, "Jobs per round, times five for BullMQ and Sidekiq."),
    rounds_option(3),
    warm_up_option(4.5),
    needs=["node", "npm", "sidekiq"],
)
def run(
    servers: Servers,
    applications: list[str],
    shards: list[int],
    baseline: str,
    round_trip_ms: float,
    jobs: int,
    rounds: int,
    warm_up: float,
) -> Iterator[Table]:
    """Jobs per second of BullMQ, Celery, Dramatiq, RQ and Sidekiq on `sentrio up` and one Redis.

    The servers are those of `cost`, and the libraries have their default settings and a plain URL.
    One BullMQ worker runs 16 jobs at a time, from a backlog. For the others, the time runs from the
    first job that one producer enqueues to the last that one worker process completes. Producers,
    workers and servers share the machine's cores. Figures are medians, each after a warm-up in
    which the router may move hot slots together.
    """

    def measure(name: str, side: Deployment) -> float:
        with Client(side.address) as client:
            must(client("FLUSHALL"))
        programs = Programs()
        try:
            return APPLICATIONS[name](side.address[1], jobs, side.limit_warm_up(warm_up), programs)
        finally:
            with redirect_stdout(io.StringIO()):  # it prints their logs
                programs.kill()

    if baseline and len(shards) > 1:
        raise ValueError("--baseline compares clusters of one size. Choose it with --shards.")
    install_bullmq()  # the network with delay reaches no registry
    with delay_loopback(round_trip_ms), ExitStack() as stack:
        ours = [stack.enter_context(start_sentrio(servers.ours, count)) for count in shards]
        sides = [*ours, stack.enter_context(start_baseline(servers, baseline, shards[0]))]
        rates = {}
        for name in applications:
            report_progress(name)
            rates[name] = measure_medians(partial(measure, name), sides, rounds)
    for at, count in enumerate(shards):
        rows = []
        for name, found in rates.items():
            bound = MIN_RATIO_OF_UNTAGGED_BULLMQ if name == "BullMQ" and count > 1 else MIN_RATIO
            target = None if baseline or round_trip_ms else min_ratio(bound)
            rows.append(Measurement(name, "/s", found[at], found[-1], target))
        yield Table(ours[at].name, [average_rows(rows), *rows], theirs=sides[-1].name)
