"""Failovers with synchronous replication, where sentinels tell a dead master from a slow one."""

from __future__ import annotations

import statistics
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from math import inf
from typing import Final

from bench.benchmark import (
    benchmark,
    count_option,
    report_progress,
)
from bench.launched import DURABLE
from bench.programs import Commands, Servers
from bench.results import (
    Measurement,
    Table,
    max_ratio,
    max_value,
)
from bench.shards import TIMEOUT, Pair, start_sentinels
from bench.writer import Writer
from sentrio.testing import Cluster, RouterProcess, Sentinels, ServerProcess, wait_until
from sentrio.testing.outages import kill_all
from sentrio.testing.programs import is_sentrio
from tests.support.clients.background import Background
from tests.support.clients.wire import Client

WARM_UP_SECONDS: Final = 0.5  # of writes before each kill
MAX_OUTAGE_TIMEOUTS: Final = 4  # then a cluster counts as down for good
MAX_MEDIAN_MS: Final = 250
MAX_ROUTED_WAIT_MS: Final = 400
REQUEST_INTERVAL_SECONDS: Final = 0.001
MIN_SPEEDUP: Final = 10
DIRECTIVES: Final = (*DURABLE, "--repl-diskless-sync-delay", "0")


class Outages:
    """The length of each outage in milliseconds, and the acknowledged writes that were lost."""

    def __init__(self) -> None:
        self.lengths: list[float] = []
        self.lost = 0

    def measure(
        self, victims: Sequence[ServerProcess], writers: Sequence[Writer], limit: float = TIMEOUT
    ) -> bool:
        """Kill the masters of the writers at once. Return whether all were replaced in time."""
        time.sleep(WARM_UP_SECONDS)
        for victim, writer in zip(victims, writers, strict=True):
            writer.mark(victim)
        kill_all(victims)
        try:
            self.lengths.append(1000 * max(each.await_acceptance(limit) for each in writers))
        except TimeoutError:
            self.lengths.append(inf)
            return False
        self.lost += sum(writer.count_lost(writer.server) for writer in writers)
        return True


class Incrementer(Background):
    """A client that knows nothing of clusters, increments one key, and never sends twice."""

    def __init__(self, router: RouterProcess, key: bytes) -> None:
        super().__init__()
        self.max_wait_seconds = 0.0
        self.failures = 0  # replies that are not the next number
        self._router = router
        self._key = key
        self._count = 0  # of successful requests

    def run(self) -> None:
        with Client(self._router, timeout=TIMEOUT) as client:
            last = client("INCR", self._key)
            while not self.stopping.wait(REQUEST_INTERVAL_SECONDS):
                began = time.monotonic()
                reply = client("INCR", self._key)
                self.max_wait_seconds = max(self.max_wait_seconds, time.monotonic() - began)
                is_number = isinstance(reply, int)
                self.failures += not is_number or (isinstance(last, int) and reply != last + 1)
                self._count += is_number
                last = reply

    def await_replies(self) -> None:
        """Wait until a request that is sent from now on has succeeded."""
        goal = self._count + 2
        wait_until(lambda: self._count >= goal or self.has_failed, "a new master", TIMEOUT)


@benchmark(
    count_option("--kills", 3, 1, "Failovers in each setup."),
    count_option("--timeout-ms", 2000, 2000, "Failure timeout of sentinels and cluster nodes."),
)
def run(servers: Servers, kills: int, timeout_ms: int) -> Iterator[Table]:
    """The outage after kill -9 of a master, and the writes lost.

    All nodes have append-only files. Sentrio replicates synchronously, and has three sentinels.
    Redis has three of its own sentinels, or is a cluster that elects new masters itself. Both have
    the same `down-after-milliseconds` and `cluster-node-timeout`.

    A client writes to each master up to 400 times a second. After the kill, it retries every 5 ms:
    in a cluster at the shard's nodes, and otherwise at the address that a sentinel gives it. An
    outage lasts from the signal to the first acknowledged write on every shard that was hit. A
    cluster that is still down after four timeouts counts as never recovering. In the last setup,
    the router is in front of Sentrio's cluster, and a plain client sends INCR and never retries.
    """
    report_progress("a master with sentinels")
    yield _compare("Master with sentinels", *_kill_masters(servers.pair, timeout_ms, kills))
    for count, title in ((1, "One master of a cluster"), (2, "Two of three masters at once")):
        report_progress(title.lower())
        yield _compare(title, *_kill_in_clusters(servers.pair, timeout_ms, kills, count))
    report_progress("behind a router")
    client = _kill_behind_router(servers.ours, timeout_ms, kills)
    wait_ms = 1000 * client.max_wait_seconds
    rows = [
        Measurement("longest wait", "ms", wait_ms, target=max_value(MAX_ROUTED_WAIT_MS)),
        Measurement("errors and wrong replies", "", client.failures, target=max_value(0)),
    ]
    yield Table("Plain client behind a router", rows)


