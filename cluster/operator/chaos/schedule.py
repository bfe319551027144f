"""Generates the schedule of faults from a seed, before the run begins."""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any, Final

KILL: Final = "kill"
STOP: Final = "stop"
PARTITION: Final = "partition"
SLOW: Final = "slow"
FULL: Final = "full"
CLOCK: Final = "clock"
KINDS: Final = (KILL, STOP, PARTITION, SLOW, FULL, CLOCK)
DESCRIPTIONS: Final = {
    KILL: "killed with SIGKILL, restarted later",
    STOP: "paused, continued later",
    PARTITION: "cut off from the network",
    SLOW: "slow network",
    FULL: "full disk",
    CLOCK: "clock jumps ahead",
}

MASTER: Final = "master"
REPLICA: Final = "replica"
SENTINEL: Final = "sentinel"
PAIR_PROBABILITY: Final = 0.25
"""The probability that a fault hits two nodes at once."""


@dataclass(frozen=True, slots=True)
class ClusterSize:
    """The number of shards, of replicas of each shard, and of sentinels."""

    shards: int
    replicas: int
    sentinels: int


@dataclass(frozen=True, slots=True)
class Victim:
    """A role in the cluster: the master of a shard, one of its replicas, or a sentinel."""

    role: str
    shard: int = 0
    number: int = 0

    def __str__(self) -> str:
        if self.role == SENTINEL:
            return f"sentinel {self.number + 1}"
        if self.role == MASTER:
            return f"master of shard {self.shard + 1}"
        return f"replica {self.number + 1} of shard {self.shard + 1}"


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault that hits all the victims in ``places`` at once.

    It begins no earlier than ``start`` seconds into the run, and lasts ``length`` seconds.
    """

    number: int
    kind: str
    places: tuple[Victim, ...]
    start: float
    length: float

    def __str__(self) -> str:
        return f"{self.kind} {' and '.join(map(str, self.places))}"

    def as_json(self) -> dict[str, Any]:
        """Return the fault for `--json`."""
        return asdict(self)


def generate_schedule(
    seed: int,
    size: ClusterSize,
    kinds: Sequence[str] = (KILL, STOP),
    *,
    seconds: float = 60.0,
    count: int = 0,
    pause: float = 3.0,
    length: tuple[float, float] = (2.0, 8.0),
) -> list[Fault]:
    """Generate faults that do not overlap, with ``pause`` to twice ``pause`` seconds between them.

    The same arguments always give the same schedule. All faults end within ``seconds``, unless
    ``count`` is given: then there are exactly ``count`` faults. ``length`` is the minimum and
    maximum duration of a fault, in seconds. ``kinds`` may include kinds of faults beyond KINDS,
    which a particular :class:`ChaosTarget` supports. A kind that is listed twice is drawn twice as
    often.
    """
    source = random.Random(seed)
    faults: list[Fault] = []
    order = {kind: index for index, kind in enumerate(KINDS)}
    kinds = sorted(kinds, key=lambda kind: (order.get(kind, len(order)), kind))
    now = 0.0
    while kinds:
        now += pause * (1 + source.random())
        kind = source.choice(kinds)
        fault = Fault(
            len(faults) + 1,
            kind,
            # Exclude sentinels from disk faults. They rarely write to disk, and have no file system
            # of their own.
            _choose_victims(source, replace(size, sentinels=0) if kind == FULL else size),
            round(now, 1),
            round(source.uniform(*length), 1),
        )
        now = fault.start + fault.length
        if len(faults) >= count if count else now > seconds:
            break
        faults.append(fault)
    return faults


def _choose_victims(source: random.Random, size: ClusterSize) -> tuple[Victim, ...]:
    first = _choose_victim(source, size)
    if source.random() >= PAIR_PROBABILITY:
        return (first,)
    second = _choose_victim(source, size)
    # Never hit two sentinels at once. With two of three down, there is no majority for a failover.
    if second == first or second.role == first.role == SENTINEL:
        return (first,)
    return (first, second)


def _choose_victim(source: random.Random, size: ClusterSize) -> Victim:
    roles = [MASTER, MASTER]
    roles += [REPLICA] if size.replicas else []
    roles += [SENTINEL] if size.sentinels else []
    role = source.choice(roles)
    if role == SENTINEL:
        return Victim(SENTINEL, number=source.randrange(size.sentinels))
    shard = source.randrange(size.shards)
    if role == MASTER:
        return Victim(MASTER, shard)
    return Victim(REPLICA, shard, source.randrange(size.replicas))


def list_schedule(faults: Iterable[Fault]) -> list[str]:
    """Return the schedule as human-readable lines."""
    return [
        f"{fault.start:7.1f} s  {fault.length:4.1f} s  {fault.number:3}. {fault}"
        for fault in faults
    ]
