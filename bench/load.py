"""Throughput, latency and processor time, measured with redis-benchmark.

The two servers take turns, so that other load on the machine affects both. The speed of a shared
machine may halve within a second, so a round can be cut into slices, which alternate. The number
of requests in a round is chosen to reach the requested duration. redis-benchmark and the server
each use one core: on a machine with a single core the figures mean little.
"""

from __future__ import annotations

import csv
import shutil
import statistics
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, astuple, dataclass
from typing import Any, Final, Protocol

import psutil

from bench.rounds import column_medians
from sentrio.testing import ServerProcess
from tests.wire import Client, Error

Commands = tuple[list[str], list[str]]
"""The commands that start our server and theirs."""

NAMES: Final = ("bench-ours", "bench")
KEYSPACE: Final = 100_000
MAX_PRELOADED: Final = 1_000_000
CALIBRATION: Final = 5_000
LARGE_SIZE: Final = 65_536
LARGE_KEYS: Final = 1_000
# The length of a slice, and the least for each client, which has to connect again for each.
SLICE_SECONDS: Final = 0.15
CLIENT_SECONDS: Final = 0.002


@dataclass(frozen=True, slots=True)
class Setting:
    """The number of clients, and how many requests each sends at once."""

    name: str
    clients: int
    pipeline: int
    target: float  # requests/s, ours / theirs

    def with_name(self, name: str, target: float) -> Setting:
        """Return a copy with another name and target."""
        return Setting(name, self.clients, self.pipeline, target)

    def count_slices(self, seconds: float) -> int:
        """Return into how many slices a round of that length can be cut."""
        return max(1, round(seconds / max(SLICE_SECONDS, self.clients * CLIENT_SECONDS)))


SETTINGS: Final = (
    Setting("50 clients", 50, 1, 0.95),
    Setting("1 client", 1, 1, 0.80),
    Setting("500 clients", 500, 1, 0.90),
    Setting("50 clients, pipeline 16", 50, 16, 0.35),
)
# The targets beside newer servers, by the name of the setting.
NEWER_TARGETS: Final = {
    "50 clients": 1.0,
    "1 client": 0.95,
    "500 clients": 1.0,
    "50 clients, pipeline 16": 1.0,
}


@dataclass(frozen=True, slots=True)
class Workload:
    """A test of redis-benchmark, and the data that it needs.

    ``preload`` stores the data for a number of requests, and returns how many requests these
    suffice for. ``settings`` names those that the workload makes sense in; None: all.
    """

    name: str
    arguments: list[str]
    preload: Callable[[Client, int], int] | None = None
    settings: Sequence[str] | None = None


def _fill(client: Client, command: bytes, key: bytes, count: int) -> int:
    """Add `count` elements, a thousand per command. Return `count`."""
    for start in range(0, count, 1000):
        elements = [b"element:%012d" % n for n in range(start, min(start + 1000, count))]
        must(client(command, key, *elements))
    return count


def _fill_list(client: Client, count: int) -> int:
    return _fill(client, b"RPUSH", b"mylist", min(count, MAX_PRELOADED))


def _fill_short_list(client: Client, count: int) -> int:
    must(client(b"RPUSH", b"mylist", *[b"xxx"] * 1000))
    return count


def _fill_set(client: Client, count: int) -> int:
    return _fill(client, b"SADD", b"myset", min(count, MAX_PRELOADED))


def fill_strings(client: Client, count: int) -> int:
    for start in range(0, KEYSPACE, 1000):
        pairs = [word for n in range(start, start + 1000) for word in (b"key:%012d" % n, b"xxx")]
        must(client(b"MSET", *pairs))
    return count


def _fill_large_strings(client: Client, count: int) -> int:
    for number in range(LARGE_KEYS):
        must(client(b"SET", b"key:%012d" % number, b"x" * LARGE_SIZE))
    return count


def settle(client: Client) -> None:
    """Wait until the server has freed all deleted data, for at most 30 seconds."""
    deadline = time.monotonic() + 30.0
    while time.monotonic() < deadline:
        reply = client("INFO", "memory")
        if not isinstance(reply, bytes) or b"lazyfree_pending_objects:0" in reply:
            return


def must(reply: object) -> None:
    if isinstance(reply, Error):
        raise RuntimeError(f"a request was refused: {reply.text!r}")


