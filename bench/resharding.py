"""Moving slots with their keys: our nodes and tool beside Redis's and Valkey's.

All keys move from one master to another, and back in the next round, while a client reads and
writes them. The servers take turns, so that other load on the machine affects all of them.
"""

from __future__ import annotations

import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Final, NamedTuple

from bench.benchmark import (
    benchmark,
    count_option,
    report_progress,
    rounds_option,
)
from bench.light_load import KEYS_EACH, PAUSE, LightLoad, find_tags, make_key
from bench.load import must
from bench.pinger import Pinger
from bench.programs import Servers, find_program
from bench.results import (
    Measurement,
    Table,
    Target,
    max_value,
    min_ratio,
)
from bench.rounds import run_rounds
from bench.shards import TIMEOUT
from sentrio.cluster.operator.model.slot_jobs import REDIS, VALKEY, Dialect
from sentrio.node.protocol.slots import SLOTS
from sentrio.testing import SENTRIO, Cluster, ClusterNode, ServerProcess, wait_until
from tests.support.clients.wire import Client

MAX_WAIT: Final = max_value(10)  # ms

KEY_BY_KEY: Final = 10  # slots that move key by key are fewer by this factor
RESHARD_SECONDS: Final = 300.0
POLL_SECONDS: Final = 0.005

Way = Callable[[ClusterNode, ClusterNode, int], None]
"""Moves the first slots, as many as the number says, from one master to another."""


class Figures(NamedTuple):
    """The keys per second, and the longest waits of clients in ms.

    ``noise`` is that at an idle server: the delay that the machine causes.
    """

    rate: float
    wait: float
    noise: float


def _small_keys(tags: Sequence[bytes]) -> Iterator[list[bytes]]:
    for tag in tags:
        for number in range(KEYS_EACH):
            yield [b"SET", make_key(tag, number), b"value:%08d" % number]


class _Shards:
    """Three masters of one kind. The first slots belong to one of the first two, with all keys."""

    def __init__(self, members: Sequence[ClusterNode], slots: int, idle: ServerProcess) -> None:
        self.members = members
        self._idle = idle
        self.slots = slots
        self.keys = slots * KEYS_EACH
        self._source, self._target, _ = members
        with Client(self._source, timeout=TIMEOUT) as client:
            client.send_all(_small_keys(find_tags(slots)))

    def move(self, way: Way) -> Figures:
        """Move the slots to the other master."""
        source, target = self._source, self._target
        with Pinger(self._idle, PAUSE) as noise, LightLoad(self.members, self.slots) as load:
            started = time.perf_counter()
            way(source, target, self.slots)
            seconds = time.perf_counter() - started
            # After whole slots have moved, their old owner deletes the keys bit by bit.
            wait_until(partial(_is_empty, source), "an empty node", TIMEOUT)
        if target.call("DBSIZE") != self.keys:
            raise RuntimeError("not all keys have been moved")
        self._source, self._target = target, source
        return Figures(self.keys / seconds, load.longest, noise.longest)


