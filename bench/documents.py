"""JSON.SET and JSON.GET of a small document, beside SET and GET of the same text."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from typing import Final

import psutil

from bench.benchmark import benchmark, rounds_option, seconds_option
from bench.load import KEYSPACE, PIPELINED, Contender, Figures, Setting, Workload, measure, must
from bench.programs import Servers
from bench.results import Measurement, Table, max_ratio
from sentrio.testing import ServerProcess
from tests.support.clients.wire import Client

ORDER: Final = {
    "id": 1048576,
    "customer": {"name": "Ada Lovelace", "email": "ada@example.com", "verified": True},
    "address": {"street": "12 St James's Square", "city": "London", "postcode": "SW1Y 4LB"},
    "items": [
        {"sku": "TEA-0042", "quantity": 2, "price": 7.95},
        {"sku": "POT-0007", "quantity": 1, "price": 34.5},
    ],
    "tags": ["gift", "express"],
    "coupon": None,
    "total": 50.4,
    "note": "Ring the bells.",
    "status": "paid",
    "created": "2026-03-14T09:26:53Z",
}
TEXT: Final = json.dumps(ORDER, separators=(",", ":"))
SPACED: Final = json.dumps(ORDER)  # as redis-py sends it
ESCAPED: Final = SPACED.replace("London", r"K\u00f6ln")  # and as it sends letters outside ASCII
KEY: Final = "key:__rand_int__"


class DocumentStore(Contender):
    """A server that gets the JSON command in place of each SET or GET."""

    def prepare(self, workload: Workload) -> None:
        super().prepare(Workload(workload.name, [], fill_documents))

    def send(self, workload: Workload, setting: Setting, count: int) -> Figures:
        command, key, *value = workload.arguments
        words = [f"JSON.{command}", key, "$", *value]
        return super().send(Workload(workload.name, words), setting, count)


def fill_strings(client: Client) -> None:
    client.send_all([b"SET", b"key:%012d" % n, TEXT.encode()] for n in range(KEYSPACE))


def fill_documents(client: Client) -> None:
    client.send_all([b"JSON.SET", b"key:%012d" % n, b"$", TEXT.encode()] for n in range(KEYSPACE))


def fill_empty_strings(client: Client) -> None:
    client.send_all([b"SET", b"key:%012d" % n, b""] for n in range(KEYSPACE))


def measure_memory(server: ServerProcess, fill: Callable[[Client], None]) -> float:
    """Return by how many resident bytes a new server grows for each key."""
    process = psutil.Process(server.pid)
    with Client(server, timeout=120.0) as client:
        must(client("JSON.SET", "first", "$", TEXT))  # imports the module
        before = process.memory_info().rss
        fill(client)
    return float(process.memory_info().rss - before) / KEYSPACE


@benchmark(rounds_option(3), seconds_option(1.5), needs=["redis-benchmark"])
def run(servers: Servers, rounds: int, seconds: float) -> Iterator[Table]:
    """JSON documents of 400 bytes, beside the same text in strings.

    Both run on Sentrio. The times are the server's processor time for each request from 50 clients
    with pipelines of 16. The memory is compared with the length of the text. That of the value is
    what a key takes beyond one with an empty string.
    """
    ours, _ = servers.pair
    cases = [
        ("JSON.SET", ["SET", KEY, TEXT], max_ratio(4.0)),
        ("JSON.SET, with spaces", ["SET", KEY, SPACED], max_ratio(4.0)),
        ("JSON.SET, with a Unicode escape", ["SET", KEY, ESCAPED], max_ratio(4.0)),
        ("JSON.GET", ["GET", KEY], max_ratio(4.0)),
    ]
    with ServerProcess(ours) as first, ServerProcess(ours) as second:
        total = measure_memory(first, fill_documents)
        value = total - measure_memory(second, fill_empty_strings)
        rows = [
            Measurement("memory of the value", "B", value, len(TEXT), max_ratio(1.5)),
            Measurement("memory with its key", "B", total, len(TEXT), max_ratio(1.5)),
        ]
        stores = [DocumentStore(first), Contender(second)]
        for name, words, target in cases:
            workload = Workload(name, words, fill_strings)
            documents, strings = measure(stores, workload, PIPELINED, rounds, seconds)
            rows.append(Measurement(name, "µs", documents.cpu, strings.cpu, target))
    yield Table("JSON documents", rows, "Document", "String")