_LARGE: Final = ("-d", str(LARGE_SIZE), "-r", str(LARGE_KEYS))
WORKLOADS: Final = (
    Workload("SET", ["-t", "set"]),
    Workload("GET", ["-t", "get"], fill_strings),
    Workload("INCR", ["-t", "incr"]),
    Workload("LPUSH", ["-t", "lpush"]),
    Workload("RPOP", ["-t", "rpop"], _fill_list),
    Workload("SADD", ["-t", "sadd"]),
    Workload("HSET", ["-t", "hset"]),
    Workload("ZADD", ["-t", "zadd"]),
    Workload("SPOP", ["-t", "spop"], _fill_set),
    # redis-benchmark's own test of this name fills the list first, within the measurement.
    Workload("LRANGE_100", ["lrange", "mylist", "0", "99"], _fill_short_list),
    Workload("MSET", ["-t", "mset"]),
    Workload("SET of 64 kB", ["-t", "set", *_LARGE], settings=["50 clients"]),
    Workload("GET of 64 kB", ["-t", "get", *_LARGE], _fill_large_strings, ["50 clients"]),
)


@dataclass(frozen=True, slots=True)
class Figures:
    """The figures of one server for one workload: medians over the rounds."""

    rate: float  # requests/s
    p50: float  # ms
    p99: float  # ms
    cpu: float  # µs of the server's processor time per request

    def followed_by(self, other: Figures) -> Figures:
        """Return the figures of two requests, one after the other."""
        return Figures(
            rate=1 / (1 / self.rate + 1 / other.rate),
            p50=self.p50 + other.p50,
            p99=self.p99 + other.p99,
            cpu=self.cpu + other.cpu,
        )

    @staticmethod
    def join(slices: Sequence[Figures]) -> Figures:
        """Return the figures of a round whose slices had equal numbers of requests."""
        return Figures(
            rate=statistics.harmonic_mean([one.rate for one in slices]),
            p50=statistics.median(one.p50 for one in slices),
            p99=statistics.fmean(one.p99 for one in slices),
            cpu=statistics.fmean(one.cpu for one in slices),
        )

    @staticmethod
    def median(rounds: Iterable[Figures]) -> Figures:
        """Return the median of each figure separately."""
        return Figures(*column_medians(map(astuple, rounds)))


@dataclass(frozen=True, slots=True)
class Comparison:
    """The figures of both servers for one workload and setting."""

    workload: str
    setting: Setting
    ours: Figures
    theirs: Figures

    @property
    def ratio(self) -> float:
        """Our requests/s divided by Redis's."""
        return self.ours.rate / self.theirs.rate

    @property
    def reached(self) -> bool:
        """True if the target is reached."""
        return self.ratio >= self.setting.target

    def as_dict(self) -> dict[str, Any]:
        """Return the comparison for JSON."""
        return {**asdict(self), "ratio": self.ratio, "reached": self.reached}


class Listener(Protocol):
    """A process that serves clients at a port of this machine."""

    @property
    def pid(self) -> int: ...

    @property
    def port(self) -> int: ...


class Contender:
    """A server that is being measured."""

    def __init__(self, server: ServerProcess) -> None:
        self.server = server
        # Words that make redis-benchmark connect in another way than to the server's port.
        self.options: list[str] = []

    def calibrate(self, workload: Workload, setting: Setting, seconds: float) -> int:
        """Return how many requests take about ``seconds``."""
        count = CALIBRATION
        while True:
            rate = self.run(workload, setting, count).rate
            # In a short run, connecting takes most of the time.
            if count / rate >= seconds / 4:
                return int(rate * seconds)
            count *= 4

    def renew(self) -> None:
        """Start a new process.

        The speed of a process varies by a fifth with its place in memory, and stays so while it
        lives.
        """
        self.server.restart()

    def run(self, workload: Workload, setting: Setting, count: int) -> Figures:
        """Run one round on an empty server."""
        return self.send(workload, setting, self.prepare(workload, count))

    def prepare(self, workload: Workload, count: int) -> int:
        """Replace the data by the workload's. Return for how many of the requests they suffice."""
        with Client(self.server, timeout=120.0) as client:
            must(client("FLUSHALL"))
            settle(client)
            if workload.preload is not None:
                count = min(count, workload.preload(client, count))
        return count

    def send(self, workload: Workload, setting: Setting, count: int) -> Figures:
        """Send ``count`` requests, and return their figures."""
        return send_load(self.server, workload, setting, count, self.options)


