"""TS.ADD beside SET, and the memory of a time series' samples."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from itertools import accumulate
from typing import Final

import psutil

from bench.benchmark import benchmark, rounds_option, seconds_option
from bench.load import PIPELINED, Contender, Figures, Setting, Workload, measure, must
from bench.programs import Servers
from bench.results import Measurement, Table, max_ratio
from sentrio.testing import ServerProcess
from tests.support.clients.wire import Client

KEY: Final = "key:__rand_int__"
SET: Final = Workload("SET", ["SET", KEY, "42.5"])
SERIES: Final = 10_000  # so many that most samples of one series get different milliseconds
COUNTERS: Final = 20
SAMPLES: Final = 50_000  # of each counter
BATCH: Final = 500
START_MS: Final = 1_700_000_000_000
MAX_SAMPLE_BYTES: Final = 4


class SeriesStore(Contender):
    """A server that gets a TS.ADD with the current time, and these words, in place of each SET."""

    def __init__(self, server: ServerProcess, *words: str) -> None:
        super().__init__(server)
        request = ["-r", str(SERIES), "TS.ADD", KEY, "*", "42.5", *words]
        self._requests = Workload("TS.ADD", request, create_series)

    def prepare(self, workload: Workload) -> None:
        super().prepare(self._requests)

    def send(self, workload: Workload, setting: Setting, count: int) -> Figures:
        return super().send(self._requests, setting, count)


def create_series(client: Client) -> None:
    keys = (b"key:%012d" % n for n in range(SERIES))
    client.send_all([b"TS.CREATE", key, b"DUPLICATE_POLICY", b"LAST"] for key in keys)


def measure_counters(server: ServerProcess, draw_step: Callable[[], int]) -> float:
    """Return the resident bytes for each sample of counters that are read every ten seconds."""
    process = psutil.Process(server.pid)
    sizes = []
    with Client(server, timeout=120.0) as client:
        for number in range(COUNTERS + 1):
            key = b"counter:%d" % number
            must(client("TS.CREATE", key))
            values = list(accumulate(draw_step() for _ in range(SAMPLES)))
            for start in range(0, SAMPLES, BATCH):
                batch = range(start, start + BATCH)
                words = (word for n in batch for word in (key, START_MS + 10_000 * n, values[n]))
                must(client("TS.MADD", *words))
            sizes.append(process.memory_info().rss)
    return float(sizes[-1] - sizes[0]) / (COUNTERS * SAMPLES)  # the first one warms the server up


@benchmark(rounds_option(3), seconds_option(1.5), needs=["redis-benchmark"])
def run(servers: Servers, rounds: int, seconds: float) -> Iterator[Table]:
    """Time series beside strings, and the memory of their samples.

    All run on Sentrio. The times are the server's processor time for each request from 50 clients
    with pipelines of 16, beside that of SET. The memory is resident memory, for a million samples
    of counters with a regular interval.
    """
    ours, _ = servers.pair
    draw = random.Random(0)
    steps: dict[str, Callable[[], int]] = {
        "counter, steps of 1": lambda: 1,
        "counter, random steps up to 100": lambda: draw.randint(0, 100),
    }
    memory = []
    for name, draw_step in steps.items():
        with ServerProcess(ours) as server:
            size = measure_counters(server, draw_step)
        memory.append(Measurement(name, "B", size, MAX_SAMPLE_BYTES, max_ratio(1.0)))
    cases = {"TS.ADD": [], "TS.ADD, with labels": ["LABELS", "host", "web-1", "cpu", "cpu-total"]}
    times = []
    with ServerProcess(ours) as first, ServerProcess(ours) as second:
        for name, words in cases.items():
            stores = [SeriesStore(first, *words), Contender(second)]
            series, strings = measure(stores, SET, PIPELINED, rounds, seconds)
            times.append(Measurement(name, "µs", series.cpu, strings.cpu, max_ratio(5.0)))
    yield Table("Time series", times, "Series", "SET")
    yield Table("Memory of a sample", memory, "Sentrio", "Limit")
