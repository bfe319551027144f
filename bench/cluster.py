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
from bench.fleet import PATIENCE, Member, running
from bench.healing import examine_healing
from bench.load import (
    KEYSPACE,
    SETTINGS,
    WORKLOADS,
    Comparison,
    Contender,
    Workload,
    compare,
    processor_seconds,
)
from sentrio.cluster.machine.slots import key_slot
from sentrio.node.protocol.slots import SLOTS
from tests.replicas import wait_until
from tests.servers import Server
from tests.wire import Client, Error, encode

PARTS: Final = ("requests", "failover", "idle")
HEALING: Final = "healing"  # needs root, so it runs only on request

CHECKED: Final = 0.90  # of a Redis node's requests/s
LATER: Final = 0.5  # s more than Redis

NODE_TIMEOUT: Final = 2000  # ms, where masters are killed
POLL_SECONDS: Final = 0.005
SIZES: Final = (3, 12, 30)
# A new cluster gossips more than one that has existed for a while.
SETTLING_SECONDS: Final = 5.0

Commands = tuple[list[str], list[str]]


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
        with self.server.connect() as client:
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
        for name, command in zip(("bench-ours", "bench"), commands, strict=True):
            (node,) = stack.enter_context(running(command, [SLOTS], name=name))
            nodes.append(_Node(node))
            singles.append(Contender(stack.enter_context(Server(command, name=name))))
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


class Shard:
    """The shard of a cluster whose master is killed. Master and replica swap roles each time."""

    def __init__(self, members: list[Member]) -> None:
        self.master, self.replica = members[0], members[3]
        self.replica.follow(self.master)
        self._others = members[1:3]
        self.taken: list[float] = []
        self._key = next(b"%d" % n for n in range(SLOTS) if key_slot(b"%d" % n) < SLOTS // 3)

    def kill(self) -> None:
        """Kill the master, and wait until its replica accepts a write."""
        with self.replica.connect() as client:
            self.master.kill()
            started = time.perf_counter()
            while isinstance(client("SET", self._key, "written"), Error):
                if time.perf_counter() - started > PATIENCE:
                    raise RuntimeError("the replica has not taken over")
                time.sleep(POLL_SECONDS)
            self.taken.append(time.perf_counter() - started)

    def revive(self) -> None:
        """Start the killed node again, without waiting for it."""
        self.master, self.replica = self.replica, self.master
        self.replica.launch()

    def recover(self) -> None:
        """Wait until the killed node is a replica that all other nodes consider healthy."""
        self.replica.await_ready()
        wait_until(lambda: self.replica.is_synchronized, "a replica", PATIENCE)
        name = self.replica.id
        others = (self.master, *self._others)
        wait_until(
            lambda: all(one.has_replica(name) for one in others), "a whole cluster", PATIENCE
        )


def _fail_over(commands: Commands, times: int) -> list[Duel]:
    """Measure both clusters in turns. One recovers while the other one's master is killed."""
    third = SLOTS // 3
    shares = (third, third, SLOTS - 2 * third, 0)
    timeout = ("--cluster-node-timeout", str(NODE_TIMEOUT))
    with ExitStack() as stack:
        shards = [
            Shard(stack.enter_context(running(command, shares, *timeout, name=name)))
            for name, command in zip(("bench-ours", "bench"), commands, strict=True)
        ]
        for _ in range(times):
            for shard in shards:
                shard.kill()
                shard.revive()
            for shard in shards:
                shard.recover()
    middle = [statistics.median(shard.taken) for shard in shards]
    slowest = [max(shard.taken) for shard in shards]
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
        for name, command in zip(("bench-ours", "bench"), commands, strict=True):
            with running(command, shares, name=name) as members:
                time.sleep(SETTLING_SECONDS)
                before = processor_seconds(members)
                started = time.perf_counter()
                time.sleep(seconds)
                spent = processor_seconds(members) - before
                pair.append(spent / (time.perf_counter() - started) / size * 100)
        duels.append(Duel(f"an idle node in a cluster of {size}", "%", pair[0], pair[1]))
    return duels
