"""Detects failovers from observations of the nodes, and measures how long they took."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from sentrio.node.client.address import Address

REQUEST_TIMEOUT_SECONDS: Final = 30.0
"""Seconds after which a requested failover is not expected any more."""


@dataclass(frozen=True, slots=True)
class NodeObservation:
    """What is known of a node now.

    ``master`` is a replica's master. ``silent_since`` is when the node stopped
    answering, and ``writable_since`` when it began to accept writes. Times are in seconds.
    """

    address: Address
    is_master: bool
    master: Address | None = None
    silent_since: float | None = None
    writable_since: float | None = None


@dataclass(frozen=True, slots=True)
class DetectedFailover:
    """A replica has taken the place of its master.

    ``seconds`` is None if the start time is unknown: the master was reachable, or never has been.
    """

    old: Address
    new: Address
    seconds: float | None
    is_planned: bool


class FailoverDetector:
    """Detects a failover when a replica becomes a master.

    ``successors`` maps each failed master that is still unreachable to its replacement.
    """

    def __init__(self) -> None:
        self.successors: dict[Address, Address] = {}
        self._followed: dict[Address, Address] = {}
        # The masters whose failover the operator has requested, and when.
        self.requested: dict[Address, float] = {}

    def expect(self, old: Address, now: float) -> None:
        """Record that the operator has requested a failover of the master ``old``."""
        self.requested[old] = now

    def observe(
        self, seen: Mapping[Address, NodeObservation], now: float
    ) -> list[DetectedFailover]:
        """Return the failovers that have been completed since the last call."""
        self.requested = {
            a: at for a, at in self.requested.items() if now - at < REQUEST_TIMEOUT_SECONDS
        }
        found: list[DetectedFailover] = []
        for new in seen.values():
            if new.silent_since is not None:
                continue
            if not new.is_master:
                if new.master is not None:
                    self._followed[new.address] = new.master
                continue
            old = self._followed.get(new.address)
            if old is None or new.writable_since is None:
                continue
            del self._followed[new.address]
            found.append(self._measure(seen.get(old), old, new.address, new.writable_since))
        for address in list(self.successors):
            observation = seen.get(address)
            if observation is None or observation.silent_since is None:
                del self.successors[address]
        return found

    def _measure(
        self, failed: NodeObservation | None, old: Address, new: Address, end: float
    ) -> DetectedFailover:
        requested = self.requested.pop(old, None)
        since = failed.silent_since if failed is not None else None
        if since is not None:
            self.successors[old] = new
        start = since if since is not None else requested
        seconds = None if start is None else max(0.0, end - start)
        # A master that has never answered had failed before the view began.
        is_planned = failed is not None and since is None
        return DetectedFailover(old, new, seconds, is_planned)


def find_orphans(
    seen: Iterable[NodeObservation], expected: Container[Address] = ()
) -> set[Address]:
    """Return the replicas whose master does not answer, or is in ``expected``."""
    observations = {observation.address: observation for observation in seen}
    failed = {s.address for s in observations.values() if s.silent_since is not None}
    return {s.address for s in observations.values() if s.master in failed or s.master in expected}
