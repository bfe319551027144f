"""Autocompletion in a suggestion dictionary with a million entries."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from typing import Final

import psutil

from bench.benchmark import benchmark, count_option
from bench.load import must, processor_seconds
from bench.programs import Servers
from bench.results import Measurement, Table
from sentrio.testing import ServerProcess
from tests.support.clients.wire import Client

LETTERS: Final = "etaoinshrdlcumwfgypbvkjxqz"  # in English, by falling frequency
QUERIES: Final = [(1, ""), (3, ""), (3, "FUZZY"), (6, "FUZZY")]  # a prefix's length, and options


def make_title(random: Random) -> str:
    """Return one to three random words, with the first letters of LETTERS most often."""
    weights = range(len(LETTERS), 0, -1)
    lengths = [random.randint(4, 9) for _ in range(random.randint(1, 3))]
    return " ".join("".join(random.choices(LETTERS, weights, k=length)) for length in lengths)


@benchmark(
    count_option("--entries", 1_000_000, 2000, "How many suggestions to add."),
    count_option("--queries", 100, 20, "How many queries of each kind to send."),
)
def run(servers: Servers, entries: int, queries: int) -> Iterator[Table]:
    """FT.SUGADD with random scores, and FT.SUGGET for the five best completions.

    The times are the server's processor time for each pipelined request. No read is offloaded.
    """
    random = Random(0)
    titles = [make_title(random).encode() for _ in range(entries)]
    with (
        ServerProcess(servers.pair[0], "--slow-read-threshold", "-1") as server,
        Client(server, timeout=600.0) as client,
    ):

        def time(name: str, requests: list[list[bytes]]) -> Measurement:
            start = processor_seconds([server])
            client.send_all(requests)
            return Measurement(
                name, "µs", (processor_seconds([server]) - start) / len(requests) * 1e6
            )

        must(client("FT.SUGADD", "titles", "first", 1))  # imports the module
        memory = psutil.Process(server.pid).memory_info
        size = memory().rss
        additions = [[b"FT.SUGADD", b"titles", t, b"%d" % random.randint(1, 1000)] for t in titles]
        rows = [time("FT.SUGADD", additions)]
        rows.append(Measurement("memory for an entry", "B", (memory().rss - size) / entries))
        for length, options in QUERIES:
            requests = [
                [b"FT.SUGGET", b"titles", title[:length], *options.encode().split()]
                for title in random.choices(titles, k=queries)
            ]
            rows.append(time(f"FT.SUGGET, prefix of length {length} {options}".strip(), requests))
    yield Table("Suggestions", rows)
