"""The node's side of the catalog: keeps a copy up to date, and proposes changes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from random import Random
from typing import Final

from sentrio.catalog.contents import Batch, Catalog, Changes
from sentrio.catalog.messages import (
    CatalogRequest,
    CatalogResponse,
    NodeReport,
)
from sentrio.catalog.topology import CatalogTopology, ShardEntry, TopologyDraft
from sentrio.node.consensus.proposer import MAX_BACKOFF_MS, Proposer
from sentrio.node.replication.sync.protocol.state import generate_id
from sentrio.node.replication.sync.protocol.timing import DECISION_TIMEOUT_MS, FAST_POLL_MS
from sentrio.node.system.assertions import fatal

RESPONSE_VALIDITY_MS: Final = DECISION_TIMEOUT_MS
"""How long a sentinel's response counts as its current opinion."""
# A rewritten catalog skips this many epochs, so that it also replaces the copy of a node that was
# cut off during the recovery, and that knew a few more decisions than the others.
RECOVERY_EPOCHS: Final = 1_000_000
# How long a node keeps requesting an epoch that another node or a sentinel has announced, before it
# relies on its regular polls again.
FETCH_TIMEOUT_MS: Final = RESPONSE_VALIDITY_MS
# Extra Paxos backoff per competing proposer, so that one proposer succeeds even in a large cluster.
BACKOFF_MS_PER_NODE: Final = 5


