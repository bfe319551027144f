"""BF.ADD and BF.EXISTS beside SET, and the memory of filters beside their theoretical size."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

import psutil

from bench.benchmark import benchmark, rounds_option, seconds_option
from bench.load import KEYSPACE, PIPELINED, Contender, Figures, Setting, Workload, measure, must
from bench.programs import Servers
from bench.results import Measurement, Table, max_ratio
from sentrio.testing import ServerProcess
from tests.support.clients.wire import Client

ITEM: Final = "item:__rand_int__"
SET: Final = Workload("SET", ["SET", "key:__rand_int__", "xxx"])
CAPACITY: Final = 1_000_000
FILTERS: Final = 64  # measured together, because resident memory grows in steps of megabytes


class FilterStore(Contender):
    """A server that gets a request for a Bloom filter in place of each SET.

    ``spread`` is the number of different items in the requests. The filter starts with the first
    KEYSPACE of them.
    """

    def __init__(self, server: ServerProcess, command: str, spread: int) -> None:
        super().__init__(server)
        self._requests = Workload(command, ["-r", str(spread), command, "filter", ITEM], fill)

    def prepare(self, workload: Workload) -> None:
        super().prepare(self._requests)

    def send(self, workload: Workload, setting: Setting, count: int) -> Figures:
        return super().send(self._requests, setting, count)


def fill(client: Client) -> None:
    must(client("BF.RESERVE", "filter", 0.01, 10 * CAPACITY))
    client.send_all([b"BF.ADD", b"filter", b"item:%012d" % n] for n in range(KEYSPACE))


def measure_memory(program: list[str], command: str, *arguments: str | float) -> float:
    """Return by how many resident bytes a new server grows for each key that a command creates."""
    with ServerProcess(program) as server, Client(server, timeout=120.0) as client:
        process = psutil.Process(server.pid)
        must(client(command, "first", *arguments))  # imports the module
        before = process.memory_info().rss
        for number in range(FILTERS):
            must(client(command, number, *arguments))
        return float(process.memory_info().rss - before) / FILTERS


def compute_optimum(error: float) -> float:
    """Return the bytes of an optimal Bloom filter for CAPACITY items."""
    return CAPACITY * -math.log(error) / math.log(2) ** 2 / 8


@benchmark(rounds_option(3), seconds_option(1.5), needs=["redis-benchmark"])
def run(servers: Servers, rounds: int, seconds: float) -> Iterator[Table]:
    """Bloom filters beside strings, and the memory of filters and sketches.

    All run on Sentrio. The times are the server's processor time for each request from 50 clients
    with pipelines of 16, beside that of SET. The memory is resident memory, beside the theoretical
    size for a million items or counters.
    """
    ours, _ = servers.pair
    sizes: list[tuple[str, str, list[str | float], float]] = [
        ("Bloom filter, 1%", "BF.RESERVE", [0.01, CAPACITY], compute_optimum(0.01)),
        ("Bloom filter, 0.1%", "BF.RESERVE", [0.001, CAPACITY], compute_optimum(0.001)),
        (
            "the same, NONSCALING",
            "BF.RESERVE",
            [0.001, CAPACITY, "NONSCALING"],
            compute_optimum(0.001),
        ),
        ("cuckoo filter", "CF.RESERVE", [CAPACITY], CAPACITY),
        ("count-min sketch", "CMS.INITBYDIM", [CAPACITY // 5, 5], 4 * CAPACITY),
    ]
    cases = [
        ("BF.ADD, new items", "BF.ADD", 2_000_000_000),
        ("BF.EXISTS, present items", "BF.EXISTS", KEYSPACE),
        ("BF.EXISTS, absent items", "BF.EXISTS", 2_000_000_000),
    ]
    memory = [
        Measurement(name, "B", measure_memory(ours, command, *words), size, max_ratio(1.2))
        for name, command, words, size in sizes
    ]
    times = []
    with ServerProcess(ours) as first, ServerProcess(ours) as second:
        for name, command, spread in cases:
            stores = [FilterStore(first, command, spread), Contender(second)]
            filters, strings = measure(stores, SET, PIPELINED, rounds, seconds)
            times.append(Measurement(name, "µs", filters.cpu, strings.cpu, max_ratio(5.0)))
    yield Table("Bloom filters", times, "Filter", "SET")
    yield Table("Memory of filters and sketches", memory, "Sentrio", "Theory")
