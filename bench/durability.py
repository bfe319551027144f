"""Snapshots and the append-only file of both servers, side by side.

Measures how long a snapshot, a rewrite of the append-only file and a start take, how much memory a
snapshot needs and how long clients wait while data is written, and the throughput of writes with
the append-only file.
"""

from __future__ import annotations

import re
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

import psutil

from bench.duel import Duel
from bench.load import (
    SETTINGS,
    WORKLOADS,
    Comparison,
    compare,
    start_contenders,
    start_load,
)
from bench.pinger import Pinger
from sentrio.testing import ServerProcess
from tests.wire import Client, Error

AT_ONCE: Final = 500
TIMEOUT: Final = 600.0
STALL_LIMIT: Final = 100.0  # ms
# Limits of our figures beside Redis's.
SLOWER: Final = 1.0  # seconds
SLOWER_REWRITE: Final = 1.2
LARGER: Final = 2.0  # memory

_LOADED: Final = re.compile(r"DB loaded from (?:disk|append only file): ([0-9.]+) seconds")

Requests = Iterator[list[bytes]]


def small_strings(count: int) -> Requests:
    """Yield SETs with keys and values of a dozen bytes."""
    for n in range(count):
        yield [b"SET", b"key:%08d" % n, b"value:%08d" % n]


def mixture(count: int) -> Requests:
    """Yield commands that create ``count`` keys of all types and sizes, a tenth with an expiry."""
    for n in range(count):
        kind = n % 10
        if kind < 4:
            expiry = [b"EX", b"100000"] if kind == 0 else []
            yield [b"SET", b"session:%08d" % n, b"x" * (n % 200), *expiry]
        elif kind < 6:
            pairs = [w for m in range(8) for w in (b"field:%d" % m, b"value:%d" % (n + m))]
            yield [b"HSET", b"profile:%08d" % n, *pairs]
        elif kind == 6:
            yield [b"RPUSH", b"queue:%08d" % n, *[b"job:%d" % (n + m) for m in range(10)]]
        elif kind == 7:
            yield [b"SADD", b"tags:%08d" % n, *[b"tag:%d" % (n * m) for m in range(5)]]
        elif kind == 8:
            yield [b"SADD", b"ids:%08d" % n, *[b"%d" % (n * m) for m in range(20)]]
        else:
            scored = [w for m in range(10) for w in (b"%d.5" % (n % 97 + m), b"player:%d" % m)]
            yield [b"ZADD", b"board:%08d" % n, *scored]


DATA: Final[tuple[tuple[str, Callable[[int], Requests], int], ...]] = (
    ("small strings", small_strings, 1),
    ("keys of all types", mixture, 5),
)


def examine_files(ours: list[str], theirs: list[str], keys: int, rounds: int) -> list[Duel]:
    """Return the cost of writing and loading snapshots and logs of ``keys`` small strings."""
    duels: list[Duel] = []
    for name, requests, share in DATA:
        count = keys // share
        what = f"{count:,} {name}"
        pair = [_snapshot(command, requests(count), rounds) for command in (ours, theirs)]
        duels.append(_duel(f"BGSAVE of {what}", "s", pair, "save", SLOWER))
        duels.append(_duel(f"start from the snapshot of {what}", "s", pair, "load", SLOWER))
        pair = [_log(command, requests(count), rounds) for command in (ours, theirs)]
        duels.append(_duel(f"start from the log of {what}", "s", pair, "load", SLOWER))
        duels.append(_duel(f"BGREWRITEAOF of {what}", "s", pair, "rewrite", SLOWER_REWRITE))
    pair = [_under_writes(command, keys, rounds) for command in (ours, theirs)]
    duels.append(_duel("more memory during BGSAVE under writes", "MiB", pair, "memory", LARGER))
    stall = _duel("longest wait during BGSAVE", "ms", pair, "stall", STALL_LIMIT)
    duels.append(replace(stall, absolute=True))
    return duels


def _duel(
    name: str, unit: str, pair: list[dict[str, float]], key: str, limit: float | None
) -> Duel:
    return Duel(name, unit, pair[0][key], pair[1][key], limit)


