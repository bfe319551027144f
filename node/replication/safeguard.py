"""A replica keeps its data if its master has restarted without them.

A Redis replica resyncs from any server at its master's address. Under sentinels or in a cluster, a
Sentrio replica refuses an automatic resync that would lose changes, so that it can be promoted
instead. A resync is not automatic if an operator, a sentinel or the cluster has chosen the master
since the link was last up.

A Sentrio master checks the replica's claim itself (:mod:`.restart`). Any other master is assumed to
have restarted if it offers a different history that is shorter than the replica's.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.replication.claim import Claim
from sentrio.node.replication.handshake import Behind, FullResync, ReplicaHandshake
from sentrio.node.replication.history import Position

if TYPE_CHECKING:
    from sentrio.node.replication.supervision import Supervision
    from sentrio.node.system.clock import Clock
    from sentrio.node.system.log import Log

RECENT_NS: Final = 300_000_000_000
"""For how long after losing its link a replica still claims that it has more data than its master.
This includes the time that the master needs to load its data.
"""


class Safeguard:
    """Decides whether a replica's data may be replaced."""

    def __init__(self, supervision: Supervision, clock: Clock, log: Log) -> None:
        # The history of the data, and the offset after their last change. Pings and published
        # messages may follow it, which no file records. The ID is empty if there is no history.
        self.id = b""
        self.offset = 0
        self.is_refusing = False  # the master lacked the data in the last handshake
        self._supervision = supervision
        self._clock = clock
        self._log = log
        self._is_automatic = True
        self._lost_ns: int | None = None  # when the link last broke; None: it has never been up
        self._refused_id = b""  # the history that was last refused, which may have grown since

    def protect(self, position: Position) -> None:
        """Note the data's position after they were loaded, or when the link has come up."""
        self.id = position.id
        self.offset = position.offset
        self.is_refusing = False
        self._is_automatic = True

    def release(self) -> None:
        """Note that the data is about to be deleted, or is no longer that of a replica."""
        self.id = b""
        self.is_refusing = False

    def allow_resync(self) -> None:
        """Accept the next resync, whatever it replaces."""
        self._is_automatic = False
        self.is_refusing = False

    def note_disconnection(self) -> None:
        """Note that the stream has ended."""
        self._lost_ns = self._clock.monotonic_ns()

    @property
    def _is_recent(self) -> bool:
        if self._lost_ns is None:
            return False
        return self.is_refusing or self._clock.monotonic_ns() - self._lost_ns < RECENT_NS

    def make_claim(self) -> Claim | None:
        """Return what the handshake tells the master, or None if any resync is accepted."""
        if self.id and self._is_automatic and self._supervision.is_active:
            return Claim(Position(self.id, self.offset), self._is_recent)
        return None

    def accepts(self, handshake: ReplicaHandshake) -> bool:
        """Return whether to go on after a handshake that has succeeded or ended in `Behind`."""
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
        """Return whether the snapshot of a master that has not judged the claim lacks changes.

        A replica that has been away for long cannot tell: a master that has restarted meanwhile
        counts from 0 again, and has newer data.
        """
        if not self.id or not offer.id or offer.id == self.id:
            return False
        if offer.id == self._refused_id:
            return True
        return self._is_recent and offer.offset < max(self.offset, 1)
