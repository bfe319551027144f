"""A search by a tag and a numeric range among a million hashes, beside GET."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from statistics import median
from typing import Final

import psutil

from bench.benchmark import benchmark, count_option, rounds_option
from bench.load import (
    FIFTY_CLIENTS,
    GET,
    Workload,
    fill_strings,
    must,
    processor_seconds,
    send_load,
)
from bench.programs import Servers
from bench.results import Measurement, Table, max_ratio
from sentrio.testing import ServerProcess
from tests.support.clients.wire import Client

TAG_COUNTS: Final = {"seller": 1000, "brand": 100, "category": 10}
SCHEMA: Final = ("SCHEMA", "seller", "TAG", "brand", "TAG", "category", "TAG", "price", "NUMERIC")
MAX_RATIO: Final = 20


def make_products(count: int) -> Iterator[list[bytes]]:
    """Yield requests. Tags have the form of redis-benchmark's random numbers."""
    random = Random(0)
    for number in range(count):
        request = ["HSET", f"product:{number}", "price", f"{random.uniform(0, 1000):.2f}"]
        for field, tags in TAG_COUNTS.items():
            request += [field, f"{random.randrange(tags):012d}"]
        yield [word.encode() for word in request]


def make_search(field: str) -> Workload:
    """Return searches whose texts vary, so that the server has to parse them."""
    tags = TAG_COUNTS[field]
    query = f"@{field}:{{__rand_int__}} @price:[200.__rand_int__ 300.__rand_int__]"
    return Workload(f"1 of {tags} tags", ["-r", str(tags), "FT.SEARCH", "products", query])


def build_index(server: ServerProcess, documents: int) -> list[Measurement]:
    """Store the documents, and return what indexing them has cost."""
    process = psutil.Process(server.pid)
    with Client(server, timeout=600.0) as client:
        client("FT.INFO", "products")  # imports the module
        client.send_all(make_products(documents))
        size, seconds = process.memory_info().rss, processor_seconds([server])
        must(client("FT.CREATE", "products", "PREFIX", 1, "product:", *SCHEMA))
        must(client("FT.SEARCH", "products", "*"))
        size, seconds = process.memory_info().rss - size, processor_seconds([server]) - seconds
        fill_strings(client)
    return [
        Measurement("indexing a document", "µs", seconds / documents * 1e6),
        Measurement("index memory for a document", "B", size / documents),
    ]


@benchmark(
    rounds_option(5),
    count_option("--documents", 1_000_000, 2000, "How many hashes to index."),
    count_option("--queries", 3000, 200, "How many queries of each kind a round has."),
    needs=["redis-benchmark"],
)
def run(servers: Servers, rounds: int, documents: int, queries: int) -> Iterator[Table]:
    """FT.SEARCH for one tag and a tenth of the prices: the exact total, and 10 whole documents.

    The times are the server's processor time for each request from 50 clients without pipelining.
    """
    ours, _ = servers.pair
    counts = [(GET, MAX_RATIO * queries), *((make_search(field), queries) for field in TAG_COUNTS)]
    times: dict[str, list[float]] = {workload.name: [] for workload, _ in counts}
    with ServerProcess(ours, "--search-build-timeout", "0") as server:
        rows = build_index(server, documents)
        for _ in range(rounds):
            for workload, count in counts:
                times[workload.name].append(send_load(server, workload, FIFTY_CLIENTS, count).cpu)
    get = median(times.pop(GET.name))
    for name, each in times.items():
        rows.append(Measurement(name, "µs", median(each), get, max_ratio(MAX_RATIO)))
    yield Table("A filter by tag and number", rows, "FT.SEARCH", "GET")
