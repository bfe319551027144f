"""The messages between a node and a sentinel.

A response is a snapshot of all that the sentinel knows about the shard. So it needs no matching
with a request, and messages may be lost, repeated or reordered.
"""

from __future__ import annotations

from dataclasses import dataclass

from sentrio.node.consensus.votes import Ballot, Vote
from sentrio.node.replication.sync.protocol.record import Record


@dataclass(frozen=True, slots=True)
class Report:
    """A running node's account of its data, which the sentinels pass on to the shard's other nodes.

    - ``epoch``: the epoch of the newest :class:`~.record.Record` that the node knows.
    - ``is_member``: that record lists the node as in sync, so it has all acknowledged writes.
    - ``log_epoch``: the ``master_epoch`` of the master from which the node's data came, or 0 if
      unknown.
    - ``offset``: the node's replication offset.
    - ``duplicates``: the run IDs of other processes with the same node ID, whose reports the node
      has seen. A process that finds itself in this list knows that both have run at the same time,
      so one of the two uses a copy of the files.
    - ``name``: the node's address, as in `InSyncMember.name`.
    - ``is_damaged``: the node's files have lost data.
    - ``is_complete``: the node crashed while it was in sync, and its intact files have all
      acknowledged writes.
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
    """A node's request to a sentinel. ``record`` is the newest decided record it knows, if any.

    With a ``ballot``, the request asks for a promise (phase 1 of Paxos). With a ``proposal`` as
    well, it asks the sentinel to accept the proposal as the next record (phase 2). For
    ``unverified`` and ``refuted``, see :mod:`sentrio.node.consensus.corroboration`. ``is_settled``
    is set by a master that has committed all its writes, and hears from all members.
    """

    shard: str
    record: Record | None
    report: Report
    ballot: Ballot | None = None
    proposal: Record | None = None
    unverified: int = 0
    refuted: str = ""
    is_settled: bool = False

    def validate(self) -> None:
        """Raise ValueError if the proposal is not for the epoch after ``record``."""
        epoch = 0 if self.record is None else self.record.epoch
        if self.proposal is not None and self.proposal.epoch != epoch + 1:
            raise ValueError("the proposal is not for the next epoch")


@dataclass(frozen=True, slots=True)
class Runaway:
    """Identifies a router's request in which a master was stuck.

    ``stream`` identifies the router's stream of requests, and ``index`` is the position of the
    request's reply in that stream.
    """

    stream: int
    index: int


@dataclass(frozen=True, slots=True)
class VoteResponse:
    """A sentinel's response to a :class:`VoteRequest`.

    - ``voter``: the sentinel's ID. A sentinel that loses its stored votes gets a new ID.
    - ``reports``: the reports of the shard's nodes that are in contact with the sentinel.
    - ``monitored``: the run ID (``run_id`` in INFO) of the master that the sentinel monitors under
      the shard's name. It is "" if the ID is unknown, and None if no master of that name is
      monitored.
    - ``runaway``: the last stuck request that a master of the shard has reported.
    - ``unverified``: copied from the request.
    - ``users_version``: the version of the users in the catalog of the shard's cluster, or 0.
    """

    shard: str
    voter: str
    vote: Vote[Record]
    reports: tuple[Report, ...]
    monitored: str | None = None
    runaway: Runaway | None = None
    unverified: int = 0
    users_version: int = 0
