"""Recognizes failovers, tells planned ones from failures, and times their phases.

A failover is complete when a replica has become a master and accepts writes. It is *unplanned* if
the old master had failed first, which either of these shows:

- The sentinels declared the master down and elected a leader, even if the master still answers the
  observer.
- The replica still followed the master after the master was declared down or stopped answering.

So a master that hands over its role and then exits, as it does on SIGTERM, has not failed. All
times are seconds on the observer's clock, so the servers' clocks need not agree.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from sentrio.cluster.operator.observer.survey import Cause, Phase
from sentrio.node.client.address import Address

FAILOVER_TIMEOUT_SECONDS: Final = 30.0
"""How long a failover that an operator has requested may take."""


class Milestone(Enum):
    """A step in the failure or failover of a master, as the sentinels report it."""

    SUSPECTED = auto()  # one sentinel considers the master down (+sdown)
    DOWN = auto()  # a quorum considers the master down (+odown)
    ELECTED = auto()  # a leader was elected for the failover
    PROMOTED = auto()  # one of the master's replicas was promoted
    ABORTED = auto()
    RECOVERED = auto()


@dataclass(frozen=True, slots=True)
class NodeObservation:
    """The current state of a node, as input for failover detection.

    ``master`` is a replica's master, and ``is_master_down`` is whether the cluster agrees that this
    master has failed. ``polled_at`` is when the last answered poll was sent. ``silent_since`` is
    when the node stopped answering, ``master_since`` when it was first seen as a master, and
    ``writable_since`` when it began to accept writes.
    """

    address: Address
    is_master: bool
    master: Address | None = None
    is_master_down: bool = False
    polled_at: float = 0.0
    silent_since: float | None = None
    has_exited: bool = False
    master_since: float | None = None
    writable_since: float | None = None


@dataclass(frozen=True, slots=True)
class DetectedFailover:
    """A completed failover. ``phases`` is empty if its start time is unknown."""

    old: Address
    new: Address
    cause: Cause
    phases: tuple[Phase, ...] = ()


@dataclass(slots=True)
class _Incident:
    """The observations about one master since the first sign of its failure or failover."""

    silent_since: float | None = None
    suspected_since: float | None = None  # when the master stopped answering a sentinel
    has_exited: bool = False
    has_left_orphans: bool = False
    down_at: float | None = None
    elected_at: float | None = None
    promoted_at: float | None = None


class FailoverDetector:
    """Detects failovers from observations of the nodes and the reports of the sentinels."""

    def __init__(self) -> None:
        self._followed: dict[Address, Address] = {}
        self._requested: dict[Address, float] = {}
        self._incidents: dict[Address, _Incident] = {}

    @property
    def expected(self) -> set[Address]:
        """The masters that may be replaced soon, although they may still answer."""
        reported = (a for a, each in self._incidents.items() if each.down_at or each.elected_at)
        return {*self._requested, *reported}

    def expect(self, old: Address, now: float) -> None:
        """Record that the operator has requested a failover of the master ``old``."""
        self._requested[old] = now

    def note(self, milestone: Milestone, master: Address, now: float, timeout: float = 0) -> None:
        """Record a sentinel's report about ``master``.

        ``timeout`` is the seconds of silence after which that sentinel suspects a master.
        """
        incident = self._incidents.setdefault(master, _Incident())
        if milestone is Milestone.SUSPECTED:
            incident.suspected_since = incident.suspected_since or now - timeout
        elif milestone is Milestone.DOWN:
            incident.down_at = incident.down_at or now
        elif milestone is Milestone.ELECTED:
            incident.elected_at = now  # only the latest election counts
        elif milestone is Milestone.PROMOTED:
            incident.promoted_at = incident.promoted_at or now
        elif milestone is Milestone.ABORTED:
            incident.elected_at = None
        elif incident.elected_at is None:
            incident.suspected_since = incident.down_at = None

    def observe(
        self, seen: Mapping[Address, NodeObservation], now: float
    ) -> list[DetectedFailover]:
        """Return the failovers that have been completed since the last call."""
        self._requested = {
            a: at for a, at in self._requested.items() if now - at < FAILOVER_TIMEOUT_SECONDS
        }
        for node in sorted(seen.values(), key=lambda node: not node.is_master):
            self._follow_incident(node)
        found: list[DetectedFailover] = []
        for node in seen.values():
            if node.silent_since is not None:
                continue
            if not node.is_master and node.master is not None:
                self._followed[node.address] = node.master
            elif node.address in self._followed and node.writable_since is not None:
                found.append(self._conclude(self._followed.pop(node.address), node, seen))
        self._forget(seen)
        return found

    def _follow_incident(self, node: NodeObservation) -> None:
        if node.is_master and node.silent_since is not None:
            incident = self._incidents.setdefault(node.address, _Incident())
            incident.silent_since = incident.silent_since or node.silent_since
            incident.has_exited |= node.has_exited
        if node.master is not None and node.silent_since is None:
            if node.is_master_down:
                self.note(Milestone.DOWN, node.master, node.polled_at)
            incident = self._incidents.get(node.master, _Incident())
            signs = filter(None, (incident.silent_since, incident.down_at))
            incident.has_left_orphans |= any(node.polled_at >= sign for sign in signs)

    def _forget(self, seen: Mapping[Address, NodeObservation]) -> None:
        """Drop the record (:class:`_Incident`) of each master's failure that is over."""
        for address, incident in list(self._incidents.items()):
            followers = [seen[a] for a, m in self._followed.items() if m == address and a in seen]
            is_answering = address in seen and seen[address].silent_since is None
            is_reported = incident.suspected_since or incident.down_at or incident.elected_at
            if not followers or (is_answering and not is_reported):
                del self._incidents[address]
            elif is_answering and not incident.suspected_since and not incident.elected_at:
                # Without sentinels, no event reports a recovery. The only sign is that the replicas
                # no longer flag the master as failed.
                if not any(each.is_master_down or each.is_master for each in followers):
                    del self._incidents[address]

    def _conclude(
        self, old: Address, new: NodeObservation, seen: Mapping[Address, NodeObservation]
    ) -> DetectedFailover:
        assert new.writable_since is not None
        incident = self._incidents.pop(old, _Incident())
        requested_at = self._requested.pop(old, None)
        if old not in seen:  # the old master had failed before polling began
            return DetectedFailover(old, new.address, Cause.UNRESPONSIVE)
        if not incident.has_left_orphans and not (incident.down_at and incident.elected_at):
            cause = Cause.HANDOVER if requested_at is None else Cause.REQUESTED
            began = requested_at or incident.elected_at
            ends = []
        else:
            cause = Cause.EXITED if incident.has_exited else Cause.UNRESPONSIVE
            began = _find_failure_time(incident)
            ends = [("detection", incident.down_at), ("election", incident.elected_at)]
        promoted_at = min(filter(None, (incident.promoted_at, new.master_since)), default=None)
        ends += [("promotion", promoted_at), ("first write", new.writable_since)]
        return DetectedFailover(old, new.address, cause, _divide(began, ends) if began else ())


