"""A node's access to the catalog's definitions (:mod:`sentrio.catalog.definitions`)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from sentrio.catalog.definitions import (
    MAX_DEFINITION_BYTES,
    PROPOSER_BITS,
    Definitions,
    Key,
    Proposal,
)
from sentrio.cluster.managed.sharing.scope import EVERYTHING, NO_PASSWORDS, NOTHING
from sentrio.node.engine.component import SLOW_TICK_SECONDS
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import ReplyError
from sentrio.node.replication.sync.confirmation import await_commit
from sentrio.node.server.tasks import TaskComponent

if TYPE_CHECKING:
    from sentrio.cluster.managed.catalog_changes import CatalogChanges
    from sentrio.cluster.managed.context import ManagedContext
    from sentrio.cluster.transactions.shard.component import ShardTransactions
    from sentrio.node.engine.session import Session
    from sentrio.node.server.server import Server


class Sharing(TaskComponent):
    """Proposes definitions to the catalog, and has this node apply the catalog's definitions.

    These definitions are directives, function libraries and the metadata of modules. Each callback
    in ``followers`` applies some kinds of them, and proposes the changes that this node has logged.
    A callback returns whether it has work left, and if so is called again at the next tick.
    """

    follows_load = True  # a request may have kept a definition from being applied

    def __init__(
        self,
        server: Server,
        cluster: ManagedContext,
        changes: CatalogChanges,
        transactions: ShardTransactions,
    ) -> None:
        super().__init__(server.engine)
        self.followers: list[Callable[[], bool]] = []
        # The directives that were set through a router, whether or not the catalog stores them.
        self.routed_directives: set[bytes] = set()
        self._server = server
        self._cluster = cluster
        self._changes = changes
        self._transactions = transactions
        self._proposer = int(server.run_id, 16) % (1 << PROPOSER_BITS)
        self._last_ms = 0  # the time in the latest version that this node has made
        self._is_behind = False  # whether a callback in `followers` has work left
        self._uncommitted: set[Proposal] = set()
        self._has_warned = False

    @property
    def definitions(self) -> Definitions:
        return self._cluster.machine.catalog.definitions

    @property
    def scope(self) -> str:
        """What this node shares via the sentinels' catalog: NOTHING, NO_PASSWORDS or EVERYTHING."""
        catalog = self._cluster.machine.catalog
        if not (self._cluster.state.catalog and self.is_trusted):
            return NOTHING
        return NO_PASSWORDS if catalog.is_open else EVERYTHING

    @property
    def is_trusted(self) -> bool:
        """Whether the sentinels' catalog is at least as well protected as this node.

        This matters because anyone who can write to the catalog can create users.
        """
        default = self.engine.users.default
        return not self._cluster.machine.catalog.is_open or (default.is_open and default.unlimited)

    @property
    def is_pending(self) -> bool:
        """Whether this node has changes that the sentinels' catalog lacks, or vice versa.

        Call :meth:`review` first.
        """
        return self._is_behind or bool(self.definitions.proposals)

    @property
    def may_log(self) -> bool:
        """Whether this node is a master that may change its shard's data now."""
        is_master = self._cluster.state.myself.is_master and not self._server.loading
        return is_master and self._transactions.may_log()

    # Applying the catalog's definitions (directives, libraries and module metadata).

    def tick(self, now_ns: int) -> None:
        self.review()

    def idle_time(self) -> float:
        return 0.0 if self._is_behind else SLOW_TICK_SECONDS

    def review(self) -> None:
        """Apply the catalog's settings, libraries and module metadata.

        The callbacks in ``followers`` do the work.
        """
        if not self._cluster.machine.catalog.epoch:
            self._is_behind = False
        elif not self.engine.propagation.in_unit:
            if not self.engine.suspension.defer_if_active(self.review):
                self._is_behind = any([follow() for follow in self.followers])  # noqa: C419

    def check_trust(self) -> bool:
        """Return :attr:`is_trusted`, and log the remedy when it is first found to be False."""
        if self.is_trusted:
            return True
        if not self._has_warned:
            self._has_warned = True
            self.engine.log.warning(
                "This node takes no settings, users and functions from the catalog, because it has "
                "a password and a sentinel has none. Give all servers a cluster-secret."
            )
        return False

    # Proposing changes to the catalog.

    def prepare(self, session: Session, argv: list[bytes], growth: int) -> bool:
        """Return True if a change may run now. Otherwise postpone it and return False.

        ``growth`` is how many bytes the change adds to the sentinels' catalog of shared settings.
        Raises ReplyError.
        """
        self.check_room(growth)
        if self._changes.prepare(session):
            return True
        assert session.running is not None
        self.engine.blocking.postpone(session, session.running, argv)
        return False

    def check_room(self, size: int) -> None:
        """Raise ReplyError unless the sentinels' catalog has room for ``size`` more bytes."""
        if size > 0 and self.definitions.size + size > MAX_DEFINITION_BYTES:
            raise ReplyError(refusals.CATALOG_IS_FULL)

    def make_version(self, key: Key) -> int:
        """Return a version later than the entry's current one and all that this node has issued.

        A version orders changes. It combines a time in milliseconds with the proposer's ID.
        """
        known_ms = max(self._last_ms, self.definitions.find_version(key) >> PROPOSER_BITS)
        self._last_ms = max(known_ms + 1, self.engine.keyspace.now)
        return self._last_ms << PROPOSER_BITS | self._proposer

    def has_made(self, version: int) -> bool:
        """Return whether this node issued the version (see :meth:`make_version`)."""
        return version % (1 << PROPOSER_BITS) == self._proposer

    def propose(self, proposals: Sequence[Proposal]) -> None:
        """Propose changes to the sentinels' catalog.

        They stay in ``definitions.proposals`` until the sentinels have decided on them.
        """
        self.definitions.propose(proposals)
        self._cluster.settle()

    def propose_logged(self, proposals: Sequence[Proposal]) -> None:
        """Propose changes that this master has logged, once they are committed.

        If the master is replaced before the commit, it proposes nothing. Proposals that are already
        pending are skipped.
        """
        known = {*self._uncommitted, *self.definitions.proposals}
        new = [each for each in proposals if each not in known]
        if new and self.spawn(self._propose_committed, new):
            self._uncommitted.update(new)

    async def _propose_committed(self, proposals: list[Proposal]) -> None:
        if await await_commit(self._cluster.sync):
            self.propose(proposals)
        self._uncommitted.difference_update(proposals)
