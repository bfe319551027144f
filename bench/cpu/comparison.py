"""Lets our node and its peers take turns at the same requests, and compares with the best peer."""

from __future__ import annotations

import itertools
import random
import statistics
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Final

from bench.cpu import catalogue
from bench.cpu.applications import APPLICATIONS, Recording, record
from bench.cpu.catalogue import Row
from bench.cpu.driver import Batch, Driver, make_batches
from bench.duel import Duel
from bench.load import SETTINGS, WORKLOADS, Contender, settle
from bench.load import measure as measure_load
from bench.rounds import column_medians, measure_medians
from sentrio.node.protocol.slots import SLOTS
from sentrio.testing import ServerProcess, wait_until
from tests.wire import Client

METHOD: Final = (
    "`python -m bench --cpu` measures the processor time of our node, Redis 8 and Valkey 9, with "
    "their default directives except for snapshots. The column `best peer` has the lower figure of "
    "those two. All get the same requests, from four clients in pipelines of 32, for 300,000 keys "
    "and 20,000 larger collections (`bench/cpu/catalogue.py`). They take turns about every 20 ms, "
    "and a ratio is the median of those of the turns. A row with several requests shows their "
    "mean. The requests of applications are recorded first, and sent again by one client, starting "
    "without data. In cluster mode, one node owns all slots. With a replica, only the master's "
    "time counts."
)

MAX_MEAN: Final = 1.1  # times the best peer's, as the limits below
MAX_ROW: Final = 1.5
MAX_FULL_CACHE: Final = 1.3
MAX_SATURATED: Final = 1.15
MAX_PACED: Final = 1.4
MAX_LARGE_WRITE: Final = 1.2

CLIENTS: Final = 4
TURN_MICROSECONDS: Final = 20_000
TURNS_PER_ROUND: Final = 3
CACHE_BYTES: Final = 32 << 20
CACHE_VALUE: Final = b"x" * 300
TRACE_KEYS: Final = 400_000  # five times as many as fit
TRACE_READS: Final = 600_000

PLAIN: Final = "One server"
REPLICATED: Final = "With an append-only file and a replica"
CLUSTERED: Final = "In cluster mode"
DIRECTIVES: Final = {
    PLAIN: (),
    REPLICATED: (
        *("--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"),
        *("--repl-diskless-sync-delay", "0"),
    ),
    CLUSTERED: ("--cluster-enabled", "yes"),
}

Progress = Callable[[str], object]


def examine_cpu(
    commands: Sequence[list[str]], rounds: int, progress: Progress
) -> dict[str, list[Duel]]:
    """Return tables by their titles. The first of ``commands`` is ours, and the next is Redis."""
    with ServerProcess(commands[1], "--save", "") as server:
        recordings = {name: record(server, run) for name, run in APPLICATIONS.items()}
    data = make_batches([request] for request in catalogue.generate_data())
    turns = rounds * TURNS_PER_ROUND
    tables: dict[str, list[Duel]] = {}
    for title in DIRECTIVES:
        progress(title)
        with _start(commands, title) as servers:
            rows = []
            if title != CLUSTERED:  # their transactions and scripts have keys of several slots
                rows += [_replay(servers, *each, turns) for each in recordings.items()]
            for server in servers:
                server.call("FLUSHALL")
                Driver(server).measure(data)
            rows += [_compare_row(servers, row, turns) for row in catalogue.ROWS]
        tables[title] = [_summarize(rows), *rows]
    for title, examine in (
        ("A full cache", _examine_cache),
        ("Without pipelining", _examine_unpipelined),
        (f"Atomic writes of {catalogue.LARGE_ELEMENTS:,} elements", _examine_large_writes),
    ):
        progress(title)
        with _start(commands, PLAIN) as servers:
            tables[title] = examine(servers, rounds)
    return tables


@contextmanager
def _start(commands: Sequence[list[str]], title: str) -> Iterator[list[ServerProcess]]:
    with ExitStack() as stack:
        servers = []
        for command in commands:
            server = stack.enter_context(ServerProcess(command, "--save", "", *DIRECTIVES[title]))
            servers.append(server)
            if title == REPLICATED:
                replica = stack.enter_context(ServerProcess(command, "--save", ""))
                replica.call("REPLICAOF", *server.address)
                replica.wait_until_synchronized()
            elif title == CLUSTERED:
                server.call("CLUSTER", "ADDSLOTSRANGE", 0, SLOTS - 1)
                wait_until(partial(_is_up, server), "the cluster is up")
        yield servers


def _is_up(server: ServerProcess) -> bool:
    return "cluster_state:ok" in str(server.call("CLUSTER", "INFO"))


def _compare(name: str, figures: Sequence[float], limit: float, unit: str = "µs") -> Duel:
    return Duel(name, unit, figures[0], min(figures[1:]), limit)


