"""The messages about a catalog between a node and a sentinel.

Each message states everything that its sender knows and wants, so messages may be lost, repeated or
reordered.
"""

from __future__ import annotations

from dataclasses import dataclass

from sentrio.catalog.contents import Batch
from sentrio.catalog.topology import validate_shards
from sentrio.node.consensus.votes import Ballot, Vote


@dataclass(frozen=True, slots=True)
class NodeReport:
    """The entry that a node wants to have in the catalog. Any node may propose it.

    entry         the new value of the node's entry
    known         the current value, which ``entry`` replaces, or ""
    master_epoch  the epoch of the shard's record in which the node was promoted, or 0
    is_invited    whether the node may enter the catalog even if it was removed
    """

    node: str
    entry: str
    known: str
    master_epoch: int
    config_epoch: int
    is_invited: bool


@dataclass(frozen=True, slots=True)
class CatalogRequest:
    """A node's request to a sentinel.

    catalog     the catalog's ID
    node        the node's ID in the cluster
    known       a batch up to the node's epoch, with the changes that the sentinel is known
                to lack
    ballot      asks for a promise (phase 1 of Paxos)
    proposal    asks the sentinel to accept this batch as the next epoch (phase 2)
    unverified  an epoch that only one sentinel has reported and that the node is verifying,
                or 0 (:mod:`sentrio.node.consensus.corroboration`)

    ``refuted`` is the ID of a sentinel that has reported a false epoch, or "". ``is_broadcast``
    means that the node itself tells all other nodes of the epoch in ``known``.
    """

    catalog: str
    node: str
    known: Batch
    ballot: Ballot | None = None
    proposal: Batch | None = None
    report: NodeReport | None = None
    unverified: int = 0
    refuted: str = ""
    is_broadcast: bool = False

    def validate(self) -> None:
        """Raise ValueError if the proposal does not follow ``known``, or a shard is impossible."""
        if self.known.changes:
            validate_shards(self.known)
        if (proposal := self.proposal) is not None:
            if proposal.since not in (0, self.known.epoch) or proposal.epoch <= self.known.epoch:
                raise ValueError("the proposal is not for the next epoch")
            validate_shards(proposal)


@dataclass(frozen=True, slots=True)
class CatalogResponse:
    """A sentinel's response to a :class:`CatalogRequest`.

    voter       the sentinel's ID; a sentinel that loses its stored votes gets a new ID
    vote        the sentinel's vote; its ``record`` is a batch up to the sentinel's epoch, with
                the changes that the node lacks
    down        the IDs of the nodes that the sentinel considers down
    reports     the recent reports of all nodes; sent only with a Paxos promise (phase 1)
    is_open     whether the sentinel needs no password for this request
    unverified  copied from the request
    has_secret  whether the node has logged in with the cluster secret, which the sentinel also uses
    """

    catalog: str
    voter: str
    vote: Vote[Batch]
    down: tuple[str, ...] = ()
    reports: tuple[NodeReport, ...] = ()
    is_open: bool = False
    unverified: int = 0
    has_secret: bool = False

    def validate(self) -> None:
        """Raise ValueError if the entry of a shard is impossible."""
        for batch in (self.vote.record, self.vote.proposal):
            if batch is not None and batch.changes:
                validate_shards(batch)
