"""Throughput, latency and processor time, measured with redis-benchmark.

The servers take turns, so that other load on the machine affects all alike. The speed of a shared
machine may halve within a second, so a round can be cut into slices, which alternate. The number
of requests in a round is chosen to reach the requested duration. redis-benchmark and the server
each use one core: on a machine with a single core the figures mean little.
"""

from __future__ import annotations

import statistics
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import astuple, dataclass
from typing import Final, Protocol

import psutil

from bench.programs import find_program
from bench.results import (
    Measurement,
    Target,
)
from bench.rounds import column_medians, run_rounds
from sentrio.testing import ServerProcess
from tests.support.clients.wire import Client, Error

NAMES: Final = ("bench-ours", "bench")
KEYSPACE: Final = 100_000
CALIBRATION: Final = 1_000
# The length of a slice, and the least for each client, which has to connect again for each.
SLICE_SECONDS: Final = 0.15
CLIENT_SECONDS: Final = 0.002


@dataclass(frozen=True, slots=True)
class Setting:
    """The number of clients, and how many requests each sends at once."""

    name: str
    clients: int
    pipeline: int

    def count_slices(self, seconds: float) -> int:
        """Return into how many slices a round of that length can be cut."""
        return max(1, round(seconds / max(SLICE_SECONDS, self.clients * CLIENT_SECONDS)))


ONE_CLIENT: Final = Setting("1 client", 1, 1)
FIFTY_CLIENTS: Final = Setting("50 clients", 50, 1)
PIPELINED: Final = Setting("50 clients, pipelines of 16", 50, 16)


@dataclass(frozen=True, slots=True)
class Workload:
    """A test of redis-benchmark. ``preload`` stores the data that it needs."""

    name: str
    arguments: list[str]
    preload: Callable[[Client], None] | None = None


def fill_strings(client: Client) -> None:
    """Store all keys that redis-benchmark may request."""
    client.send_all([b"SET", b"key:%012d" % n, b"xxx"] for n in range(KEYSPACE))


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


SET: Final = Workload("SET", ["-t", "set"])
GET: Final = Workload("GET", ["-t", "get"], fill_strings)


@dataclass(frozen=True, slots=True)
class Figures:
    """The figures of one server for one workload: medians over the rounds."""

    rate: float  # requests/s
    p50: float  # ms
    p99: float  # ms
    cpu: float  # µs of the server's processor time per request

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
        """Store the workload's data, and return how many requests take about ``seconds``."""
        self.prepare(workload)
        count = CALIBRATION
        while True:
            rate = self.send(workload, setting, count).rate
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

    def prepare(self, workload: Workload) -> None:
        """Replace the data by the workload's."""
        with Client(self.server, timeout=120.0) as client:
            must(client("FLUSHALL"))
            settle(client)
            if workload.preload is not None:
                workload.preload(client)

    def send(self, workload: Workload, setting: Setting, count: int) -> Figures:
        """Send ``count`` requests, and return their figures."""
        return send_load(self.server, workload, setting, count, self.options)


def send_load(
    server: Listener, workload: Workload, setting: Setting, count: int, options: Sequence[str] = ()
) -> Figures:
    """Send ``count`` requests with redis-benchmark, and return their figures."""
    before = processor_seconds([server])
    row = run_redis_benchmark(server.port, workload, setting, count, options)
    spent = processor_seconds([server]) - before
    return Figures(
        rate=float(row["rps"]),
        p50=float(row["p50_latency_ms"]),
        p99=float(row["p99_latency_ms"]),
        cpu=spent / count * 1e6,
    )


@contextmanager
def start_contenders(commands: Iterable[list[str]], *directives: str) -> Iterator[list[Contender]]:
    """Run a server for each command, with the same directives."""
    with ExitStack() as stack:
        yield [
            Contender(stack.enter_context(ServerProcess(each, *directives))) for each in commands
        ]


def processor_seconds(servers: Sequence[Listener]) -> float:
    """Return the processor time that all the servers together have used so far."""
    times = [psutil.Process(server.pid).cpu_times() for server in servers]
    return float(sum(each.user + each.system for each in times))


def start_load(port: int, arguments: list[str], clients: int, keys: int) -> subprocess.Popen[bytes]:
    """Start a background load, which ends by itself after five million requests."""
    words = ["-p", str(port), "-n", "5000000", "-r", str(keys), "-c", str(clients), "-q"]
    return subprocess.Popen(
        [find_program("redis-benchmark"), *words, *arguments],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )


def run_redis_benchmark(
    port: int, workload: Workload, setting: Setting, count: int, options: Sequence[str]
) -> dict[str, str]:
    """Return the columns that `redis-benchmark --csv` prints, by name. Raises RuntimeError."""
    program = find_program("redis-benchmark")
    arguments = ["-p", str(port), *options, "-n", str(count), "-r", str(KEYSPACE), "--csv"]
    arguments += ["-c", str(setting.clients), "-P", str(setting.pipeline), *workload.arguments]
    done = subprocess.run(
        [program, *arguments], capture_output=True, text=True, timeout=600, check=False
    )
    lines = [line for line in done.stdout.splitlines() if line.startswith('"')]
    if done.returncode != 0 or len(lines) != 2:
        raise RuntimeError(f"redis-benchmark failed: {done.stdout}{done.stderr}")
    # The first column repeats the request, and its quotes are not escaped.
    names = lines[0].strip('"').split('","')
    return dict(zip(names, lines[1].strip('"').rsplit('","', len(names) - 1), strict=True))


def measure(
    contenders: Sequence[Contender],
    workload: Workload,
    setting: Setting,
    rounds: int,
    seconds: float,
) -> list[Figures]:
    """Measure servers in turns, with new processes in each round. Return the medians of each."""
    slices = setting.count_slices(seconds)
    # redis-benchmark sends at least one pipeline from each client.
    min_count = setting.clients * setting.pipeline
    counts = {
        each: max(each.calibrate(workload, setting, seconds) // slices, min_count)
        for each in contenders
    }

    def send_slice(each: Contender) -> Figures:
        return each.send(workload, setting, counts[each])

    found = []
    for _ in range(rounds):
        for each in contenders:
            each.renew()
            each.prepare(workload)
            each.send(workload, setting, counts[each] * max(1, slices // 4))  # to warm up
        found.append(list(map(Figures.join, run_rounds(send_slice, contenders, slices))))
    return [Figures.median(column) for column in zip(*found, strict=True)]


def compare(
    name: str, figures: Sequence[Figures], target: Target | None = None
) -> list[Measurement]:
    """Return the rows for a load: the first figures beside the best of the others in each row.

    ``target`` applies to the requests per second.
    """
    ours, *others = figures
    return [
        Measurement(name, "/s", ours.rate, max(each.rate for each in others), target),
        Measurement(f"{name}: median latency", "ms", ours.p50, min(each.p50 for each in others)),
        Measurement(f"{name}: 99th percentile", "ms", ours.p99, min(each.p99 for each in others)),
        Measurement(f"{name}: processor time", "µs", ours.cpu, min(each.cpu for each in others)),
    ]