class CatalogFollower:
    """One node's copy of the catalog with the ID ``id``. Times are monotonic milliseconds.

    ``send`` is called with a sentinel's address and a request, which may be lost. The caller calls
    :meth:`advance` after each event, and when ``deadline`` is reached.

        report            The entry that this node wants for itself. It is sent with each request.
        contenders        How many nodes may be proposing at the same time.
        is_importing      Whether slots are arriving one by one, each with a change of its own. The
                          node then has links to all others, on which it announces these changes.
        unanswered_since  The time of the first poll that no majority has answered yet, or 0.
        is_unannounced    Whether this node was the first to see the current epoch decided, and too
                          few sentinels have learned the decision yet.
        must_announce     Set when the sentinels have learned a new epoch from this node. The
                          caller then notifies the other nodes, and clears the flag.
    """

    def __init__(
        self, id: str, node: str, send: Callable[[str, CatalogRequest], None], random: Random
    ) -> None:
        self.id = id
        self.catalog = Catalog()
        self.sentinels: tuple[str, ...] = ()
        self.report: NodeReport | None = None
        self.contenders = 1
        self.is_importing = False
        self.deadline = 0
        self.unanswered_since = 0
        self.is_unannounced = False
        self.must_announce = False
        self._node = node
        self._send = send
        self._random = random
        self._run = generate_id(random)
        self._proposer = self._make_proposer()
        # Each sentinel's last response and its arrival time, by address.
        self._responses: dict[str, tuple[CatalogResponse, int]] = {}
        # The epochs of the sentinels that are behind this copy, by address.
        self._lagging: dict[str, int] = {}
        self._polled_at = 0
        self._fetched_at = 0
        # An epoch that another node or a sentinel has announced. This node tries to fetch it until
        # `_announced_until`.
        self._announced_epoch = 0
        self._announced_until = 0
        self._must_fetch = False

    # Handling responses, announcements and timers.

    def receive(self, sentinel: str, response: CatalogResponse, now: int) -> Changes:
        """Process the response of the sentinel at this address. Return what has changed."""
        if response.catalog != self.id or sentinel not in self.sentinels:
            return {}
        catalog = self.catalog
        self._responses[sentinel] = (response, now)
        decided = self._proposer.receive(sentinel, response, now)
        changes = {} if decided is None else self._learn(decided)
        if response.vote.epoch >= catalog.epoch:
            self._lagging.pop(sentinel, None)
        elif self._lagging.get(sentinel) != response.vote.epoch:
            self._lagging[sentinel] = response.vote.epoch
            self._request(sentinel)
        if self.has_quorum(self.unanswered_since):
            self.unanswered_since = 0
        # A sentinel that has been replaced never catches up, and so must not count.
        lagging = self._lagging.keys() & self.sentinels
        if self.is_unannounced and 2 * len(lagging) < len(self.sentinels):
            self.is_unannounced = False
            self.must_announce = True
        return changes

    def _learn(self, batch: Batch) -> Changes:
        epoch = self.catalog.epoch
        changes = self.catalog.apply(batch)
        if self.catalog.epoch == epoch:
            return {}
        self._proposer = self._make_proposer()
        if all(each.vote.epoch <= epoch for each, _ in self._responses.values()):
            # A majority has accepted the batch, but no sentinel knows of the decision. Tell them.
            self.is_unannounced = True
            if self.is_importing:
                self._proposer.prepare_early()
            for sentinel in self.sentinels:
                self._lagging.setdefault(sentinel, epoch)
                self._request(sentinel)
        return changes

    def note_epoch(self, epoch: int, now: int) -> None:
        """Fetch the changes up to an epoch that a sentinel or another node has announced.

        Only the sentinels' responses change the copy, so a false announcement costs at most a few
        requests.
        """
        if epoch > self.catalog.epoch and not (
            epoch <= self._announced_epoch and now < self._announced_until
        ):
            self._announced_epoch, self._announced_until = epoch, now + FETCH_TIMEOUT_MS
            self._must_fetch = True

    def advance(self, wanted: Batch | None, interval: int, now: int) -> None:
        """Take the next Paxos step for the batch ``wanted``, if any, and send any due requests.

        ``interval`` is the longest time between two polls of all sentinels.
        """
        proposer = self._proposer
        if wanted is not None and wanted.since:
            assert wanted.since == self.catalog.epoch == wanted.epoch - 1, fatal("a stale proposal")
        elif wanted is not None:
            assert wanted.epoch > self.catalog.epoch, fatal("a catalog is replaced by an older one")
            proposer.is_forced = True
        assert wanted is None or wanted.voters, fatal("no sentinel could decide the next epoch")
        proposer.sentinels = self.sentinels
        proposer.backoff = MAX_BACKOFF_MS + self.contenders * BACKOFF_MS_PER_NODE
        retry = FAST_POLL_MS + self.contenders * BACKOFF_MS_PER_NODE
        is_new = proposer.advance(wanted, lambda _: True, now)
        is_behind = self.is_behind(now)
        due = self._polled_at + interval
        has_value = not (wanted is None and proposer.own is None and proposer.proposal is None)
        is_proposing = (has_value and proposer.ballot is not None) or self.is_unannounced
        is_verifying = bool(proposer.claims.unverified)
        if is_proposing:
            due = min(due, self._polled_at + retry)
        elif (is_behind and not self._must_fetch) or is_verifying:
            due = min(due, max(self._polled_at, self._fetched_at) + retry)
        if is_new or now >= due:
            self._poll(now)
            is_waiting = is_behind or is_proposing or is_verifying
            due = now + min(interval, retry if is_waiting else interval)
        elif is_behind and self._must_fetch:
            self._fetch(now)
            due = min(due, now + retry)
        if not (is_behind or is_proposing or is_verifying):
            due += interval // 10  # a routine poll can share the wake-up of a later tick
        self.deadline = min(due, proposer.retry_at) if proposer.retry_at > now else due

    def _poll(self, now: int) -> None:
        self._polled_at = now
        self._must_fetch = False
        self.unanswered_since = self.unanswered_since or now
        for sentinel in self.sentinels:
            self._request(sentinel)

    def _fetch(self, now: int) -> None:
        """Request the new changes from two random sentinels.

        All nodes fetch at the same time, so asking every sentinel would cause too much load.
        """
        self._fetched_at = now
        self._must_fetch = False
        answering = [name for name, (_, at) in self._responses.items() if at >= self._polled_at]
        candidates = answering if len(answering) > 1 else self.sentinels
        for sentinel in self._random.sample(candidates, min(2, len(candidates))):
            self._request(sentinel)

    def _request(self, sentinel: str) -> None:
        catalog, proposer = self.catalog, self._proposer
        known = catalog.describe(self._lagging.get(sentinel, catalog.epoch))
        request = CatalogRequest(
            self.id,
            self._node,
            known,
            proposer.ballot,
            proposer.proposal,
            self.report,
            proposer.claims.unverified,
            proposer.claims.refuted,
            self.is_importing and self.is_unannounced,
        )
        self._send(sentinel, request)

    def _make_proposer(self) -> Proposer[Batch, CatalogResponse]:
        catalog = self.catalog
        base = catalog.describe(catalog.epoch) if catalog.epoch else None
        return Proposer(base, self.sentinels, self._run, self._random, catalog.have_same_effect)

    # Conclusions from the sentinels' responses.

    @property
    def own_proposal(self) -> Batch | None:
        """The batch that this node has proposed for the next epoch, and can no longer change."""
        return self._proposer.own

    @property
    def is_open(self) -> bool:
        """Whether any sentinel accepts catalog requests without a password."""
        responses = self._responses
        return any(responses[name][0].is_open for name in self.sentinels if name in responses)

    @property
    def has_secret(self) -> bool:
        """Whether all sentinels have answered, and share the cluster secret with this node."""
        found = [self._responses.get(name) for name in self.sentinels]
        return all(each and each[0].has_secret for each in found)

    @property
    def is_current(self) -> bool:
        """Whether a majority has answered, and no sentinel has reported a later epoch."""
        found = [self._responses[name][0] for name in self._responses.keys() & self.sentinels]
        return self.has_quorum(0) and all(each.vote.epoch <= self.catalog.epoch for each in found)

    def list_lagging(self, epoch: int) -> list[str]:
        """Return the addresses of the sentinels that are not known to have reached ``epoch``."""
        found = {name: self._responses.get(name) for name in self.sentinels}
        return [name for name, each in found.items() if not each or each[0].vote.epoch < epoch]

    def is_behind(self, now: int) -> bool:
        """Return whether this node is fetching an epoch that has been announced."""
        return self.catalog.epoch < self._announced_epoch and now < self._announced_until

    def has_quorum(self, since: int) -> bool:
        """Return whether a majority of the voting sentinels has answered since time ``since``."""
        return 2 * len(self._list_voters(since)) > len(self.catalog.voters)

    def reaches(self, voters: tuple[str, ...]) -> bool:
        """Return whether the configured sentinels last answered as a majority of ``voters``."""
        found = {self._responses[name][0].voter for name in self._responses.keys() & self.sentinels}
        return 2 * len(found.intersection(voters)) > len(voters)

    def list_down(self, now: int) -> set[str] | None:
        """Return the nodes that most voting sentinels consider down, or None if too few answer."""
        responses = self._list_voters(now - RESPONSE_VALIDITY_MS).values()
        voters = len(self.catalog.voters)
        if 2 * len(responses) <= voters:
            return None
        counts = Counter(name for response in responses for name in response.down)
        return {name for name, count in counts.items() if 2 * count > voters}

    def list_reports(self, now: int) -> list[NodeReport]:
        """Return each node's :class:`NodeReport`, as recently relayed by the voting sentinels."""
        responses = self._list_voters(now - RESPONSE_VALIDITY_MS).values()
        return list({each.node: each for r in responses for each in r.reports}.values())

    @property
    def is_lost(self) -> bool:
        """Whether all sentinels have answered, and they include no majority of the voters.

        That is also the case for a catalog that has never been written.
        """
        found = [self._responses.get(name) for name in self.sentinels]
        is_answered = all(each and each[0].vote.epoch <= self.catalog.epoch for each in found)
        return is_answered and not self.reaches(self.catalog.voters)

    def draft_bootstrap(
        self, shards: Mapping[str, ShardEntry], is_alone: bool, users: Changes
    ) -> Batch | None:
        """Return the batch that writes a new or lost catalog, or None unless :attr:`is_lost`.

        ``shards`` replace all shards of this copy, whose other entries are kept. ``users`` are
        added to them. ``is_alone`` means that no other node can have a copy. All sentinels must
        accept the batch, and become voters.
        """
        voters = self._proposer.list_voters()
        if not (self.is_lost and self.reaches(voters)):
            return None
        epoch = self.catalog.epoch + (1 if is_alone else RECOVERY_EPOCHS)
        topology = CatalogTopology()
        topology.apply(self.catalog.entries)
        draft = TopologyDraft(topology)
        draft.shards = {name: entry._replace(fence=epoch) for name, entry in shards.items()}
        entries = self.catalog.entries | draft.list_changes() | users
        changes: Changes = {key: value for key, value in entries.items() if value is not None}
        return Batch(0, epoch, voters, changes)

    def _list_voters(self, since: int) -> dict[str, CatalogResponse]:
        voters = self.catalog.voters
        return {
            response.voter: response
            for response, at in self._responses.values()
            if at >= since and response.voter in voters
        }
