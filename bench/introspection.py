"""The processor time of commands that report on a server, for both servers side by side.

Client libraries send some of them whenever they connect, so after a failover all clients send them
at once. Monitoring sends others every few seconds. Their cost must not grow with the number of
connected clients, except where the reply lists all clients.
"""

from __future__ import annotations

import ctypes
import os
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Final

import hiredis

from bench.benchmark import (
    benchmark,
    count_option,
    rounds_option,
    seconds_option,
)
from bench.crowd import SPARE_FILES, Crowd, allow_files
from bench.load import NAMES
from bench.programs import Commands, Servers
from bench.results import (
    Measurement,
    Table,
    max_ratio,
)
from bench.rounds import column_medians
from sentrio.testing import Cluster, ServerProcess
from tests.support.clients.wire import Client, encode

LIMIT: Final = 1.5  # of Redis's processor time
RANGES: Final = (2, 4096)
TURNS: Final = 8
MIN_CALLS: Final = 5


@dataclass(frozen=True, slots=True)
class Query:
    """A request to measure.

    ``per_client``: the reply has a part for each client, and the figure is the cost of one part.
    ``first`` is sent together with the request, and its cost is included.
    """

    words: tuple[str, ...]
    per_client: bool = False
    first: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        """The label in the report."""
        name = " ".join(self.words) + (", per client" if self.per_client else "")
        return f"{' '.join(self.first)} and {name}" if self.first else name


QUERIES: Final = (
    Query(("INFO",)),
    # A reply may be cached while nothing else happens. INCR invalidates it.
    Query(("INFO",), first=("INCR", "counter")),
    Query(("INFO", "everything")),
    Query(("INFO", "memory")),
    Query(("MEMORY", "STATS")),
    Query(("CLIENT", "LIST"), per_client=True),
    Query(("CLIENT", "INFO")),
    Query(("CLIENT", "ID")),
    Query(("CLIENT", "SETINFO", "LIB-NAME", "bench")),
    Query(("HELLO", "3")),
    Query(("COMMAND",)),
    Query(("COMMAND", "COUNT")),
    Query(("COMMAND", "DOCS")),
    Query(("CONFIG", "GET", "*")),
    Query(("CONFIG", "GET", "maxmemory")),
)
CLUSTER_QUERIES: Final = (
    Query(("CLUSTER", "SLOTS")),
    Query(("CLUSTER", "SHARDS")),
    Query(("CLUSTER", "NODES")),
    Query(("CLUSTER", "INFO")),
)


class ProcessorClock:
    """Reads the processor time of another process with all its threads, in nanoseconds."""

    def __init__(self, pid: int) -> None:
        found = ctypes.c_int()
        error = ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(found))
        if error:
            raise RuntimeError(
                f"cannot read the processor clock of process {pid}: {os.strerror(error)}"
            )
        self._id = found.value

    def __call__(self) -> int:
        return time.clock_gettime_ns(self._id)


class Poller:
    """A client that repeats a request to one server."""

    def __init__(self, server: ServerProcess) -> None:
        self._client = Client(server, timeout=60.0)
        self._clock = ProcessorClock(server.pid)
        self._replies = 1  # expected for each request

    def close(self) -> None:
        """Disconnect."""
        self._client.close()

    def measure(self, query: Query, seconds: float) -> float:
        """Return the server's processor time per call, in µs. Takes about ``seconds``."""
        request = encode(query.words)
        reply = self._ask(request)
        if isinstance(reply, hiredis.ReplyError):
            raise RuntimeError(f"{query.name} failed: {reply}")
        if query.first:
            request = encode(query.first) + request
            self._replies = 2
        self._repeat(request, seconds / 4)
        cost = self._repeat(request, seconds)
        self._replies = 1
        return cost

    def _repeat(self, request: bytes, seconds: float) -> float:
        until = time.monotonic() + seconds
        calls = 0
        before = self._clock()
        while calls < MIN_CALLS or time.monotonic() < until:
            self._ask(request)
            calls += 1
        return (self._clock() - before) / calls / 1000

    def _ask(self, request: bytes) -> object:
        """Return the last reply.

        hiredis parses it: for long replies, a parser in Python would take longer than the server.
        """
        reader = hiredis.Reader()
        connection = self._client.socket
        connection.sendall(request)
        left = self._replies
        while True:
            data = connection.recv(1 << 20)
            if not data:
                raise RuntimeError("the server has closed the connection")
            reader.feed(data)
            while (reply := reader.gets()) is not False:
                left -= 1
                if not left:
                    return reply