def _find_failure_time(incident: _Incident) -> float | None:
    """Return when a master failed, or None if that is unknown.

    This program notices an exit at once. It may notice a hang later than a sentinel does, so the
    earlier of their two times is used for a hang.
    """
    if incident.has_exited:
        return incident.silent_since
    return min(filter(None, (incident.silent_since, incident.suspected_since)), default=None)


def _divide(began: float, ends: Iterable[tuple[str, float | None]]) -> tuple[Phase, ...]:
    """Split the time from ``began`` into phases, given each phase's name and end time.

    A phase whose end was not observed is merged with the next.

    >>> _divide(1.0, [("detection", 3.0), ("election", None), ("promotion", 3.5)])
    (Phase(name='detection', seconds=2.0), Phase(name='election and promotion', seconds=0.5))
    """
    phases, names = [], []
    for name, end in ends:
        names.append(name)
        if end is not None:
            joined = " and ".join(filter(None, (", ".join(names[:-1]), name)))
            phases.append(Phase(joined, max(0.0, end - began)))
            began, names = max(began, end), []
    return tuple(phases)


def find_orphans(
    seen: Iterable[NodeObservation], expected: Container[Address] = ()
) -> set[Address]:
    """Return the replicas whose master does not answer, or is in ``expected``."""
    observations = {observation.address: observation for observation in seen}
    failed = {s.address for s in observations.values() if s.silent_since is not None}
    return {s.address for s in observations.values() if s.master in failed or s.master in expected}
