"""Slow reads: how long they take, and how long other clients wait meanwhile."""

from __future__ import annotations

import statistics
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from bench.benchmark import (
    benchmark,
    count_option,
    report_progress,
    rounds_option,
)
from bench.load import must, settle
from bench.pinger import PAUSE, Waiter, measure
from bench.programs import Servers
from bench.results import (
    Measurement,
    Table,
    max_ratio,
    max_value,
)
from bench.shards import CACHE
from sentrio.testing import Cluster, RouterProcess, ServerProcess
from tests.support.clients.wire import Client, encode

MAX_TIME_RATIO: Final = 1.5
MAX_WAIT_MS: Final = 25.0
MAX_WAIT_RATIO: Final = 1 / 50  # of Redis's, if that allows more
PER_REQUEST: Final = 500
END: Final = b"+PONG\r\n"


class Dataset(NamedTuple):
    """The words that begin each request that fills it, those for one element, and its reads."""

    head: Sequence[bytes]
    element: Callable[[int], Sequence[bytes]]
    reads: Sequence[str]


def _scatter(number: int) -> bytes:
    return b"%d" % (number * 7919 % 10_000_019)


KEYS: Final = Dataset(
    [b"MSET"], lambda n: (b"{a}key:%08d" % n, b"value:%08d" % n), ["KEYS *", "KEYS *99999*"]
)
COLLECTIONS: Final = (
    Dataset(
        [b"SADD", b"{a}set"],
        lambda n: (b"member:%08d" % n,),
        ["SMEMBERS {a}set", "SUNION {a}set {a}none", "SUNION {a}set {b}none", "DUMP {a}set"],
    ),
    Dataset([b"HSET", b"hash"], lambda n: (b"field:%08d" % n, b"value:%08d" % n), ["HGETALL hash"]),
    Dataset([b"RPUSH", b"list"], lambda n: (_scatter(n),), ["LRANGE list 0 -1", "SORT list"]),
    Dataset(
        [b"ZADD", b"zset"],
        lambda n: (_scatter(n), b"member:%08d" % n),
        ["ZRANGE zset 0 -1", "ZRANGE zset 0 -1 WITHSCORES"],
    ),
    Dataset([b"XADD", b"stream", b"*"], lambda n: (b"field", b"%08d" % n), ["XRANGE stream - +"]),
)


@benchmark(
    count_option(
        "--keys", 2_000_000, 20_000, "Keys to read. A collection has half as many elements."
    ),
    rounds_option(1),
)
def run(servers: Servers, keys: int, rounds: int) -> Iterator[Table]:
    """Reads such as KEYS, and how long other clients wait meanwhile.

    Each read goes to Redis, to a Sentrio node that is the only one in its cluster, and to a router
    in front of that node. It ends with the last byte of its reply, which the client does not parse.
    Meanwhile, another client sends a SET every half millisecond, and its longest wait counts.
    With several rounds, figures are medians.
    """
    times, waits = [], []
    with (
        ServerProcess(servers.redis, "--save", "") as peer,
        Cluster.of([servers.ours], *CACHE).with_sentinels(1, down_after_ms=600_000) as cluster,
        RouterProcess(cluster.form(1).nodes) as router,
    ):
        for dataset in (KEYS, *COLLECTIONS):
            _fill((peer, cluster[0]), dataset, keys if dataset is KEYS else keys // 2)
            for read in dataset.reads:
                report_progress(read)
                their_time, their_wait = _measure(peer, read, rounds)
                limit = max_value(max(MAX_WAIT_MS, their_wait * MAX_WAIT_RATIO))
                routes = [(cluster[0], ""), (router, ", routed")]
                if "{b}" in read:
                    routes = [(router, ", two slots, routed")]
                for server, route in routes:
                    taken, wait = _measure(server, read, rounds)
                    name = read.replace("{a}", "").replace("{b}", "") + route
                    times.append(
                        Measurement(name, "ms", taken, their_time, max_ratio(MAX_TIME_RATIO))
                    )
                    waits.append(Measurement(name, "ms", wait, their_wait, limit))
    yield Table("Longest wait of another client", waits)
    yield Table("Duration of the read", times)


def _fill(servers: Sequence[ServerProcess], dataset: Dataset, count: int) -> None:
    """Replace the data of the servers."""
    clients = [Client(server, timeout=600.0) for server in servers]
    for client in clients:
        must(client("FLUSHALL"))
        settle(client)
    for data in _encode_elements(dataset, count):
        for client in clients:
            client.send_raw(data + encode(["PING"]))
        for client in clients:
            _skip_replies(client)
    for client in clients:
        client.close()


def _encode_elements(dataset: Dataset, count: int) -> Iterator[bytes]:
    step = 1 if dataset.head[0] == b"XADD" else PER_REQUEST
    for first in range(0, count, 10 * PER_REQUEST):
        last = min(first + 10 * PER_REQUEST, count)
        parts: list[bytes] = []
        for start in range(first, last, step):
            words = [*dataset.head]
            for number in range(start, min(start + step, last)):
                words += dataset.element(number)
            parts.append(b"*%d\r\n" % len(words))
            parts += [b"$%d\r\n%b\r\n" % (len(word), word) for word in words]
        yield b"".join(parts)


def _skip_replies(client: Client) -> None:
    """Receive everything up to the reply to a PING. Raises RuntimeError if an error is first."""
    buffer = bytearray(1 << 20)
    tail = b""
    while tail != END:
        size = client.socket.recv_into(buffer)
        if not size or (not tail and buffer.startswith(b"-")):
            raise RuntimeError(f"The server has refused a request: {bytes(buffer[:size])[:200]!r}")
        tail = (tail + buffer[max(0, size - len(END)) : size])[-len(END) :]


def _measure(server: ServerProcess, read: str, rounds: int) -> tuple[float, float]:
    """Return the duration of a read, and another client's longest wait, in milliseconds."""
    times, waits = [], []
    with Client(server, timeout=600.0) as client:
        for _ in range(rounds):
            with Waiter("bench.slow_reads", server.port) as writer:
                began = time.perf_counter()
                client.send_raw(encode(read.split()) + encode(["PING"]))
                _skip_replies(client)
                times.append((time.perf_counter() - began) * 1e3)
            waits.append(writer.longest)
    return statistics.median(times), statistics.median(waits)


if __name__ == "__main__":
    with Client(int(sys.argv[1]), timeout=600.0) as writing:
        measure(lambda: must(writing("SET", "other", "value")), PAUSE)
