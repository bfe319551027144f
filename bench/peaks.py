"""A node's peak memory while a forked child writes its data to a file or to another node."""

from __future__ import annotations

import random
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

import psutil

from bench.benchmark import benchmark, count_option, report_progress
from bench.memory import used_memory
from bench.programs import Servers
from bench.results import Measurement, Table
from sentrio.node.protocol.slots import SLOTS
from sentrio.testing import Cluster, ClusterNode, wait_until
from tests.support.clients.wire import Client
from tests.support.deployments.forks import list_forks

# No limit may end a transfer, which the overwrites hold up.
DIRECTIVES: Final = (
    *("--save", "", "--repl-diskless-sync-delay", "0", "--repl-timeout", "3600"),
    *("--client-output-buffer-limit", "replica 0 0 0"),
)
SHOP_RATE: Final = 4200  # requests per second: one of the 24 shards of docs/how-to/sizing.md
VALUE: Final = b"x" * 100

Start = Callable[[ClusterNode, ClusterNode], object]
"""Makes the first node fork. The second node is an empty master."""

OPERATIONS: Final[dict[str, Start]] = {
    "snapshot": lambda node, _: node.call("BGSAVE"),
    "full resync": lambda node, other: other.call("CLUSTER", "REPLICATE", node.id),
    "move of half the slots": lambda node, other: node.call(
        "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, SLOTS // 2 - 1, "NODE", other.id
    ),
}


def _write_all(users: int) -> Iterator[list[bytes]]:
    """Yield the commands that create the shop's keys, or overwrite them."""
    for user in range(users):
        yield [b"SET", b"session:%d" % user, VALUE, b"EX", b"86400"]
        yield [b"SET", b"product:%d" % user, VALUE]
        yield [b"HSET", b"user:%d" % user, b"name", b"%d" % user, b"email", b"user@example.org"]


def _draw_writes(draw: random.Random, users: int) -> Iterator[list[bytes]]:
    """Yield the writes to users' keys among 100 of the shop's requests (bench/shop)."""
    for _ in range(12):
        yield [b"SET", b"session:%d" % draw.randrange(users), VALUE, b"EX", b"86400"]
    for _ in range(7):
        user = draw.randrange(users)
        yield [b"INCR", b"limit:%d" % draw.randrange(users)]
        yield [b"HSET", b"cart:%d" % user, b"1", b"1"]
        yield [b"EXPIRE", b"session:%d" % user, b"86400"]
    for _ in range(3):
        yield [b"DEL", b"cart:%d" % draw.randrange(users)]


def _measure_family(process: psutil.Process) -> int:
    """Return the bytes of a process and its children. Pages that they share count once."""
    total = 0
    for each in (process, *list_forks(process.pid)):
        with suppress(psutil.NoSuchProcess):
            total += each.memory_full_info().pss
    return total


def _signal_children(process: psutil.Process, number: int) -> None:
    for child in list_forks(process.pid):
        with suppress(psutil.NoSuchProcess):
            child.send_signal(number)


def _run_shop(client: Client, process: psutil.Process, users: int) -> int:
    """Send the shop's writes until the child exits, and return the peak in bytes."""
    draw, peak, due = random.Random(0), _measure_family(process), time.monotonic()
    while list_forks(process.pid):
        while due < time.monotonic():
            client.pipeline(list(_draw_writes(draw, users)))
            due += 100 / SHOP_RATE
        peak = max(peak, _measure_family(process))
    return peak


def _overwrite(client: Client, process: psutil.Process, users: int) -> int:
    """Overwrite all keys while the child is stopped, and return the peak in bytes."""
    _signal_children(process, signal.SIGSTOP)
    try:
        client.send_all(_write_all(users))
        peak = _measure_family(process)
    finally:
        _signal_children(process, signal.SIGCONT)
    while list_forks(process.pid):
        peak = max(peak, _measure_family(process))
    return peak


def _measure(
    servers: Servers, users: int, start: Start, load: Callable[[Client, psutil.Process, int], int]
) -> float:
    """Return a node's peak beyond its empty size, as a multiple of its `used_memory`."""
    with Cluster.of([servers.ours] * 2, *DIRECTIVES) as cluster:
        node, other = cluster.form(1).nodes
        process = psutil.Process(node.pid)
        with Client(node, timeout=300.0) as client:
            empty = _measure_family(process)
            client.send_all(_write_all(users))
            used = used_memory(client)
            start(node, other)
            wait_until(lambda: node.info("stats")["total_forks"] != "0", "the fork")
            return (load(client, process, users) - empty) / used


@benchmark(count_option("--users", 500_000, 10_000, "Users of the shop, with three keys each."))
def run(servers: Servers, users: int) -> Iterator[Table]:
    """A node's peak memory during a snapshot, a full resync and a slot move.

    The figure is the memory of the node and its child, beyond that of the empty node, as a multiple
    of `used_memory`. The shop writes as much as it would to one of 24 shards. For the worst case,
    the child is stopped until every key has been overwritten. Nothing limits the writes that are
    queued for the other node meanwhile.
    """
    for title, load in (("The shop's writes", _run_shop), ("All keys overwritten", _overwrite)):
        rows = []
        for name, start in OPERATIONS.items():
            report_progress(name)
            rows.append(Measurement(name, "times", _measure(servers, users, start, load)))
        yield Table(title, rows, theirs="")
