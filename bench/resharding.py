"""Moving slots with their keys: our nodes and tool beside Redis's and Valkey's.

All keys move from one master to another, and back in the next round, while a client reads and
writes them. The servers take turns, so that other load on the machine affects all of them.
"""

from __future__ import annotations

import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Final, NamedTuple

from bench.duel import Duel
from bench.light_load import KEYS_EACH, PAUSE, LightLoad, find_tags, make_key
from bench.pinger import Pinger
from bench.shards import TIMEOUT
from sentrio.cluster.operator.deployment.slot_jobs import VALKEY
from sentrio.node.protocol.slots import SLOTS
from sentrio.testing import Cluster, ClusterNode, ServerProcess, wait_until
from tests.wire import Client, Error

MAX_WAIT_MS: Final = 10.0

# Ways to move slots, and the nodes between which they move.
TOOL: Final = "`sentrio cluster reshard`"
NODES: Final = "CLUSTER MIGRATESLOTS"
REDIS: Final = "`redis-cli --cluster reshard` of Redis"
VALKEY_NODES: Final = "that of Valkey"
REDIS_TOOL: Final = "`redis-cli --cluster reshard`"
OLD_WAY: Final = "`sentrio cluster reshard` of Redis's nodes"
# Two of them side by side, the least part of the other's keys/s, and the longest wait in ms.
PAIRS: Final = (
    (TOOL, REDIS, 10.0, MAX_WAIT_MS),
    (NODES, VALKEY_NODES, 0.7, MAX_WAIT_MS),
    (REDIS_TOOL, REDIS, 0.5, None),
    (OLD_WAY, REDIS, None, None),
)
WAIT: Final = "longest wait of a client meanwhile"
NOISE: Final = "longest wait at an idle redis-server meanwhile"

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


def examine_resharding(
    commands: tuple[list[str], list[str], list[str]],
    keys: int,
    rounds: int,
    tell: Callable[[str], object],
) -> list[Duel]:
    """Return the figures of moving ``keys`` keys whole, and a part of that key by key.

    ``commands`` start our node, Redis's and Valkey's.
    """
    ours, theirs, valkey = commands
    many = keys // KEYS_EACH
    few = many // KEY_BY_KEY
    by_tool = _by_tool(ours)
    found: dict[str, list[Figures]] = {}
    with ExitStack() as stack:
        idle = stack.enter_context(ServerProcess(theirs, name="bench-idle"))

        def start(command: list[str], slots: int, name: str) -> _Shards:
            # Each master keeps a slot: without any, it would become a replica.
            shares = (slots + 1, 1, SLOTS - slots - 2)
            cluster = stack.enter_context(Cluster.of([command] * 3, name=name))
            return _Shards(cluster.form(shares).nodes, slots, idle)

        node = start(ours, many, "bench-ours")
        redis = start(theirs, few, "bench")
        runs = (
            (TOOL, node, by_tool),
            (REDIS, redis, _by_redis_cli),
            (NODES, node, _by_nodes),
            (VALKEY_NODES, start(valkey, many, "bench-valkey"), _by_nodes),
            (REDIS_TOOL, start(ours, few, "bench-few"), _by_redis_cli),
            (OLD_WAY, redis, by_tool),
        )
        for _ in range(rounds):
            for name, shards, way in runs:
                figures = shards.move(way)
                found.setdefault(name, []).append(figures)
                tell(
                    f"{name}: {figures.rate:,.0f} keys/s, longest wait {figures.wait:.1f} ms, "
                    f"at an idle server {figures.noise:.1f} ms"
                )
    middle = {
        name: Figures(
            statistics.median(each.rate for each in moves),
            max(each.wait for each in moves),
            max(each.noise for each in moves),
        )
        for name, moves in found.items()
    }
    duels: list[Duel] = []
    for one, other, least, longest in PAIRS:
        mine, its = middle[one], middle[other]
        duels += [
            Duel(f"{one}, beside {other}", "keys/s", mine.rate, its.rate, least, least=True),
            Duel(WAIT, "ms", mine.wait, its.wait, longest, absolute=True),
            Duel(NOISE, "ms", mine.noise, its.noise),
        ]
    return duels


def _is_empty(member: ClusterNode) -> bool:
    return not member.call("DBSIZE")


def _by_redis_cli(source: ClusterNode, target: ClusterNode, slots: int) -> None:
    """Run ``redis-cli --cluster reshard``."""
    program = shutil.which("redis-cli")
    if program is None:
        raise RuntimeError("redis-cli is needed (Debian: apt-get install redis-tools)")
    words = ["--cluster", "reshard", f"127.0.0.1:{source.port}", "--cluster-yes"]
    words += ["--cluster-from", source.id, "--cluster-to", target.id]
    _run([program, *words, "--cluster-slots", str(slots)])


def _by_nodes(source: ClusterNode, target: ClusterNode, slots: int) -> None:
    """Send CLUSTER MIGRATESLOTS, and wait for its end."""
    with Client(source, timeout=TIMEOUT) as client:
        reply = client(*VALKEY.start_words(range(slots), target.id))
        if isinstance(reply, Error):
            raise RuntimeError(f"CLUSTER MIGRATESLOTS failed: {reply.text!r}")
        while (job := VALKEY.parse(client(*VALKEY.listing))[0]).is_active:
            time.sleep(POLL_SECONDS)
    if not job.has_succeeded:
        raise RuntimeError(f"CLUSTER MIGRATESLOTS failed: {job.message}")


def _by_tool(node: list[str]) -> Way:
    """Return the way of `sentrio cluster reshard`, which is installed with our node."""

    def reshard(source: ClusterNode, target: ClusterNode, slots: int) -> None:
        words = ["reshard", f"127.0.0.1:{source.port}", "--yes", "--slots", f"0-{slots - 1}"]
        _run([*node[:-1], "cluster", *words, "--from", source.id, "--to", target.id])

    return reshard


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
