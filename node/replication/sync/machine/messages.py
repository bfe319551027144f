"""The messages between a node and a sentinel.

A response is a snapshot of all that the sentinel knows about the shard. So it needs no matching
with a request, and messages may be lost, repeated or reordered.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Generic, Protocol, TypeVar

from sentrio.node.replication.sync.machine.record import Record


class Decree(Protocol):
    """What one instance of Paxos decides: a shard's record, or a batch of a cluster's catalog."""

    @property
    def epoch(self) -> int:
        """The number of the Paxos instance that decides on this value."""

    @property
    def voters(self) -> tuple[str, ...]:
        """The IDs of the sentinels of which a majority decides the next instance."""


D = TypeVar("D", bound=Decree)


@dataclass(frozen=True, slots=True, order=True)
class Ballot:
    """One attempt to decide on a shard's next record. ``run`` is the proposer's."""

    round: int
    run: str


@dataclass(frozen=True, slots=True)
class Report:
    """A running node's account of its data, which the sentinels pass on to the shard's other nodes.

    epoch       that of the node's record
    is_member   the node is a member in that record, and so has all acknowledged writes
    log_epoch   the ``master_epoch`` of the master from which its data came; 0: unknown
    offset      its replication offset
    duplicates  other runs with its node ID that it has seen reports of. One that finds itself here
                knows that both have run at the same time, so that one has a copy of the files.
    name        see `Member.name`
    is_damaged  its files have lost data
    is_complete it has crashed as a member, and its intact files have all acknowledged writes
    """

    node: str
    run: str
    epoch: int
    is_member: bool
    log_epoch: int
    offset: int
    duplicates: tuple[str, ...] = ()
    name: str = ""
    is_damaged: bool = False
    is_complete: bool = False


@dataclass(frozen=True, slots=True)
class VoteRequest:
    """A node's request. ``record`` is the newest one that it knows to be decided, if any.

    With a ``ballot``, it asks for a promise (phase 1 of Paxos). With a ``proposal`` as well, it
    asks the sentinel to accept that as the next record (phase 2). For ``unverified`` and
    ``refuted``, see :mod:`.corroboration`.
    """

    shard: str
    record: Record | None
    report: Report
    ballot: Ballot | None = None
    proposal: Record | None = None
    unverified: int = 0
    refuted: str = ""


@dataclass(frozen=True, slots=True)
class Vote(Generic[D]):
    """What a sentinel stores durably about a shard, or about a catalog.

    record      the newest one that it knows to be decided
    promised    for the next record, it accepts no lower ballot
    accepted    the ballot with which it has accepted ``proposal`` as the next record
    """

    record: D | None = None
    promised: Ballot | None = None
    accepted: Ballot | None = None
    proposal: D | None = None

    @property
    def epoch(self) -> int:
        """The epoch of ``record``, or 0."""
        return 0 if self.record is None else self.record.epoch


@dataclass(frozen=True, slots=True)
class Runaway:
    """A router's request in which a master was stuck: its stream's tag, and its reply's index."""

    stream: int
    index: int


@dataclass(frozen=True, slots=True)
class VoteResponse:
    """A sentinel's response.

    voter       its ID, which it loses together with its votes
    reports     those of the shard's nodes that are in contact with it
    monitored   the run ID (``run_id`` in INFO) of the master that it monitors under the shard's
                name; "" if that is unknown, and None if it monitors no master of that name
    runaway     the last one that a master of the shard has reported
    unverified  as in the request
    """

    shard: str
    voter: str
    vote: Vote[Record]
    reports: tuple[Report, ...]
    monitored: str | None = None
    runaway: Runaway | None = None
    unverified: int = 0
