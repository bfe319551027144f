"""Replication of both servers, side by side.

Measures the duration of a full resync, the cost of two replicas for their master, and how fast a
replica applies a stream of writes. :class:`ScriptedMaster` sends the stream as fast as the replica
reads it, so the replica is the bottleneck.
"""

from __future__ import annotations

import random
import socket
import statistics
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import BinaryIO, Final

import psutil

from bench.age import RATE, measure_age
from bench.duel import Duel
from bench.durability import small_strings
from bench.load import (
    KEYSPACE,
    SETTINGS,
    WORKLOADS,
    Commands,
    Comparison,
    Contender,
    Figures,
    Setting,
    Workload,
    compare,
    processor_seconds,
)
from bench.rounds import column_medians, measure_medians, run_rounds
from sentrio.node.client.info import parse_info
from sentrio.testing import ServerProcess, wait_until
from sentrio.testing.waiting import poll
from tests.wire import Client, encode

TIMEOUT: Final = 600.0
POLL_SECONDS: Final = 0.005
REPLICAS: Final = 2
LAST: Final = 19  # the niceness of replicas that yield
WRITES: Final = ("SET", "LPUSH")
SLOWER: Final = 1.2  # times the duration of Redis's full resync, and the age of its replicas' data
WITH_REPLICAS: Final = 0.90  # of a Redis master's requests/s
APPLIED: Final = 0.35  # of a Redis replica's requests/s

MASTER: Final = ("--repl-diskless-sync-delay", "0", "--save", "")
# A snapshot without keys: magic and version, the end mark, no checksum.
NOTHING: Final = b"REDIS0009\xff" + bytes(8)


def examine_replicated_writes(
    ours: list[str], theirs: list[str], keys: int, rounds: int, seconds: float
) -> tuple[list[Duel], list[Comparison]]:
    """Return the cost of writes with replicas. ``keys`` is the number of writes in a stream."""
    commands = ours, theirs
    found, costs = _throughput(commands, rounds, seconds)
    return _apply(commands, keys, rounds) + costs, found


# --- how soon a replica has the data --------------------------------------------------------------


def examine_replicas(ours: list[str], theirs: list[str], keys: int, rounds: int) -> list[Duel]:
    """Return the duration of full resyncs of ``keys`` keys, and the age of a replica's data."""
    commands = ours, theirs
    age = measure_medians(_measure_age, commands, rounds)
    what = f"age of the data on a replica at {RATE:,} writes/s"
    return [*_synchronize(commands, keys, rounds), Duel(what, "ms", age[0], age[1], SLOWER)]


def _measure_age(command: list[str]) -> float:
    with _leader(command, command, 1, yielding=False) as leader:
        return measure_age(leader.server, leader.replicas[0])


def _synchronize(commands: Commands, keys: int, rounds: int) -> list[Duel]:
    """Measure full resyncs between servers of the same kind and of different kinds."""
    ours, theirs = commands
    with (
        ServerProcess(ours, *MASTER, name="bench-ours") as our_master,
        ServerProcess(theirs, *MASTER, name="bench") as their_master,
    ):
        for master in (our_master, their_master):
            with Client(master, timeout=TIMEOUT) as client:
                client.send_all(small_strings(keys))
        pairs = [(replica, master) for master in (our_master, their_master) for replica in commands]
        *each, redis = measure_medians(lambda pair: _follow(*pair, keys), pairs, rounds)
    what = f"full sync of {keys:,} small strings"
    names = (what, f"{what}, our master, their replica", f"{what}, their master, our replica")
    return [Duel(name, "s", taken, redis, SLOWER) for name, taken in zip(names, each, strict=True)]


