"""Pauses with millions of keys: the slowest calls, and how long other clients wait."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import psutil

from bench.benchmark import (
    benchmark,
    count_option,
)
from bench.load import must, settle
from bench.memory import COLLECTIONS, SHAPES, Shape, fill
from bench.pinger import Pinger
from bench.programs import Servers
from bench.results import (
    Measurement,
    Table,
    max_value,
)
from sentrio.testing import ServerProcess
from tests.support.clients.wire import Argument, Client, Error

STRINGS: Final = SHAPES[0]
MAX_BYTES_PER_KEY: Final = 320
COMMAND_LIMIT: Final = 10.0  # ms
STALL_LIMIT: Final = 20.0  # ms
REPEATS: Final = 2000

# `{n}` is a different number in each call. No command here is O(N) in the number of keys.
COMMANDS: Final = (
    "GET key:{n}",
    "SET key:{n} value",
    "SET new:{n} value",
    "SET key:{n} value EX 1000",
    "INCR counter:{n}",
    "EXISTS key:{n}",
    "TYPE key:{n}",
    "EXPIRE key:{n} 1000",
    "TTL key:{n}",
    "PERSIST key:{n}",
    "OBJECT ENCODING key:{n}",
    "RENAME key:{n} renamed:{n}",
    "COPY key:{n} copied:{n}",
    "DEL key:{n}",
    "UNLINK copied:{n}",
    "RANDOMKEY",
    "DBSIZE",
    "SCAN {n} COUNT 10",
    "LPUSH list:{n} item",
    "SADD set:{n} member",
    "HSET hash:{n} field value",
    "ZADD zset:{n} 1 member",
    "MEMORY USAGE key:{n}",
    "INFO",
)


@benchmark(
    count_option(
        "--keys", 10_000_000, 50_000, "Small strings. A large value has a tenth as many elements."
    )
)
def run(servers: Servers, keys: int) -> Iterator[Table]:
    """Pauses of a node that has millions of keys.

    Each command is sent 2,000 times, one request at a time, and the slowest call counts. A stall is
    the longest time that another client waits for PING. The second column has the longest such wait
    at an idle Redis server during the same measurement: the delay that the machine itself causes.
    """
    with (
        ServerProcess(servers.ours, name="bench") as server,
        ServerProcess(servers.redis, name="bench-idle") as idle,
        Client(server, timeout=600.0) as client,
    ):
        bench = _Bench(server, idle, client)
        findings = _examine_keys(bench, keys)
        for shape in COLLECTIONS:
            for removing in ("DEL", "UNLINK"):
                findings.append(_remove_big(bench, shape, keys // 10, removing))
        with bench.watch("stall by FLUSHALL ASYNC") as found:
            must(client("FLUSHALL", "ASYNC"))
            settle(client)
    yield Table("Pauses", [*findings, *found], theirs="Idle Redis")


class _Bench:
    """The measured server and an idle one."""

    def __init__(self, server: ServerProcess, idle: ServerProcess, client: Client) -> None:
        self.server = server
        self.idle = idle
        self.client = client

    @contextmanager
    def watch(self, name: str) -> Iterator[list[Measurement]]:
        """Measure how long other clients wait. The list has the finding when the context ends."""
        findings: list[Measurement] = []
        with Pinger(self.idle) as noise, Pinger(self.server) as pinger:
            yield findings
        findings.append(
            Measurement(name, "ms", pinger.longest, noise.longest, max_value(STALL_LIMIT))
        )


def _examine_keys(bench: _Bench, keys: int) -> list[Measurement]:
    client = bench.client
    with bench.watch("stall while loading") as findings:
        fill(client, STRINGS, keys)
    rss = psutil.Process(bench.server.pid).memory_info().rss
    limit = max_value(MAX_BYTES_PER_KEY * keys / 2**20)
    findings.append(Measurement("resident memory", "MiB", rss / 2**20, None, limit))
    for text in COMMANDS:
        with Pinger(bench.idle) as noise:
            slowest = max(_timed(client, text, n * 7919 % keys) for n in range(REPEATS))
        target = max_value(COMMAND_LIMIT)
        findings.append(Measurement(f"slowest {text}", "ms", slowest, noise.longest, target))
    return findings


def _timed(client: Client, text: str, number: int) -> float:
    words: list[Argument] = [
        word.replace("{n}", f"{number:08d}" if ":" in word else str(number))
        for word in text.split()
    ]
    started = time.perf_counter()
    reply = client(*words)
    taken = (time.perf_counter() - started) * 1e3
    if isinstance(reply, Error) and not reply.text.startswith(b"ERR no such key"):
        raise RuntimeError(f"{text}: {reply.text!r}")
    return taken


def _remove_big(bench: _Bench, shape: Shape, count: int, removing: str) -> Measurement:
    client = bench.client
    fill(client, shape, count)
    key = shape.request(0, 1)[1]
    with bench.watch(f"stall by {removing} of {count:,} {shape.name}s") as found:
        must(client(removing, key))
        settle(client)
    return found[0]
