"""Full resyncs, the lag of a replica, and how fast it applies writes."""

from __future__ import annotations

import random
import socket
import time
from collections.abc import Iterator
from typing import BinaryIO, Final

from bench.age import RATE, measure_age
from bench.benchmark import (
    benchmark,
    count_option,
    rounds_option,
)
from bench.durability import small_strings
from bench.load import (
    KEYSPACE,
    processor_seconds,
)
from bench.programs import Commands, Servers
from bench.results import (
    Measurement,
    Table,
    max_ratio,
    min_ratio,
)
from bench.rounds import column_medians, measure_medians, run_rounds
from sentrio.node.client.info import parse_info
from sentrio.testing import ServerProcess
from sentrio.testing.waiting import poll
from tests.support.clients.wire import Client, encode

TIMEOUT: Final = 600.0
POLL_SECONDS: Final = 0.005
SLOWER: Final = 1.2  # times the duration of Redis's full resync, and the age of its replicas' data
APPLIED: Final = 0.35  # of a Redis replica's requests/s

MASTER: Final = ("--repl-diskless-sync-delay", "0", "--save", "")
# A snapshot without keys: magic and version, the end mark, no checksum.
NOTHING: Final = b"REDIS0009\xff" + bytes(8)


@benchmark(
    count_option("--keys", 1_000_000, 20_000, "Keys in a resync, and writes in a stream."),
    rounds_option(3),
)
def run(servers: Servers, keys: int, rounds: int) -> Iterator[Table]:
    """Full resyncs, and how quickly a replica follows its master.

    A full resync is timed from REPLICAOF until the link is up, with a new replica each time. The
    age of the data is that of what a client reads from a replica while another one writes to its
    master. To measure how fast a replica applies writes, a scripted master sends SETs as fast as
    the replica reads them. There is no persistence, and figures are medians of the rounds.
    """
    yield Table(f"Full resync of {keys:,} small strings", _synchronize(servers.pair, keys, rounds))
    ours, theirs = measure_medians(_measure_age, servers.pair, rounds)
    age = Measurement(
        f"age of the data at {RATE:,} writes/s", "ms", ours, theirs, max_ratio(SLOWER)
    )
    yield Table("Following a master", [age, *_apply(servers.pair, keys, rounds)])


def _measure_age(command: list[str]) -> float:
    with ServerProcess(command, *MASTER) as master, ServerProcess(command) as replica:
        replica.call("REPLICAOF", *master.address)
        replica.wait_until_synchronized()
        return measure_age(master, replica)


def _synchronize(commands: Commands, keys: int, rounds: int) -> list[Measurement]:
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
    names = ("the same kind", "Sentrio master, Redis replica", "Redis master, Sentrio replica")
    return [
        Measurement(name, "s", taken, redis, max_ratio(SLOWER))
        for name, taken in zip(names, each, strict=True)
    ]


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


def _apply(commands: Commands, count: int, rounds: int) -> list[Measurement]:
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
    return [
        Measurement("SETs applied", "/s", ours[0], theirs[0], min_ratio(APPLIED)),
        Measurement("processor time per SET", "µs", ours[1], theirs[1]),
    ]
