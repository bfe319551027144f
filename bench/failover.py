"""The time from kill -9 of a master to the first acknowledged write, with a timeout of 5 s.

Our nodes replicate synchronously, so our sentinels tell a dead master from a slow one. Redis waits
for its timeout. Both have append-only files, and a client writes until the moment of the kill.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from math import inf
from typing import Final

from bench.duel import Duel
from bench.load import Commands
from bench.sentinel import SENTINELS, Writer
from bench.shards import TIMEOUT, Pair
from sentrio.testing import Cluster, RouterProcess, Sentinels, ServerProcess, wait_until
from sentrio.testing.outages import kill_all
from tests.background import Background
from tests.wire import Client

DOWN_AFTER_MS: Final = 5_000  # also the cluster's node timeout
FAILOVER_TIMEOUT_MS: Final = 10_000
WARM_UP_SECONDS: Final = 0.5  # of writes before each kill
MAX_OUTAGE_SECONDS: Final = 4 * DOWN_AFTER_MS / 1000  # then a cluster counts as down for good
MAX_MEDIAN_MS: Final = 250
MAX_ROUTED_WAIT_MS: Final = 400
REQUEST_INTERVAL_SECONDS: Final = 0.001
MIN_SPEEDUP: Final = 10
DIRECTIVES: Final = ("--appendonly", "yes", "--repl-diskless-sync-delay", "0")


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


def examine_failovers(
    servers: Commands, sentinel: list[str], times: int, progress: Callable[[str], None]
) -> list[Duel]:
    """Return all figures. ``servers`` are our node and Redis, and ``sentinel`` is ours."""
    progress("failovers: a master under sentinels")
    duels = _compare("a master under sentinels", *_kill_masters(servers, sentinel, times))
    for count, what in ((1, "a master of a cluster"), (2, "two of a cluster's three masters")):
        progress(f"failovers: {what}")
        duels += _compare(what, *_kill_in_clusters(servers, sentinel, times, count))
    progress("failovers: behind a router")
    return duels + compare_behind_routers(servers, sentinel, times)


def compare_behind_routers(servers: Commands, sentinel: list[str], times: int) -> list[Duel]:
    """Return what a plain client notices of killed masters, with our router before each cluster."""
    ours = _kill_behind_router(servers[0], sentinel, times)
    theirs = _kill_behind_router(servers[1], None, times)
    name = f"longest wait of a plain client behind a router, in {times} kills"
    waits = 1000 * ours.max_wait_seconds, 1000 * theirs.max_wait_seconds
    return [
        Duel(name, "ms", *waits, MAX_ROUTED_WAIT_MS, absolute=True),
        Duel("its errors and wrong replies", "", ours.failures, theirs.failures, 0, absolute=True),
    ]


def _kill_behind_router(command: list[str], sentinel: list[str] | None, times: int) -> Incrementer:
    with ExitStack() as stack:
        pair = _start_cluster(stack, command, sentinel)[0]
        router = stack.enter_context(RouterProcess([pair.master, pair.replica]))
        client = stack.enter_context(Incrementer(router, pair.key))
        for _ in range(times):
            time.sleep(WARM_UP_SECONDS)
            kill_all([pair.master])
            client.await_replies()
            pair.swap()
            pair.await_recovery()
    return client


def _compare(what: str, ours: Outages, theirs: Outages) -> list[Duel]:
    name = f"kill -9 of {what} to the first write"
    times = len(ours.lengths)
    medians = statistics.median(ours.lengths), statistics.median(theirs.lengths)
    return [
        Duel(f"{name}, median of {times}", "ms", *medians, MAX_MEDIAN_MS, absolute=True),
        Duel("the same, against Redis", "ms", *medians, 1 / MIN_SPEEDUP),
        Duel(f"the slowest of {times}", "ms", max(ours.lengths), max(theirs.lengths)),
        Duel("acknowledged writes lost", "", ours.lost, theirs.lost, 0, absolute=True),
    ]


def _monitor(group: Sentinels | Cluster, command: list[str], *directives: str) -> None:
    group.monitor(
        [command] * SENTINELS,
        *directives,
        down_after_ms=DOWN_AFTER_MS,
        failover_timeout_ms=FAILOVER_TIMEOUT_MS,
    )


def _kill_masters(servers: Commands, sentinel: list[str], times: int) -> tuple[Outages, Outages]:
    """Kill masters with two replicas, whose clients ask the sentinels for their address."""
    results = Outages(), Outages()
    with ExitStack() as stack:
        ours = Sentinels.of([servers[0]] * 3, *DIRECTIVES, name="bench-ours", sync_replication=True)
        _monitor(stack.enter_context(ours).form(), sentinel)
        theirs = Sentinels.of([servers[1]] * 3, *DIRECTIVES, name="bench")
        _monitor(stack.enter_context(theirs).form(), servers[1], "--sentinel")
        for _ in range(times):
            for group, outages in zip((ours, theirs), results, strict=True):
                old = group.master
                with Writer(group.nodes, b"%d" % len(outages.lengths), group) as writer:
                    if not outages.measure([old], [writer]):
                        raise RuntimeError(f"{old.name} was not replaced")
                group.wait_until_whole(TIMEOUT)
                old.configure(f"replicaof {group.master.ip} {group.master.port}")
                old.start(TIMEOUT)
                group.wait_until_whole(TIMEOUT)
    return results


def _kill_in_clusters(
    servers: Commands, sentinel: list[str], times: int, count: int
) -> tuple[Outages, Outages]:
    """Kill ``count`` masters at once, in our cluster and in one that fails over by itself."""
    results = Outages(), Outages()
    with ExitStack() as stack:
        clusters = _start_cluster(stack, servers[0], sentinel), _start_cluster(stack, servers[1])
        for at in range(times):
            for pairs, outages in zip(clusters, results, strict=True):
                if inf not in outages.lengths:
                    _kill_shards([pairs[(at + n) % len(pairs)] for n in range(count)], outages)
    return results


def _start_cluster(
    stack: ExitStack, command: list[str], sentinel: list[str] | None = None
) -> list[Pair]:
    cluster = Cluster.of(
        [command] * 6,
        *DIRECTIVES,
        *("--cluster-node-timeout", str(DOWN_AFTER_MS)),
        name="bench-ours" if sentinel else "bench",
        sync_replication=sentinel is not None,
    )
    stack.enter_context(cluster).form(3, {3: 0, 4: 1, 5: 2})
    if sentinel:
        _monitor(cluster, sentinel)
    return [Pair(cluster, shard) for shard in range(3)]


def _kill_shards(pairs: Sequence[Pair], outages: Outages) -> None:
    with ExitStack() as stack:
        writers = [
            stack.enter_context(
                Writer([pair.master, pair.replica], b"{%b}%d" % (pair.key, len(outages.lengths)))
            )
            for pair in pairs
        ]
        if not outages.measure([pair.master for pair in pairs], writers, MAX_OUTAGE_SECONDS):
            return
    for pair in pairs:
        pair.swap()
    for pair in pairs:
        pair.replica.wait_until_ready(TIMEOUT)
    for pair in pairs:
        pair.await_recovery()
