"""Writing and loading snapshots and the append-only file."""

from __future__ import annotations

import re
import shlex
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import psutil

from bench.benchmark import (
    SizeOption,
    benchmark,
    count_option,
    report_progress,
    rounds_option,
    seconds_option,
)
from bench.load import (
    FIFTY_CLIENTS,
    ONE_CLIENT,
    PIPELINED,
    SET,
    compare,
    measure,
    start_contenders,
    start_load,
)
from bench.pinger import Pinger
from bench.programs import Commands, Servers
from bench.results import (
    Measurement,
    Table,
    Target,
    max_ratio,
    max_value,
    min_ratio,
)
from sentrio.testing import ServerProcess
from tests.support.clients.wire import Client, Error

AT_ONCE: Final = 500
TIMEOUT: Final = 600.0
STALL_LIMIT: Final = 100.0  # ms
# Limits of our figures beside Redis's.
SLOWER: Final = 1.0  # seconds
SLOWER_REPLAY: Final = 0.7
SLOWER_REWRITE: Final = 1.2
LARGER: Final = 2.0  # memory
MIN_WRITE_RATIO: Final = 0.9  # requests/s
MAX_WRITE_COST: Final = 1.05  # processor time, beside an earlier build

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


@benchmark(
    count_option(
        "--keys", 1_000_000, 20_000, "Small strings. Of mixed keys, there are a fifth as many."
    ),
    rounds_option(3),
    seconds_option(2.5),
    SizeOption("--baseline", "", "", "The command that starts a node of an earlier build."),
    needs=["redis-benchmark"],
)
def run(servers: Servers, keys: int, rounds: int, seconds: float, baseline: str) -> Iterator[Table]:
    """Snapshots and the append-only file.

    The durations of loading are those in the servers' logs. During a BGSAVE while eight clients
    send SETs, the growth in the proportional set size of parent and child is measured, and the
    longest time that another client waits for PING. Writes to the append-only file are measured
    with redis-benchmark and 50 clients. Figures are medians of the rounds.

    Sentrio's log has a checksum for each batch of writes, so it is also loaded after a client has
    sent one write at a time. With `--baseline`, the cost of writes is compared with that build's.
    """
    for name, requests, share in DATA:
        report_progress(name)
        count = keys // share
        saved = [_snapshot(command, requests(count), rounds) for command in servers.pair]
        logged = [_log(command, requests(count), rounds) for command in servers.pair]
        rows = [
            _pick("BGSAVE", "s", saved, "save", max_ratio(SLOWER)),
            _pick("loading the snapshot", "s", saved, "load", max_ratio(SLOWER)),
            _pick("loading the append-only file", "s", logged, "load", max_ratio(SLOWER_REPLAY)),
            _pick("BGREWRITEAOF", "s", logged, "rewrite", max_ratio(SLOWER_REWRITE)),
        ]
        yield Table(f"{count:,} {name}", rows)
    count = keys // 5
    logged = [_log(command, small_strings(count), rounds, 1) for command in servers.pair]
    row = _pick("loading the append-only file", "s", logged, "load", max_ratio(SLOWER_REPLAY))
    yield Table(f"{count:,} small strings, written one at a time", [row])
    busy = [_under_writes(command, keys, rounds) for command in servers.pair]
    rows = [
        _pick("additional memory", "MiB", busy, "memory", max_ratio(LARGER)),
        _pick("longest wait", "ms", busy, "stall", max_value(STALL_LIMIT)),
    ]
    yield Table("BGSAVE under writes", rows)
    yield Table("Writes to the append-only file", _measure_writes(servers.pair, rounds, seconds))
    if baseline:
        rows = _compare_builds((servers.ours, shlex.split(baseline)), rounds, seconds)
        yield Table("Processor time of logged writes", rows, theirs="Baseline")


def _pick(
    name: str, unit: str, pair: list[dict[str, float]], key: str, target: Target
) -> Measurement:
    return Measurement(name, unit, pair[0][key], pair[1][key], target)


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


def _log(
    command: list[str], requests: Requests, rounds: int, at_once: int = AT_ONCE
) -> dict[str, float]:
    directives = ("--appendonly", "yes", "--save", "", "--auto-aof-rewrite-percentage", "0")
    with ServerProcess(command, *directives, "--appendfsync", "everysec", name="bench") as server:
        with Client(server, timeout=TIMEOUT) as client:
            client.send_all(requests, at_once)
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


def _measure_writes(commands: Commands, rounds: int, seconds: float) -> list[Measurement]:
    rows = []
    for policy in ("everysec", "always"):
        directives = ("--appendonly", "yes", "--save", "", "--appendfsync", policy)
        with start_contenders(commands, *directives) as contenders:
            figures = measure(contenders, SET, FIFTY_CLIENTS, rounds, seconds)
        rows += compare(f"SET, appendfsync {policy}", figures, min_ratio(MIN_WRITE_RATIO))
    return rows


def _compare_builds(commands: Commands, rounds: int, seconds: float) -> list[Measurement]:
    rows = []
    for policy in ("everysec", "always"):
        directives = ("--appendonly", "yes", "--save", "", "--appendfsync", policy)
        with start_contenders(commands, *directives) as contenders:
            for setting in (ONE_CLIENT, FIFTY_CLIENTS, PIPELINED):
                ours, theirs = measure(contenders, SET, setting, rounds, seconds)
                name = f"SET, appendfsync {policy}, {setting.name}"
                target = max_ratio(MAX_WRITE_COST)
                rows.append(Measurement(name, "µs", ours.cpu, theirs.cpu, target))
    return rows
