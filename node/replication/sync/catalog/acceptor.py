"""The sentinel's side: stores the catalogs, as an acceptor of Paxos."""

from __future__ import annotations

from dataclasses import replace

from sentrio.node.replication.sync.catalog.contents import Batch, Catalog
from sentrio.node.replication.sync.catalog.messages import CatalogRequest
from sentrio.node.replication.sync.catalog.topology import CatalogTopology
from sentrio.node.replication.sync.machine.acceptor import cast_vote
from sentrio.node.replication.sync.machine.messages import Vote


class CatalogAcceptor:
    """A sentinel's copy of one catalog, and its vote on the next epoch.

    ``saved`` is an earlier result of :meth:`dump`. While ``unsaved`` is set, no response may be
    sent. The caller clears it when it saves the dump.
    """

    def __init__(self, saved: Vote[Batch] | None = None) -> None:
        self.catalog = Catalog()
        self.topology = CatalogTopology()
        self._vote: Vote[Batch] = Vote()  # its record is left out
        if saved is not None:
            self._learn(saved.record or Batch(0, 0, ()))
            self._vote = replace(saved, record=None)
        self.unsaved = False

    def handle(self, request: CatalogRequest) -> Vote[Batch]:
        """Learn the request's changes, vote if it asks for that, and return the vote."""
        self._learn(request.known)
        if request.known.epoch == self.catalog.epoch:
            vote = cast_vote(self._vote, request.ballot, request.proposal)
            self.unsaved |= vote != self._vote
            self._vote = vote
        return replace(self._vote, record=self.catalog.describe(request.known.epoch))

    def dump(self) -> Vote[Batch]:
        """Return all that must survive a crash."""
        return replace(self._vote, record=self.catalog.describe(since=0))

    def _learn(self, batch: Batch) -> None:
        epoch = self.catalog.epoch
        self.topology.apply(self.catalog.apply(batch))
        if self.catalog.epoch != epoch:
            self._vote = Vote()
            self.unsaved = True
