"""Memory per key or member, measured by the growth in a new process's resident memory."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from statistics import median
from typing import Any, Final

import psutil

from bench.duel import Duel
from bench.load import must
from sentrio.node.protocol.resp import encode_request
from sentrio.testing import ServerProcess
from tests.wire import Client

PER_COMMAND: Final = 100
COMMANDS_AT_ONCE: Final = 50
ACCOUNTING_TOLERANCE: Final = 0.15
EMPTY_TARGET: Final = 3.0  # times the memory of Redis
SETTLING_SECONDS: Final = 12.0  # until a server has released what only its start needed


@dataclass(frozen=True, slots=True)
class Shape:
    """A kind of element.

    ``request`` returns a command that adds the elements in a range of numbers, ``at_once`` of them.
    """

    name: str
    target: float  # bytes, ours / theirs
    request: Callable[[int, int], list[bytes]]
    at_once: int = PER_COMMAND


def _strings(start: int, end: int) -> list[bytes]:
    return [b"MSET"] + [
        word for n in range(start, end) for word in (b"key:%08d" % n, b"value:%08d" % n)
    ]


def _pairs(start: int, end: int) -> list[bytes]:
    """Return strings of 16 bytes with keys of 16 bytes."""
    return [b"MSET"] + [
        word for n in range(start, end) for word in (b"key:%012d" % n, b"value:%010d" % n)
    ]


def _profiles(start: int, end: int) -> list[bytes]:
    """Return a hash of ten small fields."""
    fields = [word for n in range(10) for word in (b"field:%d" % n, b"value:%06d" % (start + n))]
    return [b"HSET", b"user:%08d" % start, *fields]


def _zset(start: int, end: int) -> list[bytes]:
    return [b"ZADD", b"zset"] + [
        word for n in range(start, end) for word in (b"%d" % (n * 7919 % 1_000_003), _member(n))
    ]


def _set(start: int, end: int) -> list[bytes]:
    return [b"SADD", b"set", *[_member(n) for n in range(start, end)]]


def _hash(start: int, end: int) -> list[bytes]:
    return [b"HSET", b"hash"] + [
        word for n in range(start, end) for word in (b"field:%08d" % n, b"value:%08d" % n)
    ]


def _list(start: int, end: int) -> list[bytes]:
    return [b"RPUSH", b"list", *[b"item:%08d" % n for n in range(start, end)]]


def _member(number: int) -> bytes:
    return b"member:%08d" % number


# Elements of a single key.
COLLECTIONS: Final = (
    Shape("sorted set member", 1.3, _zset),
    Shape("set member", 1.4, _set),
    Shape("hash field", 1.4, _hash),
    Shape("list item", 1.4, _list),
)
SHAPES: Final = (
    Shape("string key", 1.4, _strings),
    Shape("string key, 16 + 16 B", 1.4, _pairs),
    Shape("hash of ten fields", 1.3, _profiles, at_once=1),
    *COLLECTIONS,
)


@dataclass(frozen=True, slots=True)
class Growth:
    """The growth of a server in bytes per element."""

    rss: float
    used: float  # as reported by the server: used_memory in INFO


@dataclass(frozen=True, slots=True)
class Weight:
    """Both servers with the same elements."""

    shape: str
    target: float
    ours: Growth
    theirs: Growth

    @property
    def ratio(self) -> float:
        """Our growth in resident memory divided by Redis's."""
        return self.ours.rss / self.theirs.rss

    @property
    def reached(self) -> bool:
        """True if the target is reached."""
        return self.ratio <= self.target

    @property
    def accounting(self) -> float:
        """The growth of our used_memory divided by that of our resident memory."""
        return self.ours.used / self.ours.rss

    @property
    def accounted(self) -> bool:
        """True if used_memory is accurate within the tolerance."""
        return abs(self.accounting - 1) <= ACCOUNTING_TOLERANCE

    def as_dict(self) -> dict[str, Any]:
        """Return the figures for JSON."""
        return {
            **asdict(self),
            "ratio": self.ratio,
            "reached": self.reached,
            "accounting": self.accounting,
            "accounted": self.accounted,
        }


def _make_requests(shape: Shape, count: int) -> Iterator[list[bytes]]:
    for start in range(0, count, shape.at_once):
        yield shape.request(start, min(start + shape.at_once, count))


def fill(client: Client, shape: Shape, count: int) -> None:
    """Add ``count`` elements with pipelined commands."""
    client.send_all(_make_requests(shape, count), COMMANDS_AT_ONCE)


def used_memory(client: Client) -> int:
    """Return used_memory from INFO, in bytes."""
    reply = client("INFO", "memory")
    text = reply if isinstance(reply, bytes) else b""
    for line in text.splitlines():
        if line.startswith(b"used_memory:"):
            return int(line.partition(b":")[2])
    raise RuntimeError("INFO memory has no used_memory")


def _encode_batches(shape: Shape, count: int) -> list[list[bytes]]:
    """Return the encoded commands that add ``count`` elements, in batches for a pipeline."""
    commands = list(map(encode_request, _make_requests(shape, count)))
    return [
        commands[at : at + COMMANDS_AT_ONCE] for at in range(0, len(commands), COMMANDS_AT_ONCE)
    ]


def _grow(command: list[str], batches: list[list[bytes]], count: int) -> Growth:
    """Start a server, add ``count`` elements, and return its growth."""
    with ServerProcess(command, name="bench") as server, Client(server, timeout=300.0) as client:
        process = psutil.Process(server.pid)
        rss, used = process.memory_info().rss, used_memory(client)
        for batch in batches:
            client.send_raw(b"".join(batch))
            for _ in batch:
                must(client.read())
        return Growth(
            rss=(process.memory_info().rss - rss) / count,
            used=(used_memory(client) - used) / count,
        )


def measure_memory(
    ours: list[str], theirs: list[str], shape: Shape, count: int, rounds: int
) -> Weight:
    """Measure both servers one after the other, with new processes. Return the medians."""
    batches = _encode_batches(shape, count)
    pair = []
    for command in (ours, theirs):
        found = [_grow(command, batches, count) for _ in range(rounds)]
        pair.append(Growth(median(each.rss for each in found), median(each.used for each in found)))
    return Weight(shape.name, shape.target, *pair)


def measure_empty_memory(ours: list[str], theirs: list[str], rounds: int) -> Duel:
    """Return the resident memory of both servers without data: medians of as many processes."""
    with ExitStack() as stack:
        kinds = [
            [stack.enter_context(ServerProcess(command, name="bench")) for _ in range(rounds)]
            for command in (ours, theirs)
        ]
        time.sleep(SETTLING_SECONDS)
        pair = [
            median(psutil.Process(server.pid).memory_info().rss / 2**20 for server in servers)
            for servers in kinds
        ]
    return Duel("resident memory of an empty server", "MiB", pair[0], pair[1], EMPTY_TARGET)
