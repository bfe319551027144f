"""Grouping, sorting and the first page of a cursor, beside an earlier build."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from random import Random
from statistics import median
from typing import Final

import psutil

from bench.benchmark import SizeOption, benchmark, count_option, rounds_option, seconds_option
from bench.load import must
from bench.programs import Servers
from bench.results import Measurement, Table, max_ratio
from bench.shards import CACHE
from sentrio.testing import Cluster, ServerProcess, wait_until
from tests.support.clients.wire import Client
from tests.support.deployments.forks import list_forks

DIRECTIVES: Final = ("--search-timeout", "0", "--search-build-timeout", "0")
SCHEMA: Final = (
    "number NUMERIC price NUMERIC time NUMERIC town TAG shop TAG SORTABLE "
    "title TEXT name TEXT SORTABLE"
)
AGGREGATE: Final = "FT.AGGREGATE sales *"
COUNT: Final = "REDUCE COUNT 0 AS n"
TOP: Final = "SORTBY 2 @n DESC"
SEARCH_BY_NUMBER: Final = "FT.SEARCH, SORTBY a number"  # has no target: it has always used a column
QUERIES: Final = {
    "GROUPBY a tag": f"{AGGREGATE} GROUPBY 1 @town {COUNT}",
    "GROUPBY a SORTABLE tag, five reducers": f"{AGGREGATE} GROUPBY 1 @shop {COUNT} "
    "REDUCE SUM 1 @price REDUCE AVG 1 @price REDUCE MAX 1 @price REDUCE STDDEV 1 @price",
    "GROUPBY, distinct values and a median": f"{AGGREGATE} GROUPBY 1 @town "
    "REDUCE COUNT_DISTINCT 1 @shop REDUCE QUANTILE 2 @price 0.5",
    "GROUPBY, a list and a first value": f"{AGGREGATE} GROUPBY 1 @town "
    "REDUCE TOLIST 1 @shop REDUCE FIRST_VALUE 4 @title BY @price DESC",
    "GROUPBY two tags": f"{AGGREGATE} GROUPBY 2 @town @shop {COUNT} {TOP}",
    "GROUPBY a number": f"{AGGREGATE} GROUPBY 1 @price {COUNT} {TOP}",
    "GROUPBY a unique text": f"{AGGREGATE} GROUPBY 1 @title {COUNT} {TOP}",
    "LOAD, FILTER, APPLY, GROUPBY": f"{AGGREGATE} LOAD 2 @town @price "
    f"FILTER \"@price > 50 && @town != 'Town 7'\" APPLY month(@time) AS m GROUPBY 1 @m {COUNT}",
    "APPLY to a unique text, GROUPBY": f"{AGGREGATE} APPLY substr(@title,0,1) AS a "
    f"GROUPBY 1 @a {COUNT}",
    "SORTBY a number": f"{AGGREGATE} SORTBY 2 @price DESC",
    "SORTBY a tag and a number": f"{AGGREGATE} SORTBY 3 @town @price DESC",
    "SORTBY a SORTABLE text": f"{AGGREGATE} SORTBY 1 @name",
    "LOAD *, APPLY, SORTBY": f"{AGGREGATE} LOAD * APPLY @price*1.2 AS gross SORTBY 1 @gross",
    "FT.SEARCH, SORTBY a tag": "FT.SEARCH sales * SORTBY town",
    "FT.SEARCH, SORTBY a SORTABLE tag": "FT.SEARCH sales * SORTBY shop",
    "FT.SEARCH, SORTBY a text": "FT.SEARCH sales * SORTBY title DESC",
    "FT.SEARCH, SORTBY a SORTABLE text": "FT.SEARCH sales * SORTBY name",
    SEARCH_BY_NUMBER: "FT.SEARCH sales * SORTBY price",
}
MAX_RATIO: Final = 0.1
MAX_PAGE_RATIO: Final = 2
FIRST_PAGE: Final = "FT.AGGREGATE sales {} LOAD * WITHCURSOR COUNT 10"


def make_sales(count: int) -> Iterator[list[bytes]]:
    """Yield the requests that store small documents."""
    random = Random(0)
    for number in range(count):
        title = f"{random.choice(['Desk', 'Lamp', 'Shelf'])} model {random.getrandbits(32):08x}"
        fields = {
            "number": number,
            "price": random.randrange(20_000) / 100,
            "time": 1_700_000_000 + random.randrange(50_000_000),
            "town": f"Town {random.randrange(50)}",
            "shop": f"Shop {random.randrange(200)}",
            "title": title,
            "name": title,
        }
        words = ["HSET", f"sale:{number}", *(word for pair in fields.items() for word in pair)]
        yield [str(word).encode() for word in words]


class Shop:
    """Nodes with an index of sales, and a client of the first node."""

    def __init__(self, nodes: list[ServerProcess], client: Client) -> None:
        self._processes = [psutil.Process(node.pid) for node in nodes]
        self._client = client

    def _read_seconds(self) -> float:
        """Return the processor time of the nodes and their children, once those have exited."""
        wait_until(lambda: not any(list_forks(each.pid) for each in self._processes), "the forks")
        return float(sum(sum(each.cpu_times()[:4]) for each in self._processes))

    def measure(self, query: str, seconds: float) -> float:
        """Repeat a query for ``seconds`` of processor time, and return the milliseconds of one."""
        words, count, start = shlex.split(query), 0, self._read_seconds()
        while (spent := self._read_seconds() - start) < seconds:
            for _ in range(count + 1):
                reply = self._client(*words)
                must(reply)
                if "WITHCURSOR" in words and isinstance(reply, list) and reply[1]:
                    must(self._client("FT.CURSOR", "DEL", "sales", str(reply[1])))
            count += count + 1
        return 1000 * spent / count


@contextmanager
def open_shop(command: list[str], shards: int, documents: int) -> Iterator[Shop]:
    """Run a standalone node or a cluster, and fill it."""
    with ExitStack() as stack:
        nodes: list[ServerProcess]
        if shards == 1:
            entrance = stack.enter_context(ServerProcess(command, *DIRECTIVES))
            nodes = [entrance]
        else:
            cluster = Cluster.of([command] * shards, *CACHE, *DIRECTIVES)
            stack.enter_context(cluster.with_sentinels(1, down_after_ms=600_000))
            nodes = [*cluster.form(shards).nodes]
            entrance = cluster.router
        with Client(entrance, timeout=600.0) as client:
            client.send_all(make_sales(documents))
        client = stack.enter_context(Client(nodes[0], timeout=600.0))
        must(client("FT.CREATE", "sales", "SCHEMA", *SCHEMA.split()))
        must(client(*QUERIES["GROUPBY a tag"].split()))  # waits for the index
        yield Shop(nodes, client)


@benchmark(
    rounds_option(3),
    seconds_option(0.5, "Processor time for which a round repeats a query."),
    count_option("--documents", 100_000, 2000, "How many hashes to index."),
    count_option("--shards", 1, 1, "How many shards hold them. 1: a standalone node."),
    SizeOption("--baseline", "", "", "The command that starts a node of an earlier build."),
)
def run(
    servers: Servers, rounds: int, seconds: float, documents: int, shards: int, baseline: str
) -> Iterator[Table]:
    """GROUPBY and SORTBY over all documents, and the first page of a cursor.

    The times are the processor time of all nodes and their forked children for one query. With
    `--baseline`, they are compared with that build's. The target refers to the last build that
    processed one row at a time. A cursor's first page, with FT.CURSOR DEL, is compared with that of
    a result that is 100 times smaller.
    """
    with ExitStack() as stack:
        commands = [servers.ours, *([shlex.split(baseline)] if baseline else [])]
        shops = [stack.enter_context(open_shop(each, shards, documents)) for each in commands]

        def measure(shop: Shop, query: str) -> float:
            return median(shop.measure(query, seconds) for _ in range(rounds))

        rows = []
        for name, query in QUERIES.items():
            ours, *theirs = (measure(shop, query) for shop in shops)
            target = max_ratio(MAX_RATIO) if theirs and name != SEARCH_BY_NUMBER else None
            rows.append(Measurement(name, "ms", ours, theirs[0] if theirs else None, target))
        yield Table("Grouping and sorting", rows, theirs="Baseline")
        few = measure(shops[0], FIRST_PAGE.format(f"'@number:[1 {documents // 100}]'"))
        rows = [
            Measurement(name, "ms", measure(shops[0], query), few, max_ratio(MAX_PAGE_RATIO))
            for name, query in (
                ("all documents", FIRST_PAGE.format("*")),
                ("a range of all numbers", FIRST_PAGE.format("'@number:[1 inf]'")),
            )
        ]
        yield Table("The first ten rows of a cursor", rows, "All match", "1% match")
