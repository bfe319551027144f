"""Memory per key or member, measured by the growth in a new process's resident memory."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

import psutil

from bench.benchmark import (
    benchmark,
    count_option,
    report_progress,
    rounds_option,
)
from bench.launched import run_up
from bench.load import must
from bench.programs import BEST_PEER, Commands, Servers
from bench.results import (
    Measurement,
    Table,
    average_rows,
    max_ratio,
    max_value,
)
from bench.rounds import column_medians, run_rounds
from sentrio.node.protocol.resp import encode_request
from sentrio.node.protocol.slots import SLOTS
from sentrio.testing import ServerProcess, wait_until
from tests.support.clients.wire import Client, Error

PER_COMMAND: Final = 100
COMMANDS_AT_ONCE: Final = 50
MAX_ACCOUNTING_ERROR_PERCENT: Final = 15
MAX_EMPTY_RATIO: Final = 3.0
MAX_CLUSTER_KEY_RATIO: Final = 1.15
MAX_CLUSTER_MEAN_RATIO: Final = 0.9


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


def _entry(number: int, _: int) -> list[bytes]:
    return [b"XADD", b"stream", b"*", b"field", b"value:%08d" % number]


def _expiring_fields(start: int, end: int) -> list[bytes]:
    fields = _hash(start, end)[2:]
    return [b"HSETEX", b"hash", b"EX", b"100000", b"FIELDS", b"%d" % (end - start), *fields]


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
    Shape("stream entry", 1.5, _entry, at_once=1),
    Shape("hash field with an expiry", 1.5, _expiring_fields),
)


def _shop_key(name: str, template: Callable[[int], str]) -> Shape:
    """Return the shape of the keys that the commands ``template(number)`` create."""
    return Shape(name, MAX_CLUSTER_KEY_RATIO, lambda n, _: template(n).encode().split(), at_once=1)


# The keys of a shop, which are measured on a cluster node.
SHOP_KEYS: Final = (
    _shop_key("counter", lambda n: f"SET views:{n} {n % 1000}"),
    _shop_key("one-time password with a TTL", lambda n: f"SET otp:{n} {n % 10**6:06} EX 9000"),
    _shop_key("session of 200 B with a TTL", lambda n: f"SET session:{n:032x} {n:x>200} EX 9000"),
    _shop_key(
        "profile: a hash of three fields",
        lambda n: f"HSET user:{n} name {n:x>12} email {n:x>24} visits {n % 90}",
    ),
    _shop_key(
        "cart: a hash of two numbers", lambda n: f"HSET cart:{n} {n % 5000} 1 {n % 777 + 5000} 2"
    ),
    _shop_key(
        "set of five numbers",
        lambda n: f"SADD followers:{n} " + " ".join(str(n + 100 * at) for at in range(5)),
    ),
    _shop_key(
        "list of five short items",
        lambda n: f"RPUSH timeline:{n} " + " ".join(f"post:{n + at}" for at in range(5)),
    ),
)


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


def _grow(
    command: list[str], batches: list[list[bytes]], count: int, is_cluster: bool
) -> tuple[float, float]:
    """Return a new server's growth in resident memory and `used_memory`, in bytes per element."""
    command = [*command, "--cluster-enabled", "yes"] if is_cluster else command
    with ServerProcess(command, name="bench") as server, Client(server, timeout=300.0) as client:
        if is_cluster:
            must(client("CLUSTER", "ADDSLOTSRANGE", 0, SLOTS - 1))
            wait_until(lambda: not isinstance(client("DEL", "key"), Error))
        process = psutil.Process(server.pid)
        rss, used = process.memory_info().rss, used_memory(client)
        for batch in batches:
            client.send_raw(b"".join(batch))
            for _ in batch:
                must(client.read())
        return (process.memory_info().rss - rss) / count, (used_memory(client) - used) / count


@benchmark(
    count_option("--elements", 1_000_000, 50_000, "Keys or elements of each kind."),
    rounds_option(1),
)
def run(servers: Servers, elements: int, rounds: int) -> Iterator[Table]:
    """Memory per key or element.

    The figure is the growth in the resident memory of a new standalone server, divided by the
    number of keys or elements. Keys, members and values have about a dozen bytes each. The error of
    `used_memory`, which `maxmemory` limits, is how far its growth is from that of the resident
    memory. The resident memory of an empty server includes its code, which processes share. For
    `sentrio up`, shared pages count once. The keys of a shop are measured on a cluster node that
    owns all slots, and so include the index of slots.
    """
    sizes, errors = _measure_shapes(SHAPES, servers, elements, rounds, is_cluster=False)
    yield Table("Bytes per key or element", sizes, theirs=BEST_PEER)
    pair = servers.ours, servers.valkey
    sizes, more_errors = _measure_shapes(SHOP_KEYS, pair, elements, rounds, is_cluster=True)
    mean = replace(average_rows(sizes), target=max_ratio(MAX_CLUSTER_MEAN_RATIO))
    yield Table("Bytes per key on a cluster node", [*sizes, mean], theirs="Valkey")
    yield Table("Error of used_memory", errors + more_errors, theirs="")
    yield Table("Empty server", [_measure_empty(servers.pair), _measure_cluster(servers.ours)])


def _measure_shapes(
    shapes: Sequence[Shape],
    commands: Sequence[list[str]],
    count: int,
    rounds: int,
    is_cluster: bool,
) -> tuple[list[Measurement], list[Measurement]]:
    """Return the first server's sizes beside the best of the others, and its accounting errors."""
    sizes, errors = [], []
    for shape in shapes:
        report_progress(shape.name)
        batches = _encode_batches(shape, count)
        grow = partial(_grow, batches=batches, count=count, is_cluster=is_cluster)
        (resident, used), *peers = map(column_medians, run_rounds(grow, commands, rounds))
        best = min(each for each, _ in peers)
        sizes.append(Measurement(shape.name, "B", resident, best, max_ratio(shape.target)))
        error = abs(used / resident - 1) * 100
        errors.append(
            Measurement(shape.name, "%", error, None, max_value(MAX_ACCOUNTING_ERROR_PERCENT))
        )
    return sizes, errors


def _measure_cluster(command: list[str]) -> Measurement:
    with run_up(command) as document:
        supervisor = psutil.Process(document["process_id"])
        processes = [supervisor, *supervisor.children(recursive=True)]
        size = sum(each.memory_full_info().pss for each in processes)
    return Measurement("all processes of `sentrio up`", "MiB", size / 2**20)


def _measure_empty(commands: Commands) -> Measurement:
    with ServerProcess(commands[0]) as ours, ServerProcess(commands[1]) as theirs:
        sizes = [psutil.Process(each.pid).memory_info().rss / 2**20 for each in (ours, theirs)]
    return Measurement("resident memory", "MiB", sizes[0], sizes[1], max_ratio(MAX_EMPTY_RATIO))
