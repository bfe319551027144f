"""Verification of a sentinel's report of a newer decision than the node knows.

Such a report is a *claim*. One sentinel's claim is not enough, since its state may be damaged, and
a false record or catalog makes nodes delete data. A claim is trusted as soon as a second sentinel
has learned or accepted the same value, which is the usual case.

Otherwise the claim is unverified, and the node asks all sentinels again. Every decided value was
accepted by a majority of the voters. So if a majority then knows nothing of the value, the claim is
refuted, and its sentinel is told to discard its state.

A true claim may be neither corroborated nor refuted, if the other sentinel that accepted the value
is lost. Such a claim is trusted once all sentinels have answered, or once a majority has answered
and ``MAX_UNVERIFIED_MS`` has passed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Generic, Protocol

from sentrio.node.consensus.votes import D, Vote

MAX_UNVERIFIED_MS: Final = 2_000


class Response(Protocol):
    """A sentinel's response."""

    @property
    def voter(self) -> str:
        """The sentinel's ID."""

    @property
    def vote(self) -> Vote[Any]:
        """The Paxos state that the sentinel stores."""

    @property
    def unverified(self) -> int:
        """The epoch that the node was verifying when it sent the request, echoed back.

        If it equals the epoch that another sentinel claims to be decided, this response was sent
        after the node had seen that claim.
        """


class Corroboration(Generic[D]):
    """Verifies sentinels' claims that a newer value than ``base`` has been decided.

    ``is_same`` compares two values of the same epoch. Requests to the sentinels carry two
    attributes of this object: ``unverified``, the epoch of the claim being verified or 0, and
    ``refuted``, the ID of a sentinel whose claim is false or "".
    """

    def __init__(self, base: D | None, is_same: Callable[[D, D], bool]) -> None:
        self.unverified = 0
        self.refuted = ""
        self._base = base
        self._is_same = is_same
        self._claimed_at = 0
        self._responses: dict[str, Response] = {}  # each sentinel's last response, by address

    def receive(
        self, sentinel: str, response: Response, sentinels: tuple[str, ...], now: int
    ) -> D | None:
        """Process a sentinel's response. Return a newer value that can be trusted, or None.

        ``sentinel`` is the sender's address, and ``sentinels`` are all configured addresses.
        """
        self._responses[sentinel] = response
        epoch = 0 if self._base is None else self._base.epoch
        responses = [each for name, each in self._responses.items() if name in sentinels]
        claims = [r for r in responses if r.vote.epoch > epoch and r.voter != self.refuted]
        claims.sort(key=lambda claim: claim.vote.epoch)
        for claim in reversed(claims):
            value: D = claim.vote.record  # type: ignore[assignment]
            if any(r.voter != claim.voter and self._supports(r, value) for r in responses):
                return value
        if not claims:
            self.unverified = 0
            return None
        if claims[0].vote.epoch != self.unverified:
            self.unverified, self._claimed_at = claims[0].vote.epoch, now
        answers = [r for r in responses if r.unverified == self.unverified or r in claims]
        if self._is_refuted(answers):
            self.refuted, self.unverified = claims[0].voter, 0
            return None
        if len({each.voter for each in claims if each.vote.epoch == self.unverified}) > 1:
            return None  # two sentinels contradict each other
        # After the timeout, a majority of responses is enough, even if some of them were sent
        # before the node asked about the claim.
        is_overdue = now - self._claimed_at >= MAX_UNVERIFIED_MS and 2 * len(responses) > len(
            sentinels
        )
        is_answered = len(answers) == len(sentinels) and len(claims) == 1
        return claims[0].vote.record if is_answered or is_overdue else None

    def _supports(self, response: Response, claimed: D) -> bool:
        return any(
            value is not None and value.epoch == claimed.epoch and self._is_same(value, claimed)
            for value in (response.vote.record, response.vote.proposal)
        )

    def _is_refuted(self, answers: list[Response]) -> bool:
        base = self._base
        if base is None:
            return False
        # A claim that a newer value was decided is refuted if most voting sentinels know nothing of
        # it. A sentinel that has accepted a change of voters does not count: the change may have
        # been decided, and the new voters may have made further decisions without the old voters.
        denying = {
            each.voter
            for each in answers
            if each.vote.epoch <= base.epoch
            and (each.vote.proposal is None or each.vote.proposal.voters == base.voters)
        }
        return 2 * len(denying.intersection(base.voters)) > len(base.voters)
