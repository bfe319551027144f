"""How the cost of each kind of query grows with the index, while its result stays the same."""

from __future__ import annotations

import json
import struct
import time
from collections.abc import Iterator
from random import Random
from statistics import median
from typing import Any, Final

import psutil

from bench.benchmark import benchmark, count_option, rounds_option
from bench.load import must
from bench.programs import Servers
from bench.results import Measurement, Table
from sentrio.testing import ServerProcess
from tests.support.clients.wire import Client

SMALL_INDEX: Final = 1000
MATCHES: Final = 10
SCHEMA: Final = (
    "$.text AS text TEXT $.name AS name TAG $.kind AS kind TAG $.n AS n NUMERIC SORTABLE "
    "$.sizes[*] AS sizes NUMERIC $.place AS place GEO $.stores[*] AS stores GEO "
    "$.shape AS shape GEOSHAPE FLAT $.note AS note TAG INDEXMISSING "
    "$.v AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
)
AREA: Final = ("PARAMS", 2, "area", "POLYGON((49 49, 51 49, 51 51, 49 51, 49 49))")
NEAR: Final = ("PARAMS", 2, "v", struct.pack("ff", 50, 50))
# Each finds the same MATCHES documents. All others have the word "common" and the kind "plain".
QUERIES: Final[dict[str, tuple[str | bytes | int, ...]]] = {
    "word": ("rare",),
    "rare and common word": ("rare common",),
    "phrase": ('"common rare"',),
    "prefix": ("needle*",),
    "wildcard after a prefix": ("w'needle?x'",),
    "tag": ("@kind:{special}",),
    "prefix of a tag": ("@name:{needle*}",),
    "negation": ("-@kind:{plain}",),
    "missing field": ("ismissing(@note)",),
    "range": ("@n:[-10 -1]",),
    "range, sorted": ("@n:[-10 -1]", "SORTBY", "n"),
    "range of an array": ("@sizes:[-10 -1]",),
    "circle": ("@place:[100 0 1 km]",),
    "circle of an array": ("@stores:[100 0 1 km]",),
    "shape": ("@shape:[WITHIN $area]", *AREA),
    "sorted by a tag": ("rare", "SORTBY", "name"),
    "sorted by a text": ("rare", "SORTBY", "text"),
    "scored by TFIDF": ("rare common", "SCORER", "TFIDF"),
    "nearest vectors": (f"*=>[KNN {MATCHES} @v $v]", *NEAR),
    "nearest vectors with a tag": (f"@kind:{{special}}=>[KNN {MATCHES} @v $v]", *NEAR),
    "range of vectors": ("@v:[VECTOR_RANGE 1 $v]", *NEAR),
}
AGGREGATIONS: Final[dict[str, tuple[str | bytes | int, ...]]] = {
    "groups": ("rare", "GROUPBY", 1, "@name", "REDUCE", "SUM", 1, "@n"),
    "rows, sorted by a tag": ("rare", "SORTBY", 1, "@name", "LOAD", 1, "@text"),
}
PATTERNS: Final = {"suffix": "*5x", "infix": "*eedl*", "fuzzy": "%needlex%"}
REQUESTS: Final = {
    **{name: ("FT.SEARCH", "docs", *words, "NOCONTENT") for name, words in QUERIES.items()},
    **{name: ("FT.AGGREGATE", "docs", *words) for name, words in AGGREGATIONS.items()},
    # These come last, because their forked children would add to the time of the next query.
    **{name: ("FT.SEARCH", "docs", text, "NOCONTENT") for name, text in PATTERNS.items()},
}


def make_documents(count: int) -> Iterator[list[bytes]]:
    """Yield requests for ``count`` documents, of which the first MATCHES are special."""
    random = Random(0)
    for number in range(count):
        x, y = random.uniform(-40, 40), random.uniform(-40, 40)
        name = f"item{number}"
        document: dict[str, object] = {
            "text": f"common {name}",
            "name": name,
            "kind": "plain",
            "n": number,
        }
        document |= {"sizes": [number, number + 1], "place": f"{x},{y}", "note": "x"}
        document |= {"stores": [f"{x},{y}", f"{y},{x}"], "shape": f"POINT({x} {y})"}
        document["v"] = [x, y]
        if number < MATCHES:
            name = f"needle{number}x"
            document = {"text": f"common rare {name} z{number}5x", "name": name, "kind": "special"}
            document |= {"n": -1 - number, "sizes": [0, -1 - number], "place": "100,0"}
            document |= {"stores": ["0,0", "100,0"], "shape": "POINT(50 50)"}
            document["v"] = [50, 50 + number / 100]
        yield [b"JSON.SET", b"doc:%d" % number, b"$", json.dumps(document).encode()]


def count_vector_backlog(client: Client) -> int:
    """Return how many vectors the server has yet to add to the graph."""
    info: Any = client("FT.INFO", "docs")
    return int(info[info.index(b"vector_backlog") + 1])


def time_queries(server: ServerProcess, documents: int, rounds: int, round_ms: int) -> list[float]:
    """Return the median microseconds of each query, including those of forked children."""
    process = psutil.Process(server.pid)
    times: list[float] = []
    with Client(server, timeout=600.0) as client:
        must(client("FT.CREATE", "docs", "ON", "JSON", "SCHEMA", *SCHEMA.split()))
        client.send_all(make_documents(documents))
        client("FT.SEARCH", "docs", "*")  # waits until all documents are indexed
        while count_vector_backlog(client):
            time.sleep(0.1)
        for words in REQUESTS.values():
            request = (*words, "TIMEOUT", 0, "DIALECT", 2)
            reply: Any = client(*request)
            assert reply[0] == MATCHES, (words, reply)
            samples: list[float] = []
            for _ in range(rounds):
                before, done = sum(process.cpu_times()[:4]), 0
                # The kernel counts in ticks of 10 ms, so a round must take many of them.
                while (spent := sum(process.cpu_times()[:4]) - before) < round_ms / 1000:
                    client(*request)
                    done += 1
                samples.append(spent / done * 1e6)
            times.append(median(samples))
    return times


@benchmark(
    rounds_option(3),
    count_option("--documents", 100_000, 2000, "How many documents the larger index has."),
    count_option("--milliseconds", 200, 10, "The processor time of a round."),
)
def run(servers: Servers, rounds: int, documents: int, milliseconds: int) -> Iterator[Table]:
    """Each kind of query with ten matches, in a large index beside one of 1,000 documents.

    The times are the server's processor time for each request from one client.
    """
    ours, _ = servers.pair
    times = []
    for count in (documents, SMALL_INDEX):
        with ServerProcess(ours, "--search-build-timeout", "0") as server:
            times.append(time_queries(server, count, rounds, milliseconds))
    rows = [Measurement(name, "µs", *pair) for name, *pair in zip(REQUESTS, *times, strict=True)]
    yield Table("Ten matches", rows, f"{documents:,} documents", f"{SMALL_INDEX:,} documents")
