"""Keeps a replica from discarding its data when its master has restarted without that data.

A Redis replica resyncs from any server at its master's address. A Sentrio replica refuses an
automatic resync that would lose changes, so that it can be promoted instead: by sentinels, by its
cluster, or else by an operator. A resync is not automatic if one of those has chosen the master
since the link was last up.

A Sentrio master checks the replica's claim itself (:mod:`.restart`). Any other master is assumed to
have restarted if it offers a different history that is shorter than the replica's. Redis also does
that after it has loaded a complete append-only file. Where a refusal would need an operator, the
replica therefore goes by that master's INFO, too.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.client.info import count_keys
from sentrio.node.persistence.lineage import Position
from sentrio.node.replication.claim import Claim
from sentrio.node.replication.handshake import Behind, FullResync, ReplicaHandshake

if TYPE_CHECKING:
    from sentrio.node.client.address import Address
    from sentrio.node.replication.group import ReplicationGroup
    from sentrio.node.replication.supervision import Supervision
    from sentrio.node.server.server import Server

RECENT_NS: Final = 300_000_000_000
"""For how long after losing its link a replica marks its reported position as recent (`Claim`).
This period must cover the time that a restarted master needs to load its data.
"""


class Safeguard:
    """Decides whether a replica's data may be replaced."""

    def __init__(self, server: Server, supervision: Supervision, group: ReplicationGroup) -> None:
        # The replication ID of the data (empty if there is none), and the offset after the last
        # change. The replication offset may be higher because of pings and published messages.
        self.id = b""
        self.offset = 0
        self.is_refusing = False  # whether the last handshake showed that the master lacks data
        # Whether that master has also acknowledged writes since, which a promotion would lose.
        self._has_diverged = False
        # The configuration names another master than at the last start. That counts as REPLICAOF,
        # unless the master is empty: it may be the same one, under another name or address.
        self._has_new_master = False
        self._supervision = supervision
        self._group = group
        self._engine = server.engine
        self._clock = server.clock
        self._log = server.log
        self._is_automatic = True
        self._lost_ns: int | None = None  # When the link last broke; None if it has never been up.
        # The replication ID that was last refused. It stays refused even if its offset has grown
        # since.
        self._refused_id = b""
        server.loaded_hooks.append(self._begin)

    def protect(self, position: Position) -> None:
        """Record the position of the data to protect, after loading or when the link comes up."""
        self.id = position.id
        self.offset = position.offset
        self.is_refusing = self._has_new_master = False
        self._is_automatic = True

    def release(self) -> None:
        """Stop protecting the data, because it will be deleted or the server is now a master."""
        self.id = b""
        self.is_refusing = False

    def allow_resync(self) -> None:
        """Accept the next resync, even if it loses data."""
        self._is_automatic = False
        self.is_refusing = self._has_new_master = False

    def _begin(self) -> None:
        if self._group.has_new_master and self.needs_operator:
            self._has_new_master = True

    def note_disconnection(self) -> None:
        """Record the time at which the link to the master broke."""
        self._lost_ns = self._clock.monotonic_ns()

    @property
    def needs_operator(self) -> bool:
        """Whether neither sentinels nor a cluster would promote this replica."""
        return not self._supervision.is_active

    @property
    def wants_info(self) -> bool:
        """Whether the master's INFO decides, unless the master judges this replica's claim."""
        return self.needs_operator and bool(self.id) and self._is_automatic

    @property
    def awaits_promotion(self) -> bool:
        """Whether this replica refuses its master's data, and should replace that master."""
        return self.is_refusing and not self._has_diverged

    @property
    def _is_empty(self) -> bool:
        keyspace = self._engine.keyspace
        return not keyspace.count and not keyspace.libraries

    @property
    def _is_recent(self) -> bool:
        if self._lost_ns is None:
            return False
        return self.awaits_promotion or self._clock.monotonic_ns() - self._lost_ns < RECENT_NS

    def make_claim(self) -> Claim | None:
        """Return the position to report to the master, or None if any resync is accepted."""
        if not self.id or not self._is_automatic or self._has_new_master:
            return None
        group = self._group
        return Claim(
            Position(self.id, self.offset),
            self._is_recent,
            is_cache=self.needs_operator and group.is_cache,
            is_empty=self.needs_operator and self._is_empty,
            group=group.id if group.saved.master else "",
        )

    def accepts(self, handshake: ReplicaHandshake, master: Address) -> bool:
        """Return whether to go ahead with the resync that a finished handshake has led to.

        The resync is refused if the master lacks data that this replica has, unless
        :meth:`allow_resync` was called.
        """
        outcome = handshake.outcome
        lacks = isinstance(outcome, Behind) or (
            isinstance(outcome, FullResync)
            and not handshake.is_approved
            and self._is_loss(outcome, handshake.master_info)
        )
        if not lacks or not self._is_automatic:
            self.is_refusing = False
            return not isinstance(outcome, Behind)
        if isinstance(outcome, FullResync):
            self._refused_id = outcome.id
        has_diverged = isinstance(outcome, Behind) and outcome.has_diverged
        is_news = not self.is_refusing or has_diverged != self._has_diverged
        self.is_refusing, self._has_diverged = True, has_diverged
        if is_news:
            self._log.warning(self._explain_refusal(master))
        return False

    def _explain_refusal(self, master: Address) -> str:
        if self._has_diverged:
            remedy = "This replica keeps them, but the master has other data that it lacks."
        elif self.needs_operator:
            remedy = (
                "This replica keeps them. To continue with them, send it REPLICAOF NO ONE, and "
                "then make the master its replica."
            )
        else:
            remedy = "This replica keeps them, and waits to be promoted."
        command = f"REPLICAOF {master.host} {master.port}"
        return (
            f"The master {master} has restarted or been replaced, and lacks the data up to "
            f"{Position(self.id, self.offset)}. {remedy} To discard them instead, send this "
            f"replica {command if self._engine.cluster is None else 'CLUSTER REPLICATE'}."
        )

    def _is_loss(self, offer: FullResync, info: dict[str, str]) -> bool:
        """Return whether the offered full resync would lose changes of this replica.

        This check is for masters that do not check the replica's position themselves, like Redis.
        ``info`` is the master's INFO, if known. After a long disconnection, a lower offset alone
        does not count as a loss: a master that has restarted meanwhile counts its offset from 0
        again, but may have newer data.
        """
        if not self.id or not offer.id or offer.id == self.id:
            return False
        if offer.id == self._refused_id:
            return True
        if self.needs_operator and (self._group.is_cache or self._is_empty):
            return False
        if self._has_new_master:
            return bool(info) and not count_keys(info)
        if offer.offset >= max(self.offset, 1):
            return False
        if info and not count_keys(info):
            return True
        return self._is_recent and info.get("aof_enabled") != "1"
