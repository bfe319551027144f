"""The guide "Why is it slow?" on real processes: `sentrio status` names cause and server."""

from __future__ import annotations

import os
import re
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import pairwise
from pathlib import Path
from threading import Event
from typing import Any, Final

import pytest

from bench.slow_disk import delay_fsyncs
from sentrio.node.client.info import parse_subfields
from sentrio.node.protocol.slots import key_slot
from sentrio.testing import SENTRIO, free_port, free_port_range, wait_until
from tests.chaos.shop_traffic import ShopTraffic
from tests.support.clients.scraping import find, scrape
from tests.support.clients.wire import Client, encode, info
from tests.support.operator.consoles import Visitor, running_up

pytestmark = [pytest.mark.long, pytest.mark.exclusive]

HOST: Final = "127.0.0.1"
LIMIT_SECONDS: Final = 15
PREFIX: Final = "Requests are slow: "
# Runs for ARGV[1] microseconds. Only its first call is a write, so it leaves little to replicate.
SPIN: Final = """
local function now() local t = redis.call('TIME') return t[1] * 1e6 + t[2] end
redis.call('INCR', KEYS[1])
local stop = now() + ARGV[1]
while now() < stop do for i = 1, 1e4 do end end
"""
# Holds its locks for many round trips, since it copies a new value between shards ARGV[1] times.
COPY: Final = """
for i = 1, ARGV[1] do redis.call('SET', KEYS[2], redis.call('INCR', KEYS[1])) end
"""


class SlowCluster:
    """Two shards with a replica each, as `sentrio up` runs them."""

    def __init__(self, document: dict[str, Any]) -> None:
        self.document = document
        self.router = (HOST, document["router"]["port"])

    def find_shard(self, key: bytes) -> tuple[int, int]:
        """Return the ports of the master and the replica that have a key."""
        with Client((HOST, self.document["nodes"][0]["port"])) as client:
            ranges: Any = client("CLUSTER", "SLOTS")
        master, replica = next(each[2:] for each in ranges if each[0] <= key_slot(key) <= each[1])
        return master[1], replica[1]

    def list_causes(self) -> list[str]:
        """Run the guide's first command, which must succeed, and return the causes it names."""
        command = [*SENTRIO, "status", "--dir", self.document["folder"]]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return re.findall(rf"^{PREFIX}(.*)\.$", done.stdout, re.MULTILINE)

    def wait_for_cause(self, pattern: str) -> None:
        """Wait until this is the only cause that is named, or none is if ``pattern`` is empty."""
        seen = []

        def is_named() -> bool:
            seen.append("\n".join(self.list_causes()))
            return re.fullmatch(pattern, seen[-1]) is not None

        try:
            wait_until(is_named, f"the cause {pattern!r}", LIMIT_SECONDS)
        except TimeoutError as error:
            error.add_note(repr(seen))
            raise

    @contextmanager
    def clients(self, count: int, work: Callable[[Client], object]) -> Iterator[None]:
        """Have each of ``count`` clients of the router repeat ``work`` during the block."""
        with ExitStack() as stack:
            clients = [stack.enter_context(Client(self.router, timeout=60)) for _ in range(count)]
            stack.enter_context(repeating(*[partial(work, client) for client in clients]))
            yield


@contextmanager
def repeating(*calls: Callable[[], object]) -> Iterator[list[Future[None]]]:
    """Repeat each call in a thread during the block, and raise any exception afterwards."""
    has_ended = Event()

    def repeat(call: Callable[[], object]) -> None:
        while not has_ended.is_set():
            call()

    with ThreadPoolExecutor(len(calls)) as executor:
        futures = [executor.submit(repeat, call) for call in calls]
        try:
            yield futures
        finally:
            has_ended.set()
        for future in futures:
            future.result()


@contextmanager
def start(folder: Path, *words: str) -> Iterator[SlowCluster]:
    ports = ["--port", str(free_port_range(4)), "--router", str(free_port())]
    size = ["--shards=2", "--sentinels=1", "--down-after=30000", "--router-colocation", "no"]
    with running_up(folder, *ports, *size, *words) as document:
        yield SlowCluster(document)


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SlowCluster]:
    # The machine's own disk may be slow enough to be named.
    with ExitStack() as stack:
        stack.enter_context(delay_fsyncs(0.1 if sys.platform == "linux" else 0))
        words = ["--console", "no", "--router-workers", "1"]
        yield stack.enter_context(start(tmp_path_factory.mktemp("up"), *words))


@pytest.fixture
def cluster(running: SlowCluster) -> Iterator[SlowCluster]:
    """A cluster for which the line must clear once the test's problem is over."""
    yield running
    running.wait_for_cause("")


def test_the_shops_traffic_has_no_cause(cluster: SlowCluster) -> None:
    with ShopTraffic(cluster.router) as traffic:
        cluster.wait_for_cause("")  # loading the shop's data may have overloaded the router
        with repeating(partial(traffic.run, 200, 1)) as (load,):
            while traffic.request_count < 3000 and not load.done():
                assert cluster.list_causes() == []
        traffic.settle()