def _follow(command: list[str], master: ServerProcess, keys: int) -> float:
    """Return the seconds from REPLICAOF until a new replica has all data."""
    with (
        ServerProcess(command, name="bench-replica") as replica,
        Client(replica, timeout=TIMEOUT) as client,
    ):
        started = time.perf_counter()
        client("REPLICAOF", "127.0.0.1", master.port)
        for _ in poll(TIMEOUT, POLL_SECONDS):
            if parse_info(client("INFO", "replication")).get("master_link_status") == "up":
                break
        taken = time.perf_counter() - started
        if client("DBSIZE") != keys:
            raise RuntimeError("the replica lacks data")
        return taken


# --- a replica that applies a stream --------------------------------------------------------------


class ScriptedMaster:
    """A master for one replica: sends an empty dataset, and then the given stream."""

    def __init__(self) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.settimeout(TIMEOUT)
        self._sock: socket.socket | None = None
        self._requests: Iterator[list[bytes]] = iter(())

    def __enter__(self) -> ScriptedMaster:
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.close()
        if self._sock is not None:
            self._sock.close()

    @property
    def port(self) -> int:
        """The port on which the master listens."""
        port: int = self._listener.getsockname()[1]
        return port

    def admit(self) -> None:
        """Wait until a replica has loaded the snapshot and is ready for the stream."""
        self._sock, _ = self._listener.accept()
        self._sock.settimeout(TIMEOUT)
        self._requests = _read_requests(self._sock.makefile("rb"))
        for words in self._requests:
            name = words[0].upper()
            if name == b"REPLCONF" and words[1].upper() == b"ACK":
                return
            if name == b"PSYNC":
                head = b"+FULLRESYNC %b 0\r\n$%d\r\n" % (b"5" * 40, len(NOTHING))
                self._sock.sendall(head + NOTHING)
            else:
                self._sock.sendall(b"+PONG\r\n" if name == b"PING" else b"+OK\r\n")
        raise RuntimeError("the replica has disconnected")

    def stream(self, data: bytes) -> float:
        """Send ``data``. Return the seconds until the replica acknowledges all of it."""
        assert self._sock is not None
        started = time.perf_counter()
        self._sock.sendall(data)
        self._sock.sendall(encode(["REPLCONF", "GETACK", "*"]))
        for words in self._requests:
            if words[1].upper() == b"ACK" and int(words[2]) >= len(data):
                return time.perf_counter() - started
        raise RuntimeError("the replica has disconnected")


def _read_requests(file: BinaryIO) -> Iterator[list[bytes]]:
    """Yield the replica's requests. While it is loading, it also sends empty lines."""
    while line := file.readline():
        if line.startswith(b"*"):
            words = []
            for _ in range(int(line[1:])):
                size = int(file.readline()[1:])
                words.append(file.read(size + 2)[:-2])
            yield words


def _apply(commands: Commands, count: int, rounds: int) -> list[Duel]:
    """Send the same SETs to a replica of each kind."""
    draw = random.Random(4)
    requests = [
        encode(["SET", b"key:%012d" % draw.randrange(KEYSPACE), "xxx"]) for _ in range(count)
    ]
    data = encode(["SELECT", 0]) + b"".join(requests)

    def measure(command: list[str]) -> tuple[float, float]:
        with ScriptedMaster() as master, ServerProcess(command, name="bench-replica") as replica:
            replica.call("REPLICAOF", "127.0.0.1", master.port)
            master.admit()
            before = processor_seconds([replica])
            taken = master.stream(data)
            spent = processor_seconds([replica]) - before
        return count / taken, spent / count * 1e6

    ours, theirs = map(column_medians, run_rounds(measure, commands, rounds))
    what = f"a replica applies {count:,} SETs"
    return [
        Duel(what, "/s", ours[0], theirs[0], APPLIED, least=True),
        Duel(f"{what}: CPU per SET", "µs", ours[1], theirs[1]),
    ]


# --- a master with replicas -----------------------------------------------------------------------


