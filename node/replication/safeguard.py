"""Keeps a replica from discarding its data when its master has restarted without that data.

A Redis replica resyncs from any server at its master's address. Under sentinels or in a cluster, a
Sentrio replica refuses an automatic resync that would lose changes, so that the replica can be
promoted instead. A resync is not automatic if an operator, a sentinel or the cluster has chosen the
master since the link was last up.

A Sentrio master checks the replica's claim itself (:mod:`.restart`). Any other master is assumed to
have restarted if it offers a different history that is shorter than the replica's.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.persistence.lineage import Position
from sentrio.node.replication.claim import Claim
from sentrio.node.replication.handshake import Behind, FullResync, ReplicaHandshake

if TYPE_CHECKING:
    from sentrio.node.replication.supervision import Supervision
    from sentrio.node.system.clock import Clock
    from sentrio.node.system.log import Log

RECENT_NS: Final = 300_000_000_000
"""For how long after losing its link a replica marks its reported position as recent (`Claim`).
This period must cover the time that a restarted master needs to load its data.
"""


class Safeguard:
    """Decides whether a replica's data may be replaced."""

    def __init__(self, supervision: Supervision, clock: Clock, log: Log) -> None:
        # The replication ID of the data (empty if there is none), and the offset after the last
        # change. The replication offset may be higher because of pings and published messages.
        self.id = b""
        self.offset = 0
        self.is_refusing = False  # whether the last handshake showed that the master lacks data
        self._supervision = supervision
        self._clock = clock
        self._log = log
        self._is_automatic = True
        self._lost_ns: int | None = None  # When the link last broke; None if it has never been up.
        # The replication ID that was last refused. It stays refused even if its offset has grown
        # since.
        self._refused_id = b""

    def protect(self, position: Position) -> None:
        """Record the position of the data to protect, after loading or when the link comes up."""
        self.id = position.id
        self.offset = position.offset
        self.is_refusing = False
        self._is_automatic = True

    def release(self) -> None:
        """Stop protecting the data, because it will be deleted or the server is now a master."""
        self.id = b""
        self.is_refusing = False

    def allow_resync(self) -> None:
        """Accept the next resync, even if it loses data."""
        self._is_automatic = False
        self.is_refusing = False

    def note_disconnection(self) -> None:
        """Record the time at which the link to the master broke."""
        self._lost_ns = self._clock.monotonic_ns()

    @property
    def _is_recent(self) -> bool:
        if self._lost_ns is None:
            return False
        return self.is_refusing or self._clock.monotonic_ns() - self._lost_ns < RECENT_NS

    def make_claim(self) -> Claim | None:
        """Return the position to report to the master, or None if any resync is accepted."""
        if self.id and self._is_automatic and self._supervision.is_active:
            return Claim(Position(self.id, self.offset), self._is_recent)
        return None

    def accepts(self, handshake: ReplicaHandshake) -> bool:
        """Return whether to go ahead with the resync that a finished handshake has led to.

        The resync is refused if the master lacks data that this replica has, unless
        :meth:`allow_resync` was called, or neither sentinels nor a cluster could promote the
        replica.
        """
        outcome = handshake.outcome
        lacks = isinstance(outcome, Behind) or (
            isinstance(outcome, FullResync) and not handshake.is_approved and self._is_loss(outcome)
        )
        if not lacks or not self._is_automatic:
            self.is_refusing = False
            return not isinstance(outcome, Behind)
        position = Position(self.id, self.offset)
        fault = f"The master has restarted or been replaced, and lacks the data up to {position}."
        if isinstance(outcome, FullResync):
            if not self._supervision.is_active:
                self._log.warning(
                    f"{fault} They are replaced by the master's, since neither sentinels nor a "
                    "cluster could promote this replica."
                )
                self.is_refusing = False
                return True
            self._refused_id = outcome.id
        if not self.is_refusing:
            self._log.warning(
                f"{fault} This replica keeps them, and waits to be promoted. To discard them "
                "instead, repeat REPLICAOF or CLUSTER REPLICATE."
            )
        self.is_refusing = True
        return False

    def _is_loss(self, offer: FullResync) -> bool:
        """Return whether the offered full resync would lose changes of this replica.

        This check is for masters that do not check the replica's position themselves, like Redis.
        After a long disconnection, a lower offset does not count as a loss: a master that has
        restarted meanwhile counts its offset from 0 again, but may have newer data.
        """
        if not self.id or not offer.id or offer.id == self.id:
            return False
        if offer.id == self._refused_id:
            return True
        return self._is_recent and offer.offset < max(self.offset, 1)
