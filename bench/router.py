"""The cost of the router: per request, and for requests that span shards."""

from __future__ import annotations

import socket
import statistics
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count, islice, product
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from bench.benchmark import (
    benchmark,
    report_progress,
    rounds_option,
    seconds_option,
)
from bench.exchanges import Exchange, measure_exchanges
from bench.load import (
    FIFTY_CLIENTS,
    GET,
    ONE_CLIENT,
    PIPELINED,
    SET,
    Contender,
    Setting,
    Workload,
    measure,
    send_load,
)
from bench.programs import Servers, find_program
from bench.results import (
    Measurement,
    Table,
    max_difference,
    max_ratio,
    min_ratio,
)
from bench.rounds import measure_medians, run_rounds
from bench.shards import CACHE
from sentrio.node.protocol.slots import key_slot
from sentrio.testing import Cluster, RouterProcess, ServerProcess, free_port, wait_until
from tests.support.clients.wire import encode

MIN_RATIOS: Final = {FIFTY_CLIENTS: 0.6, PIPELINED: 0.5}  # of the node's own requests/s
MAX_ADDED_LATENCY_MS: Final = 0.15
MAX_COST_BESIDE_TWEMPROXY: Final = 1.2
MIN_TRANSACTION_RATIO: Final = 0.20


class Twemproxy(NamedTuple):
    """A running nutcracker."""

    pid: int
    port: int


class _Owner(Contender):
    """The node behind a router. Its process stays, and the router stores its data."""

    def renew(self) -> None:
        pass

    def prepare(self, workload: Workload) -> None:
        pass


@benchmark(rounds_option(3), seconds_option(0.6), needs=["redis-benchmark", "nutcracker"])
def run(servers: Servers, rounds: int, seconds: float) -> Iterator[Table]:
    """The cost of the router, and of transactions across shards.

    First, redis-benchmark alternates between a router and the node behind it, which owns all slots.
    The client, the router and the node compete for the machine's cores. In the other tables, each
    shard has a synchronous replica and append-only files. twemproxy is in front of the same master
    as the router. A transaction consists of two SETs.
    """
    yield Table(
        "Routed and direct", _compare_with_node(servers.ours, rounds, seconds), "Routed", "Direct"
    )
    report_progress("twemproxy")
    with _start_shards(servers.ours, 1) as (cluster, router), _start_twemproxy(cluster[0]) as proxy:
        rows = [
            _compare_proxies(router, proxy, workload, setting, rounds, seconds)
            for setting in (FIFTY_CLIENTS, PIPELINED)
            for workload in (SET, GET)
        ]
    yield Table("Processor time of the proxy", rows, "Router", "twemproxy")
    report_progress("several shards")
    with _start_shards(servers.ours, 3) as (cluster, router):
        transactions = _compare_transactions(cluster, router, rounds, seconds)
        yield Table("Transactions", [transactions], "Two shards", "One slot")


def _compare_with_node(ours: list[str], rounds: int, seconds: float) -> list[Measurement]:
    rows = []
    cluster = Cluster.of([ours], *CACHE).with_sentinels(1, down_after_ms=60_000, periods={})
    with cluster, RouterProcess(cluster.form(1).nodes) as router:
        contenders = Contender(router), _Owner(cluster[0])
        for setting, workload in product((FIFTY_CLIENTS, PIPELINED, ONE_CLIENT), (SET, GET)):
            name = f"{workload.name}, {setting.name}"
            report_progress(name)
            routed, direct = measure(contenders, workload, setting, rounds, seconds)
            if setting is ONE_CLIENT:
                target = max_difference(MAX_ADDED_LATENCY_MS)
                rows.append(Measurement(f"{name}: latency", "ms", routed.p50, direct.p50, target))
            else:
                target = min_ratio(MIN_RATIOS[setting])
                rows.append(Measurement(name, "/s", routed.rate, direct.rate, target))
    return rows


@contextmanager
def _start_shards(ours: list[str], shards: int) -> Iterator[tuple[Cluster, RouterProcess]]:
    cluster = Cluster.of([ours] * 2 * shards, name="bench-ours")
    with cluster.with_sentinels(down_after_ms=60_000, periods={}):
        cluster.form(shards, {shards + shard: shard for shard in range(shards)})
        with RouterProcess(cluster.nodes) as router:
            yield cluster, router


@contextmanager
def _start_twemproxy(node: ServerProcess) -> Iterator[Twemproxy]:
    program = find_program("nutcracker")
    port = free_port()

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with ExitStack() as stack:
        config = Path(stack.enter_context(TemporaryDirectory())) / "nutcracker.yml"
        config.write_text(
            f"pool:\n  listen: 127.0.0.1:{port}\n  redis: true\n"
            f"  servers:\n   - 127.0.0.1:{node.port}:1\n"
        )
        words = ["-c", str(config), "-a", "127.0.0.1", "-s", str(free_port())]
        process = stack.enter_context(subprocess.Popen([program, *words, "-o", "/dev/null"]))
        stack.callback(process.kill)
        wait_until(is_listening, "twemproxy")
        yield Twemproxy(process.pid, port)


def _compare_proxies(
    router: RouterProcess,
    twemproxy: Twemproxy,
    workload: Workload,
    setting: Setting,
    rounds: int,
    seconds: float,
) -> Measurement:
    slices = setting.count_slices(seconds)
    requests = Contender(router).calibrate(workload, setting, seconds) // slices
    proxies: list[RouterProcess | Twemproxy] = [router, twemproxy]
    found = run_rounds(
        lambda proxy: send_load(proxy, workload, setting, requests).cpu, proxies, rounds * slices
    )
    ours, theirs = map(statistics.fmean, found)  # the system counts processor time in coarse steps
    name = f"{workload.name}, {setting.name}"
    return Measurement(name, "µs", ours, theirs, max_ratio(MAX_COST_BESIDE_TWEMPROXY))


def _compare_transactions(
    cluster: Cluster, router: RouterProcess, rounds: int, seconds: float
) -> Measurement:
    """Each client has slots of its own, and the clients are spread over the shards."""
    tags = [_find_tags(cluster, shard) for shard in range(3)]

    def make_exchange(first: bytes, second: bytes) -> Exchange:
        writes = [[b"SET", first + b"a", b"xxx"], [b"SET", second + b"b", b"xxx"]]
        request = b"".join(map(encode, [[b"MULTI"], *writes, [b"EXEC"]]))
        return [(request, b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n+OK\r\n")]

    pairs = [(tags[n % 3].pop(), tags[(n + 1) % 3].pop()) for n in range(FIFTY_CLIENTS.clients)]
    loads = [
        [make_exchange(first, second) for first, second in pairs],
        [make_exchange(first, first) for first, _ in pairs],
    ]
    across, within = measure_medians(
        lambda load: measure_exchanges(router, load, seconds), loads, rounds
    )
    name = f"MULTI with two SETs, {FIFTY_CLIENTS.name}"
    return Measurement(name, "/s", across, within, min_ratio(MIN_TRANSACTION_RATIO))


def _find_tags(cluster: Cluster, shard: int) -> list[bytes]:
    """Return hash tags of a shard's slots, one for each client."""
    tags = (b"{%d}" % number for number in count())
    owned = (tag for tag in tags if cluster.owner_of(key_slot(tag)) is cluster[shard])
    return list({key_slot(tag): tag for tag in islice(owned, FIFTY_CLIENTS.clients)}.values())