class Leader(Contender):
    """A master with replicas, which have time to catch up after each round.

    With ``yielding``, the replicas get only the processor time that master and load leave. This
    measures the master as if the replicas had machines of their own.

    ``costs`` has the processor time of one replica per request, in µs, for each run. Every second
    run counts; the one before it is to warm up.
    """

    def __init__(
        self, server: ServerProcess, replicas: list[ServerProcess], yielding: bool
    ) -> None:
        super().__init__(server)
        self.replicas = replicas
        self.yielding = yielding
        self.costs: list[float] = []

    def renew(self) -> None:
        super().renew()
        for replica in self.replicas:
            replica.restart()
            replica.call("REPLICAOF", "127.0.0.1", self.server.port)
        self.await_replicas()

    def await_replicas(self) -> None:
        """Wait until all replicas receive the stream."""
        wait_until(lambda: _online(self.server) == len(self.replicas), "the replicas", TIMEOUT)
        if self.yielding:
            for replica in self.replicas:
                psutil.Process(replica.pid).nice(LAST)

    def send(self, workload: Workload, setting: Setting, count: int) -> Figures:
        before = processor_seconds(self.replicas)
        figures = super().send(workload, setting, count)
        with Client(self.server, timeout=TIMEOUT) as client:
            if self.replicas and client("WAIT", len(self.replicas), 0) != len(self.replicas):
                raise RuntimeError("a replica has disconnected")
        if self.replicas:
            spent = processor_seconds(self.replicas) - before
            self.costs.append(spent / len(self.replicas) / count * 1e6)
        return figures


@contextmanager
def _leader(command: list[str], replica: list[str], count: int, yielding: bool) -> Iterator[Leader]:
    """Start a master with ``count`` synchronized replicas."""
    with ExitStack() as stack:
        name = "bench-ours" if command is not replica else "bench"
        master = stack.enter_context(ServerProcess(command, *MASTER, name=name))
        replicas = []
        for _ in range(count):
            replicas.append(stack.enter_context(ServerProcess(replica, name="bench-replica")))
            replicas[-1].call("REPLICAOF", "127.0.0.1", master.port)
        leader = Leader(master, replicas, yielding)
        leader.await_replicas()
        yield leader


def _online(master: ServerProcess) -> int:
    """Return the number of replicas that receive the stream."""
    return sum("state=online" in value for value in master.info("replication").values())


def _throughput(
    commands: Commands, rounds: int, seconds: float
) -> tuple[list[Comparison], list[Duel]]:
    """Measure writes of 50 clients, without and with replicas, and the cost of a replica."""
    ours, theirs = commands
    found: list[Comparison] = []
    duels: list[Duel] = []
    for name, count, our_replica, yielding, target in (
        ("no replica", 0, ours, False, SETTINGS[0].target),
        ("two replicas of Redis's that yield", REPLICAS, theirs, True, WITH_REPLICAS),
        ("two replicas of its own kind that yield", REPLICAS, ours, True, WITH_REPLICAS),
        ("two replicas of its own kind", REPLICAS, ours, False, WITH_REPLICAS),
    ):
        setting = SETTINGS[0].with_name(f"50 clients, {name}", target)
        for workload in (each for each in WORKLOADS if each.name in WRITES):
            with (
                _leader(ours, our_replica, count, yielding) as leader,
                _leader(theirs, theirs, count, yielding) as their_leader,
            ):
                found.append(compare(leader, their_leader, workload, setting, rounds, seconds))
                if our_replica is ours and count and not yielding:
                    pair = [
                        statistics.median(each.costs[::-2][:rounds])
                        for each in (leader, their_leader)
                    ]
                    what = f"CPU per {workload.name} on each of two replicas"
                    duels.append(Duel(what, "µs", pair[0], pair[1]))
    for workload_name in WRITES:
        alone, *_, accompanied = (each for each in found if each.workload == workload_name)
        pair = [
            (more.cpu - less.cpu) / REPLICAS
            for more, less in (
                (accompanied.ours, alone.ours),
                (accompanied.theirs, alone.theirs),
            )
        ]
        what = f"CPU per {workload_name} and replica on the master"
        duels.append(Duel(what, "µs", pair[0], pair[1]))
    return found, duels