def _timed(client: Client, command: str, *busy: bytes) -> float:
    """Run a command and return the seconds until INFO no longer shows any ``busy`` field as 1."""
    started = time.perf_counter()
    reply = client(command)
    if isinstance(reply, Error):
        raise RuntimeError(f"{command}: {reply.text!r}")
    while True:
        info = client("INFO", "persistence")
        taken = time.perf_counter() - started
        if not isinstance(info, bytes) or taken > TIMEOUT:
            raise RuntimeError(f"{command} did not finish in time")
        if not any(field + b":1\r\n" in info for field in busy):
            break
        time.sleep(0.002)
    if b"last_bgsave_status:err" in info or b"last_bgrewrite_status:err" in info:
        raise RuntimeError(f"{command} failed")
    return taken


def _snapshot(command: list[str], requests: Requests, rounds: int) -> dict[str, float]:
    with ServerProcess(command, "--save", "", name="bench") as server:
        with Client(server, timeout=TIMEOUT) as client:
            client.send_all(requests, AT_ONCE)
            save = [_timed(client, "BGSAVE", b"rdb_bgsave_in_progress") for _ in range(rounds)]
        return {"save": statistics.median(save), "load": _load(server, rounds)}


def _log(command: list[str], requests: Requests, rounds: int) -> dict[str, float]:
    directives = ("--appendonly", "yes", "--save", "", "--auto-aof-rewrite-percentage", "0")
    with ServerProcess(command, *directives, name="bench") as server:
        with Client(server, timeout=TIMEOUT) as client:
            client.send_all(requests, AT_ONCE)
        load = _load(server, rounds)
        busy = (b"aof_rewrite_in_progress", b"aof_rewrite_scheduled")
        with Client(server, timeout=TIMEOUT) as client:
            rewrite = [_timed(client, "BGREWRITEAOF", *busy) for _ in range(rounds)]
        return {"load": load, "rewrite": statistics.median(rewrite)}


def _load(server: ServerProcess, rounds: int) -> float:
    """Return the duration of loading at a start, in seconds, from the server's log."""
    found = []
    for _ in range(rounds):
        server.restart(TIMEOUT)
        found.append(float(_LOADED.findall(server.log)[-1]))
    return statistics.median(found)


def _under_writes(command: list[str], keys: int, rounds: int) -> dict[str, float]:
    """Return the median growth during a BGSAVE, and the longest wait of all rounds."""
    memories, stalls = zip(*[_save_under_writes(command, keys) for _ in range(rounds)], strict=True)
    return {"memory": statistics.median(memories), "stall": max(stalls)}


def _save_under_writes(command: list[str], keys: int) -> tuple[float, float]:
    """Return the growth of a new server during a BGSAVE in MiB, and the longest wait in ms."""
    with (
        ServerProcess(command, "--save", "", name="bench") as server,
        Client(server, timeout=TIMEOUT) as client,
    ):
        client.send_all(small_strings(keys), AT_ONCE)
        process = psutil.Process(server.pid)
        with _writes(server, keys):
            before = _proportional(process)
            most = before
            with Pinger(server) as pinger:
                _begin(client)
                while True:
                    most = max(most, _proportional(process))
                    info = client("INFO", "persistence")
                    if isinstance(info, bytes) and b"rdb_bgsave_in_progress:0" in info:
                        break
        return (most - before) / 2**20, pinger.longest


def _begin(client: Client) -> None:
    reply = client("BGSAVE")
    if isinstance(reply, Error):
        raise RuntimeError(f"BGSAVE: {reply.text!r}")


@contextmanager
def _writes(server: ServerProcess, keys: int) -> Iterator[None]:
    """Send SETs of random keys from several clients while the context lasts."""
    load = start_load(server.port, ["-t", "set"], clients=8, keys=keys)
    try:
        yield
    finally:
        load.terminate()
        try:
            load.wait(10)
        except subprocess.TimeoutExpired:
            load.kill()
            load.wait()


def _proportional(process: psutil.Process) -> int:
    """Return the proportional set size of a process and its children, in bytes."""
    total = 0
    for each in (process, *process.children()):
        try:
            total += each.memory_full_info().pss
        except psutil.Error:
            continue  # the child has just exited
    return total


def examine_logged_writes(
    ours: list[str], theirs: list[str], rounds: int, seconds: float
) -> list[Comparison]:
    """Measure SET with 50 clients and the append-only file."""
    workload = next(each for each in WORKLOADS if each.name == "SET")
    found: list[Comparison] = []
    for policy in ("everysec", "always"):
        directives = ("--appendonly", "yes", "--save", "", "--appendfsync", policy)
        setting = SETTINGS[0].with_name(f"50 clients, appendfsync {policy}", 0.90)
        with start_contenders(ours, theirs, *directives) as contenders:
            found.append(compare(*contenders, workload, setting, rounds, seconds))
    return found