@benchmark(
    count_option("--clients", 10_000, 100, "Idle clients in the crowded setup."),
    rounds_option(3),
    seconds_option(0.25, "How long each command is measured in a round."),
)
def run(servers: Servers, clients: int, rounds: int, seconds: float) -> Iterator[Table]:
    """Commands that report on a server, such as INFO.

    One request is sent at a time, so a figure is the server's whole processor time for a call,
    including reading the request and sending the reply. All other clients are idle. A cluster has
    two masters, whose ranges of slots alternate. Figures are medians of rounds with new processes.
    """
    for count in (10, clients):
        allow_files(count + 2 * SPARE_FILES)
        figures = [_ask_crowded(servers.pair, count, seconds) for _ in range(rounds)]
        yield Table(f"{count:,} clients", _summarize(QUERIES, figures))
    for ranges in RANGES:
        figures = [_ask_cluster(servers.pair, ranges, seconds) for _ in range(rounds)]
        yield Table(f"{ranges:,} ranges of slots", _summarize(CLUSTER_QUERIES, figures))


# The results of a round: a pair of figures for each query.
Round = list[tuple[float, float]]


def _ask_crowded(commands: Commands, count: int, seconds: float) -> Round:
    """Measure both servers with ``count`` clients, including the one that sends the requests."""
    room = ("--maxclients", str(count + SPARE_FILES))
    with ExitStack() as stack:
        servers: list[ServerProcess] = []
        for name, command in zip(NAMES, commands, strict=True):
            server = stack.enter_context(ServerProcess(command, *room, name=name))
            stack.enter_context(Crowd(server, count - 1))
            servers.append(server)
        return [
            (ours / count, theirs / count) if query.per_client else (ours, theirs)
            for query, (ours, theirs) in _take_turns(servers, QUERIES, seconds)
        ]


def _ask_cluster(commands: Commands, ranges: int, seconds: float) -> Round:
    """Measure a node of two clusters, each with two masters and ``ranges`` ranges of slots."""
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(Cluster.of([command] * 2, name=name)).form(2, stripes=ranges // 2)[
                0
            ]
            for name, command in zip(NAMES, commands, strict=True)
        ]
        return [pair for _, pair in _take_turns(nodes, CLUSTER_QUERIES, seconds)]


def _take_turns(
    servers: Iterable[ServerProcess], queries: Iterable[Query], seconds: float
) -> Iterator[tuple[Query, tuple[float, float]]]:
    ours, theirs = (Poller(server) for server in servers)
    for query in queries:
        # Take short turns, since the machine's speed may change from one second to the next.
        share = seconds / TURNS
        turns = [(ours.measure(query, share), theirs.measure(query, share)) for _ in range(TURNS)]
        our_cost, their_cost = column_medians(turns)
        yield query, (our_cost, their_cost)
    ours.close()
    theirs.close()


def _summarize(queries: Iterable[Query], figures: list[Round]) -> list[Measurement]:
    rows: list[Measurement] = []
    for query, pairs in zip(queries, zip(*figures, strict=True), strict=True):
        ours, theirs = column_medians(pairs)
        rows.append(Measurement(query.name, "µs", ours, theirs, max_ratio(LIMIT)))
    return rows
