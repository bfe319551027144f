"""The state of all nodes and sentinels at one moment, as immutable data."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum, IntEnum
from typing import Final, NamedTuple

from sentrio.node.client.address import Address
from sentrio.node.protocol.slots import SLOTS
from sentrio.node.telemetry.readiness import RESTARTABLE_FAULTS

OK: Final = "ok"
CONNECTING: Final = "connecting"
"""The state of a server that has not answered yet."""
TOO_MANY_CLIENTS: Final = "too many clients"
READS_TOO: Final = "(reads too)"  # the detail of a pause
MASTER_DOWN: Final = "master down"
"""The state of a sentinel that cannot reach a master."""
JOINING: Final = "joining"
"""The state of a replica that has only just started or changed its master, and still connects."""


class ServerRole(Enum):
    """A server's role. A silent node has the role that other servers report, if any."""

    MASTER = "master"
    REPLICA = "replica"
    SENTINEL = "sentinel"
    ROUTER = "router"
    UNKNOWN = ""


class Severity(IntEnum):
    """The severity of a state."""

    GOOD = 0
    TRANSIENT = 1
    """The state resolves by itself, as loading does, or does not affect clients yet."""
    BAD = 2


@dataclass(frozen=True, slots=True)
class RecentTimes:
    """A summary of one of a server's histograms, for the last few seconds.

    ``slow_ms`` is the mean of the slow durations, or 0 if there were none, and ``slow_percent`` the
    share of the time during which one was in progress. ``source`` names the replica, the slot or
    the command behind the last of them, or is empty.
    """

    count: int
    p50_ms: float
    p99_ms: float
    slow_ms: float = 0.0
    slow_percent: int = 0
    source: str = ""


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """The latest state and statistics of a node, a sentinel or a router.

    - ``master`` is a replica's master or, for a failed master that was replaced, its successor.
    - ``slots`` is a bitmap, as in `node/protocol/slots.py`.
    - ``memory``, ``memory_limit`` and the replication ``lag`` are in bytes.
    - ``silent`` is how many seconds ago the server stopped answering, or None.
    - ``detail`` is shown after the state, and gives its duration or progress.
    - ``guarantee`` says where the acknowledged writes of a master's shard are stored, as in
      `model/guarantees.py`. For a replica, it is `asynchronous` if the replica takes no part
      in synchronous replication.
    - ``is_in_sync`` is whether a replica is in the in-sync set, and ``is_eligible`` whether it may
      join the set.
    - ``hits`` and ``misses`` count key lookups since the node started.
    - ``round_trip_ms`` is how long the node took to answer the last poll.
    - ``times`` has the histograms that have counted anything recently, by their names in INFO: for
      example `disk_wait` on a node, and `latency` on a router.
    - ``busy_percent`` is the share of that time that the server spent serving requests.
    - ``archive_age`` is the node's `archive_age_seconds`, or None if no archiver has reported to
      it, ``archiver_silent`` the seconds since the last report, and ``archive_error`` the store's
      reason, while the archiver cannot use it.
    - ``core`` is `compiled` or `interpreted`, and empty for Redis and Valkey.
    - ``zone`` is the node's `availability-zone`, if it has one.
    - ``in_doubt`` counts a master's transactions in doubt, and ``awaited_slots`` has a slot of each
      shard that they wait for.

    The field names are the keys of `sentrio top --json`.
    """

    address: Address
    role: ServerRole = ServerRole.UNKNOWN
    master: Address | None = None
    slots: int = 0
    keys: int = 0
    memory: int = 0
    memory_limit: int = 0
    ops: int = 0
    clients: int = 0
    lag: int | None = None
    silent: int | None = None
    monitored: int = 0
    version: str = ""
    state: str = OK
    level: Severity = Severity.GOOD
    detail: str = ""
    ended: bool = False
    guarantee: str = ""
    is_in_sync: bool = False
    is_eligible: bool = False
    hits: int = 0
    misses: int = 0
    round_trip_ms: float = 0.0
    times: Mapping[str, RecentTimes] = field(default_factory=dict, hash=False)
    busy_percent: int = 0
    archive_age: int | None = None
    archiver_silent: int = 0
    archive_error: str = ""
    core: str = ""
    zone: str = ""
    in_doubt: int = 0
    awaited_slots: tuple[int, ...] = ()

    @property
    def is_reachable(self) -> bool:
        """Whether the server answers, so that the statistics are current."""
        return self.silent is None

    @property
    def is_node(self) -> bool:
        """Whether the server stores data, unlike a sentinel or a router."""
        return self.role not in (ServerRole.SENTINEL, ServerRole.ROUTER)

    @property
    def is_sound(self) -> bool:
        """Whether the server replicates and can fail over, even if it is full or paused."""
        return self.level is Severity.GOOD or self.state in (*RESTARTABLE_FAULTS, TOO_MANY_CLIENTS)

    @property
    def is_catching_up(self) -> bool:
        """Whether the server is a working replica that has yet to join its in-sync set."""
        is_well = self.role is ServerRole.REPLICA and self.is_sound
        return is_well and self.is_eligible and not self.is_in_sync


@dataclass(frozen=True, slots=True)
class LogEvent:
    """A timestamped line of the event log."""

    at: dt.datetime
    text: str
    level: Severity = Severity.GOOD


