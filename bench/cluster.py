"""Cluster mode of both servers, side by side.

Measures the cost of checking slots in each request, how long the slots of a killed master cannot
be written, and the processor time of idle nodes. :mod:`bench.healing` measures how long a cluster
needs to recover from a network partition, and :mod:`bench.resharding` how fast slots move.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Final

from bench.duel import Duel
from bench.healing import examine_healing
from bench.load import (
    KEYSPACE,
    NAMES,
    SETTINGS,
    WORKLOADS,
    Commands,
    Comparison,
    Contender,
    Workload,
    compare,
    processor_seconds,
)
from bench.shards import Pair, await_write
from sentrio.node.protocol.slots import SLOTS
from sentrio.testing import Cluster, ServerProcess, wait_until
from tests.wire import Client, encode

PARTS: Final = ("requests", "failover", "idle")
HEALING: Final = "healing"  # needs root, so it runs only on request

CHECKED: Final = 0.90  # of a Redis node's requests/s
LATER: Final = 0.5  # s more than Redis

NODE_TIMEOUT: Final = 2000  # ms, where masters are killed
SIZES: Final = (3, 12, 30)
# A new cluster gossips more than one that has existed for a while.
SETTLING_SECONDS: Final = 5.0


def examine_cluster(
    ours: list[str],
    theirs: list[str],
    rounds: int,
    seconds: float,
    parts: Sequence[str] = PARTS,
) -> tuple[list[Duel], list[Comparison]]:
    """Return the figures of the named parts."""
    commands = ours, theirs
    duels: list[Duel] = []
    found: list[Comparison] = []
    if "requests" in parts:
        found, duels = _requests(commands, rounds, seconds)
    if "failover" in parts:
        duels += _fail_over(commands, 2 * rounds + 1)
    if HEALING in parts:
        duels += examine_healing(commands, rounds)
    if "idle" in parts:
        duels += _idle(commands, 4 * seconds)
    return duels, found


# --- requests in cluster mode ---------------------------------------------------------------------


def _fill_strings(client: Client, count: int) -> int:
    """Store all keys that redis-benchmark may request, one by one because their slots differ."""
    for start in range(0, KEYSPACE, 1000):
        keys = (b"key:%012d" % n for n in range(start, start + 1000))
        client.send_raw(b"".join(encode([b"SET", key, b"xxx"]) for key in keys))
        replies = b""
        while len(replies) < len(b"+OK\r\n") * 1000:
            replies += client.socket.recv(65536)
        if replies != b"+OK\r\n" * 1000:
            raise RuntimeError(f"loading failed: {replies[:100]!r}")
    return count


_SAME_SLOT: Final = [word for n in range(5) for word in (f"{{a}}:{n}:__rand_int__", "xxx")]
REQUESTS: Final = (
    next(each for each in WORKLOADS if each.name == "SET"),
    Workload("GET", ["-t", "get"], _fill_strings),
    Workload("MSET, 5 keys of one slot", ["MSET", *_SAME_SLOT]),
)
# Workloads that are also measured without cluster mode.
COMPARED: Final = ("SET", "GET")


class _Node(Contender):
    """A node of a cluster."""

    def renew(self) -> None:
        super().renew()
        with Client(self.server) as client:
            wait_until(lambda: "cluster_state:ok" in str(client("CLUSTER", "INFO")), "a cluster")


def _requests(
    commands: Commands, rounds: int, seconds: float
) -> tuple[list[Comparison], list[Duel]]:
    """Measure 50 clients at a node with all slots, and what cluster mode adds to a request."""
    found: list[Comparison] = []
    duels: list[Duel] = []
    clustered = SETTINGS[0].with_name("50 clients, one node with all slots", CHECKED)
    alone = SETTINGS[0].with_name("50 clients, no cluster mode", SETTINGS[0].target)
    with ExitStack() as stack:
        nodes: list[Contender] = []
        singles: list[Contender] = []
        for name, command in zip(NAMES, commands, strict=True):
            (node,) = stack.enter_context(Cluster.of([command], name=name)).form(1).nodes
            nodes.append(_Node(node))
            singles.append(Contender(stack.enter_context(ServerProcess(command, name=name))))
        for workload in REQUESTS:
            checked = compare(nodes[0], nodes[1], workload, clustered, rounds, seconds)
            found.append(checked)
            if workload.name not in COMPARED:
                continue
            free = compare(singles[0], singles[1], workload, alone, rounds, seconds)
            found.append(free)
            added = [
                after.cpu - before.cpu
                for after, before in ((checked.ours, free.ours), (checked.theirs, free.theirs))
            ]
            what = f"CPU that cluster mode adds to a {workload.name}"
            duels.append(Duel(what, "µs", added[0], added[1]))
    return found, duels


# --- a master that is killed ----------------------------------------------------------------------


def _fail_over(commands: Commands, times: int) -> list[Duel]:
    """Measure both clusters in turns. One recovers while the other one's master is killed."""
    timeout = ("--cluster-node-timeout", str(NODE_TIMEOUT))
    taken: tuple[list[float], list[float]] = [], []
    with ExitStack() as stack:
        clusters = [
            stack.enter_context(Cluster.of([command] * 4, *timeout, name=name))
            for name, command in zip(NAMES, commands, strict=True)
        ]
        pairs = [Pair(cluster.form(3, {3: 0}), 0) for cluster in clusters]
        for _ in range(times):
            for pair, seconds in zip(pairs, taken, strict=True):
                pair.master.kill()
                killed_at = time.perf_counter()
                seconds.append(await_write(pair.replica, pair.key) - killed_at)
                pair.swap()
            for pair in pairs:
                pair.await_recovery()
    middle = [statistics.median(seconds) for seconds in taken]
    slowest = [max(seconds) for seconds in taken]
    what = f"kill -9 of a master to the first write, time-out {NODE_TIMEOUT / 1000:g} s"
    return [
        Duel(f"{what}, median of {times}", "s", middle[0], middle[1], LATER, added=True),
        Duel(f"{what}, slowest of {times}", "s", slowest[0], slowest[1]),
    ]


# --- idle nodes -----------------------------------------------------------------------------------


def _idle(commands: Commands, seconds: float) -> list[Duel]:
    """Measure the processor time of idle nodes in percent of a core, as the mean over a cluster."""
    duels: list[Duel] = []
    for size in SIZES:
        shares = [SLOTS // size + (at < SLOTS % size) for at in range(size)]
        pair: list[float] = []
        for name, command in zip(NAMES, commands, strict=True):
            with Cluster.of([command] * size, name=name) as cluster:
                members = cluster.form(shares).nodes
                time.sleep(SETTLING_SECONDS)
                before = processor_seconds(members)
                started = time.perf_counter()
                time.sleep(seconds)
                spent = processor_seconds(members) - before
                pair.append(spent / (time.perf_counter() - started) / size * 100)
        duels.append(Duel(f"an idle node in a cluster of {size}", "%", pair[0], pair[1]))
    return duels
