"""Ballots, votes, and the rule by which an acceptor votes."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Generic, Protocol, TypeVar

from sentrio.node.system.assertions import fatal


class Decree(Protocol):
    """What one instance of Paxos decides: a shard's record, or a batch of a cluster's catalog."""

    @property
    def epoch(self) -> int:
        """The number of the Paxos instance that decides on this value."""

    @property
    def voters(self) -> tuple[str, ...]:
        """The IDs of the sentinels that decide the next instance by majority."""


D = TypeVar("D", bound=Decree)


@dataclass(frozen=True, slots=True, order=True)
class Ballot:
    """A Paxos ballot, which numbers one attempt at a decision. ``run`` is the proposer's ID."""

    round: int
    run: str


@dataclass(frozen=True, slots=True)
class Vote(Generic[D]):
    """The Paxos state that a sentinel stores durably about a shard, or about a catalog.

    - ``record``: the newest record that the sentinel knows to be decided.
    - ``promised``: the lowest ballot that the sentinel still accepts for the next record.
    - ``accepted``: the ballot with which the sentinel has accepted ``proposal`` as the next record.
    """

    record: D | None = None
    promised: Ballot | None = None
    accepted: Ballot | None = None
    proposal: D | None = None

    @property
    def epoch(self) -> int:
        """The epoch of ``record``, the newest value that the sentinel knows to be decided, or 0."""
        return 0 if self.record is None else self.record.epoch

    def validate(self) -> None:
        """Raise ValueError unless an acceptor could have cast this vote."""
        if (self.accepted is None) != (self.proposal is None):
            raise ValueError("a vote has only one of 'accepted' and 'proposal'")
        if _is_below(self.promised, self.accepted):
            raise ValueError("a vote has accepted a ballot that it has not promised")
        if self.proposal is not None and self.proposal.epoch <= self.epoch:
            raise ValueError("a vote is for an epoch that is already decided")


def cast_vote(vote: Vote[D], ballot: Ballot | None, proposal: D | None) -> Vote[D]:
    """Apply a Paxos request for the epoch after ``vote.record``, and return the new vote.

    A ballot alone asks for a promise (phase 1), and a ballot with a proposal for acceptance (phase
    2). A ballot below the promised one changes nothing.
    """
    if ballot is None or (vote.promised is not None and ballot < vote.promised):
        return vote
    if proposal is None:
        return Vote(vote.record, ballot, vote.accepted, vote.proposal)
    return Vote(vote.record, ballot, ballot, proposal)


def check_vote(old: Vote[D], new: Vote[D]) -> None:
    """Assert that an acceptor may replace ``old`` by ``new``. Call this before it is stored."""
    assert new.epoch >= old.epoch, fatal("an acceptor forgets a decision")
    assert not _is_below(new.promised, new.accepted), fatal("an acceptor accepts without a promise")
    if new.epoch > old.epoch:
        return
    assert new.record == old.record, fatal("an acceptor changes a decision")
    assert not _is_below(new.promised, old.promised), fatal("an acceptor takes back a promise")
    assert not _is_below(new.accepted, old.accepted), fatal(
        "an acceptor forgets what it has accepted"
    )
    if (new.accepted, new.proposal) != (old.accepted, old.proposal):
        assert not _is_below(new.accepted, old.promised), fatal("an acceptor breaks a promise")


def _is_below(one: Ballot | None, other: Ballot | None) -> bool:
    """Return whether ``one < other``, where None is below all ballots."""
    return other is not None and (one is None or one < other)