@pytest.mark.skipif(sys.platform != "linux", reason="preloads a library")
def test_a_slow_disk(tmp_path: Path) -> None:
    metrics_port = free_port_range(8)  # each process takes the next port for its metrics
    words = ["--console", str(free_port()), "--metrics-port", str(metrics_port)]
    waits: list[float] = []

    def write(client: Client) -> None:
        began = time.monotonic()
        client("MSET", "a", 1, "b", 1)
        waits.append(time.monotonic() - began)

    with delay_fsyncs(100), start(tmp_path, *words, "--router-workers", "2") as cluster:
        with cluster.clients(2, write):
            cluster.wait_for_cause(rf"fsync on {HOST}:\d+ takes 1\d\d ms( \(likewise.*)?")
            with Visitor(cluster.document["console"]) as visitor:
                visitor.wait_for("/", f"{PREFIX}fsync on {HOST}:")
                assert re.search(r"Disk wait \d\d+ ms", visitor.read("/"))
                wait_until(lambda: any(visitor.get("/samples").json()["latency_p99"]), "a sample")
        with Client(cluster.router) as client:
            writes = parse_subfields(info(client, "router")["router_write_latency_usec"])
            assert "disk-wait" in repr(client("LATENCY", "LATEST"))
        assert int(writes["count"]) == len(waits)
        assert 1 / 1.5 < int(writes["p50"]) / 1e6 / statistics.median(waits) < 1.5
        name, found = "redis_router_request_duration_seconds_bucket", scrape(metrics_port + 4)
        counts = [find(found, name, kind="write", le=bound) for bound in ("0.065536", "+Inf")]
        assert counts == [0, len(waits)]
        found = scrape(metrics_port)
        assert find(found, "redis_fsync_duration_seconds_sum") > 0.1
        cluster.wait_for_cause("")


@pytest.mark.skipif(sys.platform != "linux", reason="preloads a library")
def test_a_rewrite_on_a_slow_disk_blocks_for_few_fsyncs_and_blames_the_disk(tmp_path: Path) -> None:
    with delay_fsyncs(100), start(tmp_path, "--console", "no") as cluster:
        port, _ = cluster.find_shard(b"a")
        with Client((HOST, port)) as master, Client((HOST, port)) as probe:

            def count_blocking() -> int:
                return int(parse_subfields(info(probe, "waits")["disk_wait_usec"])["count"])

            counts = [count_blocking()]
            writing = cluster.clients(1, lambda client: client("INCR", "a"))
            with writing, repeating(lambda: counts.append(count_blocking())):
                master("BGREWRITEAOF")
                cluster.wait_for_cause(rf"fsync on {HOST}:\d+ takes 1\d\d ms( \(likewise.*)?")
                wait_until(lambda: counts[-1] >= counts[0] + 13, "three new manifests")
        assert max(after - before for before, after in pairwise(counts)) <= 5


def test_a_stalling_replica(cluster: SlowCluster) -> None:
    _, port = cluster.find_shard(b"a")
    (pid,) = [node["process_id"] for node in cluster.document["nodes"] if node["port"] == port]

    def stall() -> None:
        os.kill(pid, signal.SIGSTOP)
        time.sleep(0.15)
        os.kill(pid, signal.SIGCONT)
        time.sleep(0.15)

    with repeating(stall), cluster.clients(1, lambda client: client("INCR", "a")):
        cluster.wait_for_cause(rf"the replica {HOST}:{port} takes \d+ ms to acknowledge writes")


def test_a_contended_key(cluster: SlowCluster) -> None:
    port, _ = cluster.find_shard(b"a")
    with cluster.clients(4, lambda client: client("EVAL", COPY, 2, "a", "b", 300)):
        cluster.wait_for_cause(rf"a contended key in slot {key_slot(b'a')} on {HOST}:{port} .*")


def test_a_slow_script(cluster: SlowCluster) -> None:
    port, _ = cluster.find_shard(b"a")
    with cluster.clients(1, lambda client: client("EVAL", SPIN, 1, "a", 200_000)):
        cluster.wait_for_cause(rf"a script \(EVAL\) on {HOST}:{port} takes \d+ ms")


def test_an_overloaded_router(cluster: SlowCluster) -> None:
    # Most requests are PINGs, which the router answers itself. With forwarded requests alone, the
    # nodes would use so much of a two-core machine that the router could not become overloaded.
    pings = encode(["PING"]) * 8
    pipeline = b"".join(encode(["EXISTS", f"missing{number}"]) + pings for number in range(500))
    expected = (b":0\r\n" + b"+PONG\r\n" * 8) * 500

    def read(client: Client) -> None:
        client.send_raw(pipeline)
        with client.socket.makefile("rb") as replies:
            assert replies.read(len(expected)) == expected

    with cluster.clients(16, read):
        cluster.wait_for_cause(rf"the router {HOST}:{cluster.router[1]} is overloaded.*")
