"""The sentinel's side: stores the catalogs, as an acceptor of Paxos."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from sentrio.node.replication.sync.catalog.contents import Batch, Catalog
from sentrio.node.replication.sync.catalog.messages import CatalogRequest, NodeReport
from sentrio.node.replication.sync.catalog.topology import CatalogTopology
from sentrio.node.replication.sync.machine.acceptor import cast_vote
from sentrio.node.replication.sync.machine.codec import decode, encode
from sentrio.node.replication.sync.machine.messages import Vote

REPORT_VALIDITY_MS: Final = 5_000


class CatalogAcceptor:
    """A sentinel's copy of one catalog, and its vote on the next epoch.

    ``saved`` is an earlier result of :meth:`dump`. While ``unsaved`` is set, no response may be
    sent. The caller clears it when it saves the dump. Raises ValueError if ``saved`` is malformed.
    """

    def __init__(self, saved: str = "") -> None:
        self.catalog = Catalog()
        self.topology = CatalogTopology()
        self._vote: Vote[Batch] = Vote()  # its record is left out
        self._reports: dict[str, tuple[NodeReport, int]] = {}  # by node, with their arrival
        self._dump = saved  # "": outdated
        if saved:
            vote = decode(Vote[Batch], saved)
            self._learn(vote.record or Batch(0, 0, ()))
            self._vote = replace(vote, record=None)
        self.unsaved = False

    def handle(self, request: CatalogRequest) -> Vote[Batch]:
        """Learn the request's changes, vote if it asks for that, and return the vote."""
        self._learn(request.known)
        if request.known.epoch == self.catalog.epoch:
            vote = cast_vote(self._vote, request.ballot, request.proposal)
            if vote != self._vote:
                self._set_vote(vote)
        return replace(self._vote, record=self.catalog.describe(request.known.epoch))

    def exchange_reports(self, request: CatalogRequest, now: int) -> tuple[NodeReport, ...]:
        """Note a request's report. Return all reports if its node is about to propose."""
        self._reports.pop(request.node, None)
        if request.report is not None:
            self._reports[request.node] = (request.report, now)
        if request.ballot != self._vote.promised or request.ballot is None or request.proposal:
            return ()
        since = now - REPORT_VALIDITY_MS
        self._reports = {node: each for node, each in self._reports.items() if each[1] > since}
        return tuple(report for report, _ in self._reports.values())

    def dump(self) -> str:
        """Return all that must survive a crash, as one line."""
        if not self._dump:
            self._dump = encode(replace(self._vote, record=self.catalog.describe(since=0))).decode()
        return self._dump

    def _learn(self, batch: Batch) -> None:
        epoch = self.catalog.epoch
        self.topology.apply(self.catalog.apply(batch))
        if self.catalog.epoch != epoch:
            self._set_vote(Vote())

    def _set_vote(self, vote: Vote[Batch]) -> None:
        self._vote = vote
        self._dump = ""
        self.unsaved = True
