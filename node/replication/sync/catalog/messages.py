"""The messages about a catalog between a node and a sentinel.

Each states all that its sender knows and wants, so messages may be lost, repeated or reordered.
"""

from __future__ import annotations

from dataclasses import dataclass

from sentrio.node.replication.sync.catalog.contents import Batch
from sentrio.node.replication.sync.machine.messages import Ballot, Vote


@dataclass(frozen=True, slots=True)
class NodeReport:
    """What a node wants the catalog to say about it. Any node may propose that for it.

    entry           the value of its entry
    known           the value that this replaces, or ""
    master_epoch    the epoch of its shard's record in which it was promoted, or 0
    slots           as ``0-5,7-7``; those of its shard, if the catalog does not list that
    is_invited      it may enter the catalog even if it was removed
    """

    node: str
    entry: str
    known: str
    master_epoch: int
    config_epoch: int
    slots: str
    is_invited: bool


@dataclass(frozen=True, slots=True)
class CatalogRequest:
    """A node's request.

    catalog     the catalog's ID
    node        the node's ID in the cluster
    known       ends at the node's epoch, and has the changes that the sentinel is known to lack
    ballot      asks for a promise (phase 1 of Paxos)
    proposal    asks the sentinel to accept it as the next batch (phase 2)
    unverified  see :mod:`..machine.corroboration`, also for ``refuted``
    """

    catalog: str
    node: str
    known: Batch
    ballot: Ballot | None = None
    proposal: Batch | None = None
    report: NodeReport | None = None
    unverified: int = 0
    refuted: str = ""


@dataclass(frozen=True, slots=True)
class CatalogResponse:
    """A sentinel's response.

    voter       its ID, which it loses together with its votes
    vote        its ``record`` ends at the sentinel's epoch, and has the changes that the node lacks
    down        the IDs of the nodes that the sentinel considers down
    reports     the recent ones of all nodes, with a promise
    is_open     the sentinel needs no password for this request
    unverified  as in the request
    """

    catalog: str
    voter: str
    vote: Vote[Batch]
    down: tuple[str, ...] = ()
    reports: tuple[NodeReport, ...] = ()
    is_open: bool = False
    unverified: int = 0