def _compare_turns(name: str, turns: Sequence[Sequence[float]], limit: float) -> Duel:
    """Compare within each turn, since the machine's speed changes from one turn to the next."""
    medians = column_medians(turns)
    best = min(range(1, len(medians)), key=medians.__getitem__)
    ratio = statistics.median(turn[0] / turn[best] for turn in turns)
    return Duel(name, "µs", ratio * medians[best], medians[best], limit)


def _summarize(rows: list[Duel]) -> Duel:
    ours = statistics.geometric_mean(row.ours for row in rows)
    theirs = statistics.geometric_mean(row.theirs for row in rows)
    return Duel(f"geometric mean of {len(rows)} rows", "µs", ours, theirs, MAX_MEAN)


def _compare_row(
    servers: Sequence[ServerProcess], row: Row, turns: int, limit: float = MAX_ROW
) -> Duel:
    draw = random.Random(row.name)
    drivers = [Driver(server, CLIENTS) for server in servers]

    def make(count: int) -> list[Batch]:
        return make_batches(row.draw(draw) for _ in range(count))

    batches = make(catalogue.GROUPS)  # warms up, and fills caches such as that of PFCOUNT
    cost = min(driver.measure(batches) for driver in drivers) * len(row.draw(draw))
    found = []
    for _ in range(turns):
        batches = make(max(round(TURN_MICROSECONDS / cost), 200))
        found.append([driver.measure(batches) for driver in drivers])
    return _compare_turns(row.name, found, limit)


def _replay(servers: Sequence[ServerProcess], name: str, recording: Recording, turns: int) -> Duel:
    batches = make_batches(recording.groups)

    def measure(server: ServerProcess) -> float:
        server.call("FLUSHALL")
        for request in recording.scripts:
            server.call(*request)
        return Driver(server).measure(batches)

    found = [[measure(server) for server in servers] for _ in range(turns)]
    return _compare_turns(name, found, MAX_ROW)


def _examine_cache(servers: Sequence[ServerProcess], rounds: int) -> list[Duel]:
    """Measure writes that each evict a key, and the misses of reads by Zipf's law."""
    for server in servers:
        server.call("CONFIG", "SET", "maxmemory", CACHE_BYTES, "maxmemory-policy", "allkeys-lru")
    draw = random.Random(3)
    weights = list(itertools.accumulate(rank**-0.8 for rank in range(1, TRACE_KEYS + 1)))
    ranks = draw.choices(range(TRACE_KEYS), cum_weights=weights, k=TRACE_READS)
    misses = [0] * len(servers)
    for start in range(0, TRACE_READS, 1000):  # in turns, since LRU clocks count seconds
        keys = [b"page:%d" % rank for rank in ranks[start : start + 1000]]
        reads = make_batches([[b"GET", key]] for key in keys)
        for at, server in enumerate(servers):
            replies = zip(keys, Driver(server).send(reads), strict=True)
            missing = [key for key, reply in replies if reply == b"$-1\r\n"]
            misses[at] += len(missing)
            Driver(server).send(make_batches([[b"SET", key, CACHE_VALUE]] for key in missing))
    row = Row("SET of a new key, `allkeys-lru`", f"SET new:$serial {CACHE_VALUE.decode()}")
    return [
        _compare_row(servers, row, rounds * TURNS_PER_ROUND, MAX_FULL_CACHE),
        Duel(f"misses of {TRACE_READS:,} reads, beside Redis", "", misses[0], misses[1], 1.0),
    ]


def _examine_unpipelined(servers: Sequence[ServerProcess], rounds: int) -> list[Duel]:
    found = []
    contenders = [Contender(server) for server in servers]
    setting, seconds = SETTINGS[0], 1.5
    for workload in WORKLOADS[:2]:
        slices = setting.count_slices(seconds)
        figures = measure_load(contenders, workload, setting, rounds, seconds, slices)
        name = f"{workload.name}, {setting.name} of redis-benchmark"
        found.append(_compare(name, [each.cpu for each in figures], MAX_SATURATED))
    draw = random.Random(4)
    row = Row("", "SET session:$key $value; GET session:$key")
    requests = [request for _ in range(250) for request in row.draw(draw)]
    batches = make_batches(([request] for request in requests), 1)
    costs = measure_medians(
        lambda server: Driver(server).measure(batches, 0.001), servers, rounds * TURNS_PER_ROUND
    )
    return [*found, _compare("SET and GET, with pauses of 1 ms", costs, MAX_PACED)]


def _examine_large_writes(servers: Sequence[ServerProcess], rounds: int) -> list[Duel]:
    data = make_batches(([request] for request in catalogue.generate_large_data()), 1)
    for server in servers:
        Driver(server).measure(data)

    def measure(row: Row, server: ServerProcess) -> float:
        server.call("DEL", "{large}result")
        with Client(server) as client:
            settle(client)
        return Driver(server).measure(make_batches([row.draw(random.Random())])) / 1000

    return [
        _compare(
            row.name, measure_medians(partial(measure, row), servers, rounds), MAX_LARGE_WRITE, "ms"
        )
        for row in catalogue.LARGE_WRITES
    ]
