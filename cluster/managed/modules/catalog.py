"""The revision of the modules' metadata that the catalog stores, and that each master follows.

A master also creates revisions by itself: when it is flushed, when it owns all slots, and in a
transaction over all shards. It proposes such a revision to the catalog once it is committed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from sentrio.catalog.definitions import MODULES, Proposal
from sentrio.cluster.managed.catalog_changes import CONFIRMATION_TIMEOUT_MS
from sentrio.cluster.managed.modules.retries import ShardUnavailable
from sentrio.node.module_api.metadata import INITIAL, Metadata, Revision, parse_revision
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import ReplyError
from sentrio.node.replication.sync.protocol.timing import DECISION_TIMEOUT_MS

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster

KEY: Final = MODULES, b""
POLL_SECONDS: Final = 0.005


class CatalogedMetadata:
    """Keeps this node's metadata of modules in sync with the catalog's entry for it.

    The version of that entry is the version of the revision that it holds.
    """

    def __init__(self, cluster: ManagedCluster, metadata: Metadata) -> None:
        self._cluster = cluster
        self._sharing = cluster.sharing
        self._metadata = metadata
        self._parsed = INITIAL
        self._proposed = INITIAL  # this node's last proposal, which need not be parsed again
        self._sharing.followers.append(self._follow)

    @property
    def revision(self) -> Revision:
        """The revision in this node's copy of the catalog, or the initial one.

        A revision is a snapshot of the modules' metadata. The sentinels store the catalog.
        """
        entry = self._sharing.definitions.find(KEY)
        if entry is None:
            return INITIAL
        if entry.version == self._metadata.revision.version:
            self._parsed = self._metadata.revision  # a version is never given to two revisions
        elif entry.version == self._proposed.version:
            self._parsed = self._proposed
        elif entry.version != self._parsed.version:
            try:
                self._parsed = parse_revision(entry.content)
            except ValueError:
                return INITIAL
        return self._parsed

    def _follow(self) -> bool:
        if self._cluster.transactions.participant.locks.is_shard_exclusive():
            return True  # the transaction may be changing the metadata
        own, decided = self._metadata.revision, self.revision
        myself = self._cluster.state.myself
        if own.version == decided.version or not myself.is_master:
            return False
        if own.version > decided.version and not myself.slot_count:
            # A master without slots proposes nothing, since it may have been replaced before its
            # revision of the modules' metadata was committed.
            return False
        if self._sharing.may_log and own.version < decided.version:
            self._metadata.adopt(decided)
            return False
        if self._sharing.may_log:
            self._sharing.propose_logged([Proposal(KEY, own.version, own.encode(), own.version)])
        return True

    async def await_quorum(self) -> None:
        """Wait until a majority of the sentinels answers. Raises ReplyError after a timeout."""
        cluster = self._cluster
        deadline = cluster.now() + DECISION_TIMEOUT_MS
        while True:
            cluster.machine.now = cluster.now()
            if cluster.machine.catalog.has_quorum:
                return
            if cluster.now() > deadline:
                raise ReplyError(refusals.CATALOG_HAS_NO_QUORUM)
            cluster.machine.catalog.expedite()
            cluster.settle()
            await trio.sleep(POLL_SECONDS)

    def check_room(self, revision: Revision) -> None:
        """Raise ReplyError if the modules' metadata is too large for the sentinels' catalog."""
        self._sharing.check_room(revision.measure() - self.revision.measure())

    async def propose(self, revision: Revision) -> None:
        """Propose a revision, and wait until the catalog has accepted it or a competing revision.

        A revision is a snapshot of the modules' metadata. Raises ShardUnavailable.
        """
        proposal = Proposal(KEY, revision.version, revision.encode(), revision.lineage[1])
        definitions, self._proposed = self._sharing.definitions, revision
        if proposal not in definitions.proposals:
            self._sharing.propose([proposal])
        deadline = self._cluster.now() + CONFIRMATION_TIMEOUT_MS
        while proposal in definitions.proposals:
            if self._cluster.now() > deadline:
                raise ShardUnavailable("no majority of sync-sentinels answers")
            await trio.sleep(POLL_SECONDS)
