"""Failovers with asynchronous replication, where a timeout detects the dead master."""

from __future__ import annotations

import statistics
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from typing import Final

from bench.benchmark import (
    benchmark,
    count_option,
    report_progress,
)
from bench.load import NAMES
from bench.programs import Commands, Servers
from bench.results import (
    Measurement,
    Table,
    Target,
    max_difference,
    max_ratio,
)
from bench.shards import TIMEOUT, Pair, start_sentinels
from bench.writer import Writer
from sentrio.testing import (
    Cluster,
    Sentinels,
)

DOWN_AFTER: Final = 1000  # ms; also the cluster's node timeout
FAILOVER_TIMEOUT: Final = 5000  # ms; twice this time passes before a master's next failover
MAX_ELECTION_DELAY_SECONDS: Final = 0.5  # beyond Redis's


@benchmark(count_option("--kills", 10, 1, "Failovers in each setup."))
def run(servers: Servers, kills: int) -> Iterator[Table]:
    """Failovers after a timeout, with asynchronous replication.

    Three sentinels, Sentrio's or Redis's, monitor a master with two replicas. Then a plain cluster
    of three shards fails over by its own election, beside a Redis Cluster. All timeouts are 1 s. A
    client writes about 400 times a second, and tries all servers in turn while none accepts a
    write. Times are from SIGKILL to the first acknowledged write.
    """
    report_progress("a master with sentinels")
    yield Table("A master with sentinels", _monitor_masters(servers.pair, kills))
    report_progress("a plain cluster")
    yield Table("A plain cluster", _kill_in_clusters(servers.pair, kills))


class Monitored:
    """A master, two replicas and three sentinels of one kind, and the results of failovers."""

    def __init__(self, stack: ExitStack, server: list[str], name: str) -> None:
        self.taken: list[float] = []
        self.lost = 0
        self.group = stack.enter_context(Sentinels.of([server] * 3, name=name)).form()
        start_sentinels(self.group, DOWN_AFTER, FAILOVER_TIMEOUT)
        self._writer = stack.enter_context(Writer(self.group.nodes, b"written"))

    def kill_master(self) -> None:
        """Kill the master, wait until a replica accepts writes, and restart it as a replica."""
        old = self.group.master
        self._writer.kill(old)
        self.taken.append(self._writer.await_acceptance())
        self.group.wait_until_healthy(TIMEOUT)
        # It must be a replica from the start. As a master it would accept writes, which would be
        # lost.
        old.configure(f"replicaof {self.group.master.ip} {self.group.master.port}")
        old.start(TIMEOUT)
        time.sleep(2 * FAILOVER_TIMEOUT / 1000)

    def count_lost(self) -> None:
        self.lost += self._writer.count_lost(self.group.master)


def _monitor_masters(servers: Commands, failovers: int) -> list[Measurement]:
    """Measure both kinds in turns."""
    with ExitStack() as stack:
        pair = [Monitored(stack, server, name) for server, name in zip(servers, NAMES, strict=True)]
        for _ in range(failovers):
            for each in pair:
                each.kill_master()
            for each in pair:
                each.group.wait_until_healthy(TIMEOUT)
                each.count_lost()
    ours, theirs = pair
    return _compare((ours.taken, theirs.taken), (ours.lost, theirs.lost), max_ratio(1))


def _compare(
    taken: Sequence[list[float]], lost: Sequence[int], target: Target
) -> list[Measurement]:
    ours, theirs = taken
    return [
        Measurement(
            "median outage", "s", statistics.median(ours), statistics.median(theirs), target
        ),
        Measurement("longest outage", "s", max(ours), max(theirs), target),
        Measurement("acknowledged writes lost", "", lost[0], lost[1]),
    ]


def _start_cluster(stack: ExitStack, command: list[str], name: str) -> list[Pair]:
    """Start three shards, which fail over by themselves."""
    directives = ["--cluster-node-timeout", str(DOWN_AFTER)]
    cluster = stack.enter_context(Cluster.of([command] * 6, *directives, name=name))
    cluster.form(3, {3: 0, 4: 1, 5: 2})
    return [Pair(cluster, shard) for shard in range(3)]


def _kill_in_clusters(servers: Commands, failovers: int) -> list[Measurement]:
    """Compare our plain cluster with a Redis Cluster."""
    taken: tuple[list[float], list[float]] = [], []
    lost = [0, 0]
    with ExitStack() as stack:
        ours = _start_cluster(stack, servers[0], "bench-ours")
        theirs = _start_cluster(stack, servers[1], "bench")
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
    target = max_difference(MAX_ELECTION_DELAY_SECONDS)
    return _compare(taken, lost, target)
