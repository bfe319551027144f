"""Requests per second and latency under redis-benchmark."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from typing import Final

from bench.benchmark import (
    benchmark,
    report_progress,
    rounds_option,
    seconds_option,
    selection_option,
)
from bench.load import (
    FIFTY_CLIENTS,
    GET,
    ONE_CLIENT,
    PIPELINED,
    SET,
    Setting,
    Workload,
    compare,
    measure,
    must,
    start_contenders,
)
from bench.programs import BEST_PEER, Servers
from bench.results import Table, min_ratio
from tests.support.clients.wire import Client

LARGE_BYTES: Final = 65_536
LARGE_KEYS: Final = 1_000
BITMAP_BYTES: Final = 1 << 20


def _fill_list(client: Client) -> None:
    must(client(b"RPUSH", b"mylist", *[b"xxx"] * 1000))


def _fill_large_strings(client: Client) -> None:
    for number in range(LARGE_KEYS):
        must(client(b"SET", b"key:%012d" % number, b"x" * LARGE_BYTES))


def _fill_bitmaps(client: Client) -> None:
    for seed, key in enumerate(("one", "other")):
        must(client("SET", key, random.Random(seed).randbytes(BITMAP_BYTES)))


SETTINGS: Final = {
    each.name: each
    for each in (FIFTY_CLIENTS, PIPELINED, ONE_CLIENT, Setting("500 clients", 500, 1))
}
_LARGE: Final = ("-d", str(LARGE_BYTES), "-r", str(LARGE_KEYS))
BITMAP_WORKLOADS: Final = (
    Workload("BITCOUNT of 1 MB", ["bitcount", "one"], _fill_bitmaps),
    Workload("BITOP AND of 1 MB", ["bitop", "and", "both", "one", "other"], _fill_bitmaps),
)
WORKLOADS: Final = {
    each.name: each
    for each in (
        SET,
        GET,
        Workload("LPUSH", ["-t", "lpush"]),
        Workload("ZADD", ["-t", "zadd"]),
        # redis-benchmark's own test of LRANGE fills the list first, within the measurement.
        Workload("LRANGE of 100", ["lrange", "mylist", "0", "99"], _fill_list),
        Workload("SET of 64 kB", ["-t", "set", *_LARGE]),
        Workload("GET of 64 kB", ["-t", "get", *_LARGE], _fill_large_strings),
        *BITMAP_WORKLOADS,
    )
}


@benchmark(
    selection_option("--command", list(WORKLOADS), ["GET", "SET"]),
    selection_option("--setting", list(SETTINGS), list(SETTINGS)[:3], quick_count=3),
    rounds_option(3),
    seconds_option(0.6),
    needs=["redis-benchmark"],
)
def run(
    servers: Servers, command: Sequence[str], setting: Sequence[str], rounds: int, seconds: float
) -> Iterator[Table]:
    """Requests per second and latency under redis-benchmark.

    Sentrio, Redis and Valkey run without persistence, with 100,000 possible keys. Each round starts
    new processes and warms them up, because one process can be a fifth slower than the next for its
    whole lifetime. Within a round, the servers take turns about every 0.15 s, because the speed of
    the machine varies too. Figures are medians of the rounds.
    """
    with start_contenders(servers) as contenders:
        for clients in (SETTINGS[name] for name in setting):
            rows = []
            for workload in (WORKLOADS[name] for name in command):
                report_progress(f"{workload.name}, {clients.name}")
                figures = measure(contenders, workload, clients, rounds, seconds)
                bound = (
                    0.5 if workload in BITMAP_WORKLOADS else 0.95 if clients is ONE_CLIENT else 1
                )
                rows += compare(workload.name, figures, min_ratio(bound))
            yield Table(clients.name, rows, theirs=BEST_PEER)
