"""The node's side of Paxos: changes a record, or a catalog, by compare-and-set on its epoch.

The voters of a record decide on the next one, which may name other voters. The first record has no
predecessor, and needs all configured sentinels. So a node that has lost its files cannot start the
shard's records over while any sentinel remembers the shard.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from random import Random
from typing import Final, Generic, TypeVar

from sentrio.node.consensus.corroboration import Corroboration, Response
from sentrio.node.consensus.votes import Ballot, D, Vote
from sentrio.node.system.assertions import fatal

# The upper limit of the random backoff after losing to another node's higher ballot. The limit
# doubles with each further loss.
MAX_BACKOFF_MS: Final = 50
MAX_BACKOFF_DOUBLINGS: Final = 5
R = TypeVar("R", bound=Response)


class Proposer(Generic[D, R]):
    """The Paxos proposer for the record that follows ``base``. Each epoch gets a new instance.

    ``ballot`` and ``proposal`` are to be sent to the sentinels. ``own`` is the value that this node
    has proposed. That value may be decided at any later time, even after its ballot has lost. So
    ``own`` never changes once it is set, and the node keeps proposing until it knows the outcome.
    """

    def __init__(
        self,
        base: D | None,
        sentinels: tuple[str, ...],
        run: str,
        random: Random,
        is_same: Callable[[D, D], bool] = operator.eq,
    ) -> None:
        self.base = base
        self.claims = Corroboration(base, is_same)
        self.sentinels = sentinels  # the configured addresses
        self.ballot: Ballot | None = None
        self.proposal: D | None = None
        self.own: D | None = None
        # Set by FAILOVER ACCEPT-LOSS. A unanimous vote of the configured sentinels then counts as a
        # quorum, even if they are not the voters that `base` lists.
        self.is_forced = False
        self.backoff = MAX_BACKOFF_MS
        self.retry_at = 0  # no new ballot before this time
        self._run = run
        self._random = random
        self._round = 0  # the highest ballot round seen
        self._defeats = 0
        # The last response of each sentinel in this epoch, and when it arrived, by address.
        self._responses: dict[str, tuple[R, int]] = {}

    def receive(self, sentinel: str, response: R, now: int) -> D | None:
        """Process a sentinel's response. Return a decided record newer than ``base``, or None."""
        vote: Vote[D] = response.vote
        epoch = 0 if self.base is None else self.base.epoch
        claimed = self.claims.receive(sentinel, response, self.sentinels, now)
        assert claimed is None or claimed.epoch > epoch, fatal("an epoch is decided twice")
        if claimed is not None or vote.epoch != epoch:
            return claimed
        self._responses[sentinel] = (response, now)
        if vote.accepted and self._has_quorum(lambda other: other.accepted == vote.accepted):
            self._check_quorum(
                [r for r in self._list_responses() if r.vote.accepted == vote.accepted]
            )
            return vote.proposal
        if vote.promised is not None:
            self._round = max(self._round, vote.promised.round)
            if self.ballot is not None and vote.promised > self.ballot:
                self.ballot = self.proposal = None
                limit = self.backoff << min(self._defeats, MAX_BACKOFF_DOUBLINGS)
                self.retry_at = now + self._random.randrange(limit)
                self._defeats += 1
        return None

    def prepare_early(self) -> None:
        """Ask for promises before there is a value, so that proposing one takes only phase 2.

        The ballot is below all regular ones, so these promises never delay another proposer.
        """
        self.ballot = Ballot(0, self._run)

    def advance(self, wanted: D | None, prepare: Callable[[D], bool], now: int) -> bool:
        """Take the next Paxos step for ``wanted``. Return whether there is a new request to send.

        ``prepare`` is called before ``wanted`` is first proposed, and can veto the proposal by
        returning False.
        """
        if wanted is None and self.own is None and self.proposal is None:
            if self.ballot is not None and self.ballot.round:  # an early ballot is kept
                self.ballot = None
            return False
        if self.ballot is None:
            if now < self.retry_at:
                return False
            self._round += 1
            self.ballot = Ballot(self._round, self._run)
            return True
        if self.proposal or not self._has_quorum(lambda vote: vote.promised == self.ballot):
            return False
        self.proposal = self._find_accepted()
        if self.proposal is None:
            if self.own is None and wanted is not None and prepare(wanted):
                self.own = wanted
            self.proposal = self.own
        if self.proposal is not None:
            self._check_proposal(self.proposal)
        return self.proposal is not None

    def _check_proposal(self, proposal: D) -> None:
        """Assert that a proposal cannot replace a value that a lower ballot may have decided."""
        assert self.base is None or proposal.epoch > self.base.epoch, fatal(
            "a proposal is outdated"
        )
        promises = [r for r, _ in self._responses.values() if r.vote.promised == self.ballot]
        self._check_quorum(promises)
        highest = max((r.vote.accepted for r in promises if r.vote.accepted), default=None)
        if highest is not None:
            values = [r.vote.proposal for r in promises if r.vote.accepted == highest]
            assert proposal in values, fatal("a proposal ignores a value that may be decided")

    def _check_quorum(self, responses: list[R]) -> None:
        """Assert that the responses are from most voters, or from all sentinels if that counts."""
        agreeing = {response.voter for response in responses}
        voters = set(() if self.base is None else self.base.voters)
        if len(voters & agreeing) <= len(voters - agreeing):
            assert self.base is None or self.is_forced, fatal("a minority counts as a quorum")
            assert len(agreeing) >= len(self.sentinels), fatal(
                "a vote that must be unanimous is not"
            )

    def _find_accepted(self) -> D | None:
        """Return the accepted value with the highest ballot, which Paxos must propose again."""
        votes: list[Vote[D]] = [response.vote for response, _ in self._responses.values()]
        accepted = {
            v.accepted: v.proposal for v in votes if v.accepted and v.promised == self.ballot
        }
        return accepted[max(accepted)] if accepted else None

    def _has_quorum(self, agrees: Callable[[Vote[D]], bool]) -> bool:
        agreeing = {r.voter for r in self._list_responses() if agrees(r.vote)}
        if self.base is not None:
            voters = self.base.voters
            if 2 * len(agreeing.intersection(voters)) > len(voters):
                return True
        return (self.base is None or self.is_forced) and 0 < len(agreeing) == len(self.sentinels)

    def _list_responses(self, since: int | None = None) -> list[R]:
        return [
            response
            for sentinel, (response, at) in self._responses.items()
            if sentinel in self.sentinels and (since is None or at >= since)
        ]

    # Queries about the sentinels' responses.

    def list_voters(self) -> tuple[str, ...]:
        """Return the IDs of the configured sentinels, or () unless all have answered."""
        if len(self._responses) < len(self.sentinels):
            return ()
        voters = sorted({response.voter for response in self._list_responses()})
        return tuple(voters) if len(voters) == len(self.sentinels) else ()

    def count_voters(self, since: int) -> int:
        """Return how many of the sentinels that may vote have answered since the time ``since``."""
        answered = {response.voter for response in self._list_responses(since)}
        return len(answered if self.base is None else answered.intersection(self.base.voters))

    def has_lost_voters(self) -> bool:
        """Return whether too many sentinels have lost their state for the rest to form a quorum.

        A sentinel that loses its state gets a new ID, which ``base`` does not list as a voter.
        """
        if self.base is None:
            return False
        voters = self.base.voters
        replaced = sum(response.voter not in voters for response in self._list_responses())
        return replaced > 0 and 2 * (len(self.sentinels) - replaced) <= len(voters)
