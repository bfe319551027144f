"""What it costs that the router makes a cluster one server: exactly once, and atomic."""

from __future__ import annotations

import shutil
import socket
import statistics
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import count, islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from bench.duel import Duel
from bench.exchanges import Exchange, measure_exchanges
from bench.load import Contender, Setting, Workload, fill_strings, must, send_load
from bench.rounds import measure_medians, run_rounds
from sentrio.cluster.machine.slots import key_slot
from sentrio.testing import Cluster, RouterProcess, ServerProcess, free_port, wait_until
from tests.wire import Client, encode

ALL_CLIENTS: Final = Setting("50 clients", 50, 1, 0.0)
PIPELINE: Final = Setting("50 clients, pipeline 16", 50, 16, 0.0)
MAX_COST_BESIDE_TWEMPROXY: Final = 1.2
MIN_TRANSACTION_RATIO: Final = 0.20
MIN_MGET_RATIO: Final = 0.50
SET: Final = Workload("SET", ["-t", "set"])
GET: Final = Workload("GET", ["-t", "get"], fill_strings)
MGET: Final = Workload("MGET", ["mget", *["key:__rand_int__"] * 10], fill_strings)
# A router with only these rights cannot coordinate transactions, so it splits reads.
SPLITTER_RIGHTS: Final = ("on", ">splitter", "+ping", "+info", "+cluster")


class Twemproxy(NamedTuple):
    """A running nutcracker."""

    pid: int
    port: int


def examine_one_server(
    ours: list[str], rounds: int, seconds: float, tell: Callable[[str], object]
) -> list[Duel]:
    """Measure routers in front of shards with synchronous replication."""
    tell("beside twemproxy")
    with _start_shards(ours, 1) as (cluster, router), _start_twemproxy(cluster[0]) as twemproxy:
        duels = [
            _compare_proxies(router, twemproxy, workload, setting, rounds, seconds)
            for setting in (ALL_CLIENTS, PIPELINE)
            for workload in (SET, GET)
        ]
    tell("several slots")
    with _start_shards(ours, 3) as (cluster, router):
        duels.append(_compare_transactions(cluster, router, rounds, seconds))
        duels.append(_compare_reads(cluster, router, rounds, seconds))
    return duels


@contextmanager
def _start_shards(ours: list[str], shards: int) -> Iterator[tuple[Cluster, RouterProcess]]:
    with Cluster.of([ours] * 2 * shards, name="bench-ours", sync_replication=True) as cluster:
        cluster.form(shards, {shards + shard: shard for shard in range(shards)})
        cluster.monitor([[*ours[:-1], "sentinel"]] * 3, down_after_ms=60_000)
        cluster.wait_until_whole()
        with RouterProcess(cluster.nodes, command=[*ours[:-1], "router"]) as router:
            yield cluster, router


@contextmanager
def _start_twemproxy(node: ServerProcess) -> Iterator[Twemproxy]:
    program = shutil.which("nutcracker") or shutil.which("/usr/sbin/nutcracker")
    if program is None:
        raise RuntimeError("twemproxy is needed (Debian: apt-get install nutcracker)")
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
) -> Duel:
    slices = setting.count_slices(seconds)
    requests = Contender(router).calibrate(workload, setting, seconds) // slices
    proxies: list[RouterProcess | Twemproxy] = [router, twemproxy]
    found = run_rounds(
        lambda proxy: send_load(proxy, workload, setting, requests).cpu, proxies, rounds * slices
    )
    ours, theirs = map(statistics.fmean, found)  # the system counts processor time in coarse steps
    name = f"processor time of the router and of twemproxy, {workload.name}, {setting.name}"
    return Duel(name, "µs", ours, theirs, MAX_COST_BESIDE_TWEMPROXY)


def _compare_transactions(
    cluster: Cluster, router: RouterProcess, rounds: int, seconds: float
) -> Duel:
    """Each client has slots of its own, and the clients are spread over the shards."""
    tags = [_find_tags(cluster, shard) for shard in range(3)]

    def make_exchange(first: bytes, second: bytes) -> Exchange:
        writes = [[b"SET", first + b"a", b"xxx"], [b"SET", second + b"b", b"xxx"]]
        request = b"".join(map(encode, [[b"MULTI"], *writes, [b"EXEC"]]))
        return [(request, b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n+OK\r\n")]

    pairs = [(tags[n % 3].pop(), tags[(n + 1) % 3].pop()) for n in range(ALL_CLIENTS.clients)]
    loads = [
        [make_exchange(first, second) for first, second in pairs],
        [make_exchange(first, first) for first, _ in pairs],
    ]
    across, within = measure_medians(
        lambda load: measure_exchanges(router, load, seconds), loads, rounds
    )
    name = f"MULTI with two SETs over two shards, and in one slot, {ALL_CLIENTS.name}"
    return Duel(name, "/s", across, within, MIN_TRANSACTION_RATIO, least=True)


def _find_tags(cluster: Cluster, shard: int) -> list[bytes]:
    """Return hash tags of a shard's slots, one for each client."""
    tags = (b"{%d}" % number for number in count())
    owned = (tag for tag in tags if cluster.owner_of(key_slot(tag)) is cluster[shard])
    return list({key_slot(tag): tag for tag in islice(owned, ALL_CLIENTS.clients)}.values())


def _compare_reads(cluster: Cluster, router: RouterProcess, rounds: int, seconds: float) -> Duel:
    for node in cluster.nodes:
        with Client(node) as client:
            must(client("ACL", "SETUSER", "splitter", *SPLITTER_RIGHTS))
    login = ("--masteruser", "splitter", "--masterauth", "splitter")
    with RouterProcess(cluster.nodes, *login, command=router.command) as splitter:
        requests = Contender(router).calibrate(MGET, ALL_CLIENTS, seconds)
        atomic, split = measure_medians(
            lambda each: send_load(each, MGET, ALL_CLIENTS, requests).rate,
            [router, splitter],
            rounds,
        )
    name = f"MGET of 10 keys over three shards, atomic and split, {ALL_CLIENTS.name}"
    return Duel(name, "/s", atomic, split, MIN_MGET_RATIO, least=True)