def _kill_behind_router(command: list[str], timeout_ms: int, times: int) -> Incrementer:
    with ExitStack() as stack:
        pair = _start_cluster(stack, command, timeout_ms)[0]
        router = stack.enter_context(RouterProcess([pair.master, pair.replica]))
        client = stack.enter_context(Incrementer(router, pair.key))
        for _ in range(times):
            time.sleep(WARM_UP_SECONDS)
            kill_all([pair.master])
            client.await_replies()
            pair.swap()
            pair.await_recovery()
    return client


def _compare(title: str, ours: Outages, theirs: Outages) -> Table:
    medians = statistics.median(ours.lengths), statistics.median(theirs.lengths)
    rows = [
        Measurement("median outage", "ms", *medians, max_value(MAX_MEDIAN_MS)),
        Measurement("median outage, relative to Redis", "ms", *medians, max_ratio(1 / MIN_SPEEDUP)),
        Measurement("longest outage", "ms", max(ours.lengths), max(theirs.lengths)),
        Measurement("acknowledged writes lost", "", ours.lost, theirs.lost, max_value(0)),
    ]
    return Table(title, rows)


def _kill_masters(servers: Commands, timeout_ms: int, times: int) -> tuple[Outages, Outages]:
    """Kill masters with two replicas, whose clients ask the sentinels for their address."""
    results = Outages(), Outages()
    with ExitStack() as stack:
        ours = Sentinels.of([servers[0]] * 3, *DIRECTIVES, name="bench-ours", sync_replication=True)
        start_sentinels(stack.enter_context(ours).form(), timeout_ms, 2 * timeout_ms)
        theirs = Sentinels.of([servers[1]] * 3, *DIRECTIVES, name="bench")
        start_sentinels(stack.enter_context(theirs).form(), timeout_ms, 2 * timeout_ms)
        for _ in range(times):
            for group, outages in zip((ours, theirs), results, strict=True):
                old = group.master
                with Writer(group.nodes, b"%d" % len(outages.lengths), group) as writer:
                    if not outages.measure([old], [writer]):
                        raise RuntimeError(f"{old.name} was not replaced")
                group.wait_until_healthy(TIMEOUT)
                old.configure(f"replicaof {group.master.ip} {group.master.port}")
                old.start(TIMEOUT)
                group.wait_until_healthy(TIMEOUT)
    return results


def _kill_in_clusters(
    servers: Commands, timeout_ms: int, times: int, count: int
) -> tuple[Outages, Outages]:
    """Kill ``count`` masters at once, in our cluster and in one that fails over by itself."""
    results = Outages(), Outages()
    with ExitStack() as stack:
        clusters = [_start_cluster(stack, command, timeout_ms) for command in servers]
        for at in range(times):
            for pairs, outages in zip(clusters, results, strict=True):
                if inf not in outages.lengths:
                    hit = [pairs[(at + n) % len(pairs)] for n in range(count)]
                    _kill_shards(hit, outages, MAX_OUTAGE_TIMEOUTS * timeout_ms / 1000)
    return results


def _start_cluster(stack: ExitStack, command: list[str], timeout_ms: int) -> list[Pair]:
    """Start three shards. Ours replicate synchronously, and have sentinels."""
    is_ours = is_sentrio(command)
    directives = (*DIRECTIVES, "--cluster-node-timeout", str(timeout_ms))
    cluster = Cluster.of([command] * 6, *directives)
    if is_ours:
        cluster.with_sentinels(
            down_after_ms=timeout_ms, failover_timeout_ms=2 * timeout_ms, periods={}
        )
    stack.enter_context(cluster).form(3, {3: 0, 4: 1, 5: 2})
    return [Pair(cluster, shard) for shard in range(3)]


def _kill_shards(pairs: Sequence[Pair], outages: Outages, limit: float) -> None:
    with ExitStack() as stack:
        writers = [
            stack.enter_context(
                Writer([pair.master, pair.replica], b"{%b}%d" % (pair.key, len(outages.lengths)))
            )
            for pair in pairs
        ]
        if not outages.measure([pair.master for pair in pairs], writers, limit):
            return
    for pair in pairs:
        pair.swap()
    for pair in pairs:
        pair.replica.wait_until_ready(TIMEOUT)
    for pair in pairs:
        pair.await_recovery()