class Cause(Enum):
    """Why a master was replaced."""

    EXITED = "exited"
    UNRESPONSIVE = "unresponsive"
    REQUESTED = "requested"
    """The operator requested the failover through this program."""
    HANDOVER = "handover"
    """Another program requested the failover, or the master was shutting down."""
    UNKNOWN = "unknown"
    """The failover happened before this program started."""

    @property
    def is_planned(self) -> bool:
        """Whether the old master is known to have been healthy when it gave up its role."""
        return self in (Cause.REQUESTED, Cause.HANDOVER)


class Phase(NamedTuple):
    """A part of a failover: `detection`, `election`, `promotion`, `first write`, or several."""

    name: str
    seconds: float


@dataclass(frozen=True, slots=True)
class FailoverEvent:
    """A completed failover, for display. ``phases`` is empty if its start time is unknown."""

    at: dt.datetime
    old: str
    new: str
    cause: Cause
    phases: tuple[Phase, ...] = ()

    @property
    def seconds(self) -> float | None:
        """The time from the failure or the request until the new master accepted writes."""
        return sum(phase.seconds for phase in self.phases) if self.phases else None


@dataclass(frozen=True, slots=True)
class Survey:
    """The state of all nodes, sentinels and routers. Each master is followed by its replicas.

    ``failovers`` and ``events`` have the latest first. ``warnings`` say what weakens or stops
    synchronous replication, and ``obstacles`` say why a failover could not succeed now. Both
    include the remedy. :mod:`.health` derives the overall health from a survey.
    """

    nodes: tuple[NodeStatus, ...]
    sentinels: tuple[NodeStatus, ...] = ()
    failovers: tuple[FailoverEvent, ...] = ()
    events: tuple[LogEvent, ...] = ()
    is_cluster: bool = False
    warnings: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()  # consequences of settings and of unfinished changes, not faults
    slowdowns: tuple[str, ...] = ()  # why requests are slow, which does not affect the health
    outages: tuple[str, ...] = ()  # the warnings about outages that only an operator can end
    missing_slots: int = 0  # how many slots the ``outages`` explain by a lack of their keys
    echoes: tuple[str, ...] = ()  # the warnings that only repeat a fault that is reported anyway
    routers: tuple[NodeStatus, ...] = ()
    obstacles: tuple[str, ...] = ()
    # For each master that does not answer: whether it will be replaced, and if not, the remedy.
    predictions: Mapping[Address, str] = field(default_factory=dict)
    version_conflict: str = ""  # which servers have different protocol versions, if any
    skews: tuple[str, ...] = ()  # the warnings about clocks that disagree
    # For each master that is nearly full while others have room: the remedy.
    overfull: Mapping[Address, str] = field(default_factory=dict)
    # For each process of `sentrio up` that has ended: the command that starts it.
    start_commands: Mapping[Address, str] = field(default_factory=dict)
    expects_router: bool = False  # whether the nodes remember that the cluster has had a router
    is_deployed: bool = False  # whether `sentrio deploy` has installed the nodes

    @property
    def masters(self) -> list[NodeStatus]:
        """The masters that answer or have slots."""
        return [
            n for n in self.nodes if n.role is ServerRole.MASTER and (n.is_reachable or n.slots)
        ]

    @property
    def latency(self) -> RecentTimes | None:
        """The clients' latency at the slowest router, or None if no router has had requests."""
        found = [each.times["latency"] for each in self.routers if "latency" in each.times]
        return max(found, key=lambda times: times.p99_ms, default=None)

    @property
    def archive_age(self) -> int | None:
        """The age in seconds of the newest restore point in the point-in-time recovery archive.

        It is -1 if the archive is empty, and None if there is no archive.
        """
        ages = [n.archive_age for n in self.nodes if n.is_reachable and n.archive_age is not None]
        # Take the lowest age, since a node that the archiver could not reach has a stale report.
        return min(ages, key=lambda age: (age < 0, age), default=None)

    @property
    def archive_witness(self) -> NodeStatus | None:
        """The node that has heard from the archiver most recently, if any expects one."""
        told = [n for n in self.nodes if n.is_reachable and n.archive_age is not None]
        return min(told, key=lambda node: node.archiver_silent, default=None)

    @property
    def sole_zone(self) -> str:
        """The `availability-zone` that all nodes have in common, or ""."""
        zones = {node.zone for node in self.nodes}
        return zones.pop() if len(zones) == 1 else ""

    def replicas_of(self, address: Address) -> list[NodeStatus]:
        """Return the replicas of a master."""
        return [n for n in self.nodes if n.role is ServerRole.REPLICA and n.master == address]

    def all(self) -> Iterator[NodeStatus]:
        """Yield all nodes, then all sentinels, then all routers."""
        yield from self.nodes
        yield from self.sentinels
        yield from self.routers

    def find(self, address: Address) -> NodeStatus | None:
        """Return the server at an address."""
        return next((node for node in self.all() if node.address == address), None)

    @property
    def uncovered(self) -> int:
        """How many slots have no master that answers."""
        if not self.is_cluster:
            return 0
        covered = 0
        for node in self.nodes:
            if node.role is ServerRole.MASTER and node.is_reachable:
                covered |= node.slots
        return SLOTS - covered.bit_count()
