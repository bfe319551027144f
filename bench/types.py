"""Streams, places, sketches, bitmaps and fields that expire, beside the newest Redis.

Redis 7.0 is measured in the same rounds, with the commands that it has.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from typing import Final

from bench.load import Comparison, Contender, Figures, Setting, Workload, measure, must
from bench.memory import Shape, Weight, measure_memory
from sentrio.testing import ServerProcess
from tests.wire import Client

ENTRIES: Final = 300_000
"""How many entries XREADGROUP finds in a stream. A round is shorter if it needs more."""
PLACES: Final = 10_000
REGION: Final = (12.0, 15.0, 51.5, 53.5)
"""Longitudes and latitudes: about 200 by 220 km around a city."""
MEGABYTE: Final = 1 << 20
AT_ONCE: Final = 1000

ALL_CLIENTS: Final = Setting("50 clients", 50, 1, 0.95)
PIPELINE: Final = Setting("50 clients, pipeline 16", 50, 16, 0.60)
LARGE: Final = ALL_CLIENTS.with_name("50 clients, strings of 1 MB", 0.50)


def _add_entries(client: Client, count: int) -> int:
    client.send_all(
        ([b"XADD", b"mystream", b"0-%d" % n, b"field", b"value:%08d" % n] for n in range(1, count)),
        AT_ONCE,
    )
    return count


def _fill_short_stream(client: Client, count: int) -> int:
    _add_entries(client, 101)
    return count


def _fill_group(client: Client, count: int) -> int:
    """Add entries that no consumer has read yet."""
    found = _add_entries(client, min(count, ENTRIES))
    must(client("XGROUP", "CREATE", "mystream", "group", 0))
    return found


def _fill_pending(client: Client, count: int) -> int:
    """Add entries that a consumer has read, with all numbers that redis-benchmark draws."""
    _add_entries(client, 100_000)
    must(client("XGROUP", "CREATE", "mystream", "group", 0))
    must(client("XREADGROUP", "GROUP", "group", "reader", "STREAMS", "mystream", ">"))
    return count


def _fill_places(client: Client, count: int) -> int:
    draw = random.Random(1)
    west, east, south, north = REGION
    words: list[str | bytes] = []
    for number in range(PLACES):
        longitude, latitude = draw.uniform(west, east), draw.uniform(south, north)
        words += [f"{longitude:.6f}", f"{latitude:.6f}", b"place:%d" % number]
    must(client("GEOADD", "places", *words))
    return count


def _fill_sketch(client: Client, count: int) -> int:
    for start in range(0, 100_000, AT_ONCE):
        must(client("PFADD", "sketch", *range(start, start + AT_ONCE)))
    return count


def _fill_bitmaps(client: Client, count: int) -> int:
    for seed, key in enumerate(("one", "other")):
        must(client("SET", key, random.Random(seed).randbytes(MEGABYTE)))
    return count


def _fill_hash(client: Client, count: int) -> int:
    for start in range(0, 100_000, AT_ONCE):
        pairs = [word for n in range(start, start + AT_ONCE) for word in (b"f:%012d" % n, b"xxx")]
        must(client("HSET", "myhash", *pairs))
    return count


_FIELD: Final = ["FIELDS", "1", "f:__rand_int__"]

READ: Final = Workload(
    "XREADGROUP",
    ["xreadgroup", "GROUP", "group", "reader", "COUNT", "1", "STREAMS", "mystream", ">"],
    _fill_group,
)
ACKNOWLEDGE: Final = Workload(
    "XREADGROUP + XACK", ["xack", "mystream", "group", "0-__rand_int__"], _fill_pending
)
"""A consumer's work on an entry: this request, after :data:`READ`."""

WORKLOADS: Final = (
    Workload("XADD", ["xadd", "mystream", "*", "field", "value"]),
    Workload("XRANGE of 100", ["xrange", "mystream", "-", "+", "COUNT", "100"], _fill_short_stream),
    READ,
    ACKNOWLEDGE,
    Workload(
        "GEOSEARCH of a city",
        ["geosearch", "places", "FROMLONLAT", "13.4", "52.5", "BYRADIUS", "10", "km"],
        _fill_places,
    ),
    Workload("PFADD", ["pfadd", "sketch", "__rand_int__"]),
    Workload("PFCOUNT", ["pfcount", "sketch"], _fill_sketch),
    Workload("HSETEX", ["hsetex", "myhash", "EX", "1000", *_FIELD, "xxx"]),
    Workload("HGETEX", ["hgetex", "myhash", "EX", "1000", *_FIELD], _fill_hash),
)
LARGE_WORKLOADS: Final = (
    Workload("BITCOUNT", ["bitcount", "one"], _fill_bitmaps),
    Workload("BITOP AND", ["bitop", "and", "both", "one", "other"], _fill_bitmaps),
)


def _entry(number: int, _: int) -> list[bytes]:
    return [b"XADD", b"stream", b"*", b"field", b"value:%08d" % number]


def _expiring_fields(start: int, end: int) -> list[bytes]:
    words = [b"HSETEX", b"hash", b"EX", b"100000", b"FIELDS", b"%d" % (end - start)]
    return words + [
        word for n in range(start, end) for word in (b"field:%08d" % n, b"value:%08d" % n)
    ]


SHAPES: Final = (
    Shape("stream entry", 1.5, _entry, at_once=1),
    Shape("hash field with an expiry", 1.5, _expiring_fields),
)


def _knows(contender: Contender, workload: Workload) -> bool:
    with Client(contender.server) as client:
        reply = client("COMMAND", "INFO", workload.arguments[0])
        return isinstance(reply, list) and isinstance(reply[0], list)


def examine_types(
    ours: list[str],
    newest: list[str],
    older: list[str],
    count: int,
    rounds: int,
    seconds: float,
    tell: Callable[[str], object],
) -> tuple[list[Comparison], list[Weight]]:
    """Measure the speed of all three servers in turns, and the memory of the first two."""
    found: list[Comparison] = []
    reads: list[Figures] = []
    with (
        ServerProcess(ours, name="bench-ours") as our_server,
        ServerProcess(newest, name="bench-newest") as newest_server,
        ServerProcess(older, name="bench") as older_server,
    ):
        contenders = [Contender(each) for each in (our_server, newest_server, older_server)]
        for workload, setting in _races():
            known = [each for each in contenders if _knows(each, workload)]
            figures = measure(known, workload, setting, rounds, seconds)
            if workload is READ:
                reads = figures
                continue
            if workload is ACKNOWLEDGE:
                pairs = zip(reads, figures, strict=True)
                figures = [read.followed_by(acknowledged) for read, acknowledged in pairs]
            for rival, theirs in zip(known[1:], figures[1:], strict=True):
                beside = setting
                if rival is contenders[2]:
                    beside = setting.with_name(f"{setting.name}, beside Redis 7.0", setting.target)
                found.append(Comparison(workload.name, beside, figures[0], theirs))
                tell(f"{beside.name}, {workload.name}: {found[-1].ratio:.2f}")
    weights = [measure_memory(ours, newest, shape, count, rounds) for shape in SHAPES]
    return found, weights


def _races() -> Iterable[tuple[Workload, Setting]]:
    for setting in (ALL_CLIENTS, PIPELINE):
        for workload in WORKLOADS:
            yield workload, setting
    for workload in LARGE_WORKLOADS:
        yield workload, LARGE
