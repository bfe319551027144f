"""Sentinels of both kinds: the length of outages after a master fails, and the writes lost.

First, three sentinels monitor a master with two replicas, ours compared with Redis's. Then three of
our sentinels monitor a cluster, compared with a Redis Cluster that fails over by itself. Finally,
two of three masters are killed at once, which a Redis Cluster does not survive. Meanwhile a client
writes at a steady pace and records the acknowledged writes.
"""

from __future__ import annotations

import statistics
import threading
import time
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Final

from bench.duel import Duel
from bench.load import NAMES, Commands
from bench.shards import TIMEOUT, Pair, await_write
from sentrio.testing import (
    Cluster,
    Sentinels,
    ServerProcess,
)
from tests.background import Background
from tests.wire import Client, Closed, Error

DOWN_AFTER: Final = 1000  # ms; also the cluster's node timeout
FAILOVER_TIMEOUT: Final = 5000  # ms; twice this time passes before a master's next failover
SENTINELS: Final = 3
PACE: Final = 0.002  # s between two writes
POLL: Final = 0.005  # s between two attempts while no server accepts writes


def examine_sentinels(servers: Commands, sentinels: Commands, failovers: int) -> list[Duel]:
    """Return all figures. Each pair of commands begins with ours."""
    return [
        *_monitor_masters(servers, sentinels, failovers),
        *_monitor_clusters(servers, sentinels[0], failovers),
        *_lose_majorities(servers, sentinels[0], max(failovers // 3, 1)),
    ]


def _monitor(group: Sentinels | Cluster, sentinel: list[str]) -> None:
    group.monitor(
        [sentinel] * SENTINELS, down_after_ms=DOWN_AFTER, failover_timeout_ms=FAILOVER_TIMEOUT
    )


# --- a steady load --------------------------------------------------------------------------------


class Writer(Background):
    """Adds numbers to a set one at a time, and records those that were acknowledged.

    If a server does not accept the write, the next one is tried, or the one that the sentinels of
    ``group`` name. ``taken`` is the time from the last :meth:`mark` until another server accepted a
    write, in seconds. ``server`` is the last one that has accepted any.
    """

    def __init__(
        self, servers: Sequence[ServerProcess], key: bytes, group: Sentinels | None = None
    ) -> None:
        super().__init__()
        self.server = servers[0]
        self._group = group
        self._victim: ServerProcess | None = None
        self._servers = list(servers)
        self._key = key
        self._acknowledged: list[bytes] = []
        self._lost: set[bytes] = set()
        self._marked = 0.0
        self._accepted = threading.Event()
        self.taken = 0.0

    def run(self) -> None:
        number = 0
        at = 0
        server = self.server
        client: Client | None = None
        while not self.stopping.is_set():
            number += 1
            member = b"%d" % number
            try:
                if client is None:
                    server = self._find_server(at)
                    client = Client(server, timeout=0.5)
                accepted = not isinstance(client("SADD", self._key, member), Error)
            except (OSError, Closed):
                accepted = False
            if accepted:
                self._acknowledged.append(member)
                self.server = server
                if self._marked and server is not self._victim:
                    self.taken = time.perf_counter() - self._marked
                    self._marked = 0.0
                    self._accepted.set()
                time.sleep(PACE)
                continue
            if client is not None:
                client.close()
            client = None
            at = (at + 1) % len(self._servers)
            time.sleep(POLL)
        if client is not None:
            client.close()

    def _find_server(self, at: int) -> ServerProcess:
        group = self._group
        if group is None:
            return self._servers[at]
        with Client(group.sentinels[0]) as client:
            address = client("SENTINEL", "GET-MASTER-ADDR-BY-NAME", group.service)
        assert isinstance(address, list), address
        return next(each for each in self._servers if b"%d" % each.port == address[1])

    def mark(self, victim: ServerProcess) -> None:
        """Start the clock, because the server that accepts the writes is about to be killed."""
        self._accepted.clear()
        self._victim = victim
        self._marked = time.perf_counter()

    def kill(self, victim: ServerProcess) -> None:
        """Kill the server that accepts the writes."""
        self.mark(victim)
        victim.kill()

    def await_acceptance(self, limit: float = TIMEOUT) -> float:
        """Return the seconds from the kill until a write was accepted. Raises TimeoutError."""
        if not self._accepted.wait(limit):
            raise TimeoutError("no server has taken over")
        return self.taken

    def count_lost(self, master: ServerProcess) -> int:
        """Return how many acknowledged writes ``master`` lacks, without those counted before."""
        acknowledged = set(self._acknowledged[:])
        with Client(master) as client:
            members = client("SMEMBERS", self._key)
        assert isinstance(members, list | set), members
        lost = acknowledged - self._lost - {each for each in members if isinstance(each, bytes)}
        self._lost |= lost
        return len(lost)


# --- a master and two replicas --------------------------------------------------------------------


class Monitored:
    """A master, two replicas and three sentinels of one kind, and the results of failovers."""

    def __init__(self, stack: ExitStack, server: list[str], sentinel: list[str], name: str) -> None:
        self.taken: list[float] = []
        self.lost = 0
        self.group = stack.enter_context(Sentinels.of([server] * 3, name=name)).form()
        _monitor(self.group, sentinel)
        self._writer = stack.enter_context(Writer(self.group.nodes, b"written"))

    def kill_master(self) -> None:
        """Kill the master, wait until a replica accepts writes, and restart it as a replica."""
        old = self.group.master
        self._writer.kill(old)
        self.taken.append(self._writer.await_acceptance())
        self.group.wait_until_whole(TIMEOUT)
        # It must be a replica from the start. As a master it would accept writes, which would be
        # lost.
        old.configure(f"replicaof {self.group.master.ip} {self.group.master.port}")
        old.start(TIMEOUT)
        time.sleep(2 * FAILOVER_TIMEOUT / 1000)

    def count_lost(self) -> None:
        self.lost += self._writer.count_lost(self.group.master)


def _monitor_masters(servers: Commands, sentinels: Commands, failovers: int) -> list[Duel]:
    """Measure both kinds in turns."""
    with ExitStack() as stack:
        pair = [
            Monitored(stack, server, sentinel, name)
            for server, sentinel, name in zip(servers, sentinels, NAMES, strict=True)
        ]
        for _ in range(failovers):
            for each in pair:
                each.kill_master()
            for each in pair:
                each.group.wait_until_whole(TIMEOUT)
                each.count_lost()
    what = f"kill -9 of a master to the first write, down-after {DOWN_AFTER} ms"
    ours, theirs = pair
    return [
        *_compare_times(what, ours.taken, theirs.taken),
        Duel(f"acknowledged writes lost in {failovers} failovers", "", ours.lost, theirs.lost),
    ]


def _compare_times(what: str, ours: list[float], theirs: list[float]) -> list[Duel]:
    times = len(ours)
    middle = statistics.median(ours), statistics.median(theirs)
    return [
        Duel(f"{what}, median of {times}", "s", *middle, 1.0),
        Duel(f"{what}, slowest of {times}", "s", max(ours), max(theirs), 1.0),
    ]


# --- clusters -------------------------------------------------------------------------------------


def _start_cluster(
    stack: ExitStack, command: list[str], name: str, sentinel: list[str] | None
) -> list[Pair]:
    """Start three shards, which fail over by themselves unless there is a sentinel's command."""
    directives = ["--cluster-node-timeout", str(DOWN_AFTER)]
    directives += ["--cluster-replica-no-failover", "yes" if sentinel else "no"]
    cluster = stack.enter_context(Cluster.of([command] * 6, *directives, name=name))
    cluster.form(3, {3: 0, 4: 1, 5: 2})
    if sentinel:
        _monitor(cluster, sentinel)
    return [Pair(cluster, shard) for shard in range(3)]


def _monitor_clusters(servers: Commands, sentinel: list[str], failovers: int) -> list[Duel]:
    """Compare our cluster under sentinels with a Redis Cluster that fails over by itself."""
    taken: tuple[list[float], list[float]] = [], []
    lost = [0, 0]
    with ExitStack() as stack:
        ours = _start_cluster(stack, servers[0], "bench-ours", sentinel)
        theirs = _start_cluster(stack, servers[1], "bench", None)
        for at in range(failovers):
            for kind, pairs in enumerate((ours, theirs)):
                pair = pairs[at % 3]
                with Writer([pair.master, pair.replica], pair.key) as writer:
                    time.sleep(0.5)
                    writer.kill(pair.master)
                    taken[kind].append(writer.await_acceptance())
                    pair.swap()
                    pair.await_recovery()
                    lost[kind] += writer.count_lost(pair.master)
    what = f"a master of a cluster, {DOWN_AFTER} ms: kill -9 to the first write"
    return [
        *_compare_times(what, *taken),
        Duel(
            f"acknowledged writes lost in {failovers} failovers of the cluster",
            "",
            lost[0],
            lost[1],
        ),
    ]


def _lose_majorities(servers: Commands, sentinel: list[str], times: int) -> list[Duel]:
    """Kill two of three masters at once, in our cluster only: a Redis Cluster stays down."""
    taken: list[float] = []
    for _ in range(times):
        with ExitStack() as stack:
            first, second, third = _start_cluster(stack, servers[0], "bench-ours", sentinel)
            first.master.kill()
            second.master.kill()
            killed_at = time.perf_counter()
            await_write(first.replica, first.key)
            await_write(second.replica, second.key)
            taken.append(await_write(third.master, third.key) - killed_at)
    return [
        Duel(
            f"two of three masters of a cluster killed at once: until all slots take writes, "
            f"median of {times}",
            "s",
            statistics.median(taken),
            float("inf"),
        )
    ]