@benchmark(
    count_option("--keys", 1_000_000, 20_000, "Keys that move atomically, 100 in each slot."),
    rounds_option(3),
    needs=["redis-cli"],
)
def run(servers: Servers, keys: int, rounds: int) -> Iterator[Table]:
    """How fast slots move, and how long clients wait meanwhile.

    All keys move from one master to another, and back in the next round. Keys and values have a
    dozen bytes each, and there is no persistence. Atomic migration is CLUSTER MIGRATESLOTS on
    Sentrio and Valkey, and CLUSTER MIGRATION IMPORT on Redis. `redis-cli --cluster reshard` moves
    key by key, so it gets a tenth of the keys. Rates are medians, and include the start of a tool.

    Meanwhile, a client reads and writes the keys with pauses of 2 ms, and follows redirections. Its
    slowest request in all rounds counts. Another client pings an idle Redis server, and its longest
    wait shows how much delay the machine itself causes.
    """
    many = min(max(keys // KEYS_EACH, KEY_BY_KEY), SLOTS - 3)
    few = many // KEY_BY_KEY
    with ExitStack() as stack:
        idle = stack.enter_context(ServerProcess(servers.redis, name="bench-idle"))

        def start(command: list[str], slots: int) -> _Shards:
            # Each master keeps a slot: without any, it would become a replica.
            shares = (slots + 1, 1, SLOTS - slots - 2)
            cluster = stack.enter_context(Cluster.of([command] * 3))
            return _Shards(cluster.form(shares).nodes, slots, idle)

        report_progress("filling the clusters")
        node = start(servers.ours, many)
        moves: Sequence[tuple[_Shards, Way]] = (
            (node, partial(_by_nodes, VALKEY)),
            (start(servers.valkey, many), partial(_by_nodes, VALKEY)),
            (start(servers.redis, many), partial(_by_nodes, REDIS)),
            (node, _by_tool),
            (start(servers.ours, few), _by_redis_cli),
            (start(servers.redis, few), _by_redis_cli),
        )
        report_progress("moving slots")
        found = run_rounds(lambda move: move[0].move(move[1]), moves, rounds)
    ours, valkey, redis, tool, our_keys, their_keys = map(_summarize, found)
    yield Table(
        "Atomic migration and Valkey's",
        _compare(ours, valkey, min_ratio(0.7), MAX_WAIT),
        theirs="Valkey",
    )
    yield Table("Atomic migration and Redis's", _compare(ours, redis))
    yield Table(
        "Each server's own tool",
        _compare(tool, their_keys, min_ratio(10), MAX_WAIT),
        "sentrio cluster reshard",
        "redis-cli --cluster reshard",
    )
    yield Table("Key by key, with redis-cli", _compare(our_keys, their_keys, min_ratio(0.5)))


def _summarize(moves: Sequence[Figures]) -> Figures:
    rates, waits, noises = zip(*moves, strict=True)
    return Figures(statistics.median(rates), max(waits), max(noises))


def _compare(
    ours: Figures, theirs: Figures, rate: Target | None = None, wait: Target | None = None
) -> list[Measurement]:
    return [
        Measurement("keys moved", "/s", ours.rate, theirs.rate, rate),
        Measurement("longest wait of a client", "ms", ours.wait, theirs.wait, wait),
        Measurement("longest wait at an idle server", "ms", ours.noise, theirs.noise),
    ]


def _is_empty(member: ClusterNode) -> bool:
    return not member.call("DBSIZE")


def _by_redis_cli(source: ClusterNode, target: ClusterNode, slots: int) -> None:
    """Run ``redis-cli --cluster reshard``."""
    program = find_program("redis-cli")
    words = ["--cluster", "reshard", f"127.0.0.1:{source.port}", "--cluster-yes"]
    words += ["--cluster-from", source.id, "--cluster-to", target.id]
    _run([program, *words, "--cluster-slots", str(slots)])


def _by_nodes(dialect: Dialect, source: ClusterNode, target: ClusterNode, slots: int) -> None:
    """Start an atomic migration, and wait for its end."""
    with Client(target if dialect.on_target else source, timeout=TIMEOUT) as client:
        must(client(*dialect.start_words(range(slots), target.id)))
        while (job := dialect.parse(client(*dialect.listing))[0]).is_active:
            time.sleep(POLL_SECONDS)
    if not job.has_succeeded:
        raise RuntimeError(f"The migration has failed: {job.message}")


def _by_tool(source: ClusterNode, target: ClusterNode, slots: int) -> None:
    """Run ``sentrio cluster reshard``."""
    words = ["reshard", f"127.0.0.1:{source.port}", "--yes", "--slots", f"0-{slots - 1}"]
    _run([*SENTRIO, "cluster", *words, "--from", source.id, "--to", target.id])


def _run(command: list[str]) -> None:
    done = subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=RESHARD_SECONDS,
        check=False,
        # Not in the checkout, whose modules would be imported instead of the installed ones.
        cwd=tempfile.gettempdir(),
    )
    if done.returncode != 0:
        raise RuntimeError(f"the reshard failed: {done.stdout[-2000:]}{done.stderr[-2000:]}")