def send_load(
    server: Listener, workload: Workload, setting: Setting, count: int, options: Sequence[str] = ()
) -> Figures:
    """Send ``count`` requests with redis-benchmark, and return their figures."""
    before = processor_seconds([server])
    row = _benchmark(server.port, workload, setting, count, options)
    spent = processor_seconds([server]) - before
    return Figures(
        rate=float(row["rps"]),
        p50=float(row["p50_latency_ms"]),
        p99=float(row["p99_latency_ms"]),
        cpu=spent / count * 1e6,
    )


@contextmanager
def start_contenders(
    ours: list[str], theirs: list[str], *directives: str
) -> Iterator[tuple[Contender, Contender]]:
    """Run our server and theirs with the same directives."""
    with (
        ServerProcess(ours, *directives, name=NAMES[0]) as our_server,
        ServerProcess(theirs, *directives, name=NAMES[1]) as their_server,
    ):
        yield Contender(our_server), Contender(their_server)


def processor_seconds(servers: Sequence[Listener]) -> float:
    """Return the processor time that all the servers together have used so far."""
    times = [psutil.Process(server.pid).cpu_times() for server in servers]
    return float(sum(each.user + each.system for each in times))


def _program() -> str:
    program = shutil.which("redis-benchmark")
    if program is None:
        raise RuntimeError("redis-benchmark is needed (Debian: apt-get install redis-tools)")
    return program


def start_load(port: int, arguments: list[str], clients: int, keys: int) -> subprocess.Popen[bytes]:
    """Start a background load, which ends by itself after five million requests."""
    words = ["-p", str(port), "-n", "5000000", "-r", str(keys), "-c", str(clients), "-q"]
    return subprocess.Popen(
        [_program(), *words, *arguments], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )


def _benchmark(
    port: int, workload: Workload, setting: Setting, count: int, options: Sequence[str]
) -> dict[str, str]:
    program = _program()
    arguments = ["-p", str(port), *options, "-n", str(count), "-r", str(KEYSPACE), "--csv"]
    arguments += ["-c", str(setting.clients), "-P", str(setting.pipeline), *workload.arguments]
    done = subprocess.run(
        [program, *arguments], capture_output=True, text=True, timeout=600, check=False
    )
    lines = [line for line in done.stdout.splitlines() if line.startswith('"')]
    if done.returncode != 0 or len(lines) != 2:
        raise RuntimeError(f"redis-benchmark failed: {done.stdout}{done.stderr}")
    return next(csv.DictReader(lines))


def measure(
    contenders: Sequence[Contender],
    workload: Workload,
    setting: Setting,
    rounds: int,
    seconds: float,
    slices: int = 1,
) -> list[Figures]:
    """Measure servers in turns, with new processes in each round. Return the medians of each."""
    counts = [each.calibrate(workload, setting, seconds) for each in contenders]
    figures: list[list[Figures]] = [[] for _ in contenders]
    for _ in range(rounds):
        parts: dict[Contender, list[Figures]] = {each: [] for each in contenders}
        shares: dict[Contender, int] = {}
        for _ in range(slices):
            for each, count in zip(contenders, counts, strict=True):
                if each not in shares:  # not earlier: a router and its node have the same data
                    each.renew()
                    each.run(workload, setting, count // 4)  # warm up and allocate memory
                    shares[each] = each.prepare(workload, count) // slices
                parts[each].append(each.send(workload, setting, shares[each]))
        for each, found in zip(contenders, figures, strict=True):
            found.append(Figures.join(parts[each]))
    return [Figures.median(found) for found in figures]


def compare(
    ours: Contender,
    theirs: Contender,
    workload: Workload,
    setting: Setting,
    rounds: int,
    seconds: float,
    slices: int = 1,
) -> Comparison:
    """Measure both servers in turns. Return the medians."""
    figures = measure((ours, theirs), workload, setting, rounds, seconds, slices)
    return Comparison(workload.name, setting, *figures)
