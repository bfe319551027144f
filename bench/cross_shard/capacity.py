"""How many operations a cluster could serve if each of its processes had a core."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Final

from bench.benchmark import SizeOption, benchmark, report_progress, seconds_option, warm_up_option
from bench.cost.catalogue import LIMIT
from bench.cost.deployments import (
    BASELINE_OPTION,
    UP_OPTION,
    Deployment,
    start_baseline,
    start_sentrio,
)
from bench.cost.operation import INTEGER, Operation, send
from bench.cost.trials import ONLY_OPTION, select_operations
from bench.cross_shard import catalogue
from bench.exchanges import Load
from bench.programs import Servers
from bench.results import Measurement, Table, average_rows

CLIENTS_PER_SHARD: Final = 32
NAMES: Final = ("GET", "SET EX", "MGET of 10", "pipeline of 20 SETs", "MULTI on two cold keys")
OPERATIONS: Final = (
    *(each for each in catalogue.OPERATIONS if each.name in NAMES),
    Operation(
        "script on one key",
        send(f"{LIMIT.call} 1 limit:$key 600000 100", INTEGER),
        data=[LIMIT.data],
    ),
)


@benchmark(
    BASELINE_OPTION,
    ONLY_OPTION,
    UP_OPTION,
    SizeOption("--shards", 6, 2, "The number of shards, and of the router's workers."),
    SizeOption("--baseline-shards", 6, 1, "The number of shards of --baseline."),
    seconds_option(2.0, "How long each side is measured at each operation."),
    warm_up_option(0.5),
)
def run(
    servers: Servers,
    baseline: str,
    only: list[str],
    up: list[str],
    shards: int,
    baseline_shards: int,
    seconds: float,
    warm_up: float,
) -> Iterator[Table]:
    """The rate at which the busiest process would fill one core, with 32 clients per shard.

    This is an upper bound, since it leaves out locks and round trips. The baseline has its own
    default number of workers.
    """
    options = shlex.split(" ".join(up))
    operations = select_operations(OPERATIONS, only)
    with (
        start_sentrio(servers.ours, shards, "--router-workers", str(shards), *options) as ours,
        start_baseline(servers, baseline, baseline_shards, *options) as theirs,
    ):
        rows = [
            Measurement(
                each.name,
                "/s",
                measure(ours, shards, each, seconds, warm_up),
                measure(theirs, baseline_shards if baseline else 1, each, seconds, warm_up),
            )
            for each in operations
        ]
    yield Table(f"Capacity of {ours.name}", [average_rows(rows), *rows], theirs=theirs.name)


def measure(
    side: Deployment, shards: int, operation: Operation, seconds: float, warm_up: float
) -> float:
    """Return the operations per second of processor time of the busiest process."""
    side.store(operation.data)
    routines = [operation.make_routine(client) for client in range(CLIENTS_PER_SHARD * shards)]
    names = {pid: f"{role} {pid}" for pid, role in side.find_roles().items()}
    with Load(side.address, routines, operation.consumers) as load:
        load.run(warm_up)
        before = side.read_times(names)
        load.run(seconds)
        busiest, microseconds = (side.read_times(names) - before).most_common(1)[0]
        report_progress(f"{operation.name}, {side.name}: limited by {busiest.split()[0]}")
        return len(load.durations) / microseconds * 1e6
