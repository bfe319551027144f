"""Suspends colocation for the scans and shard subscriptions of clients that use no router.

`cluster/protocol/colocation.py` has the rules. CLUSTERSCAN needs no suspension, because its cursor
follows a slot that moves.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.cluster.member.authority import postpone
from sentrio.node.engine.command import Command, Handler
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.interception import Interception
from sentrio.node.engine.offloading import SlowRead
from sentrio.node.engine.proxies import serves_router
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Reply
from sentrio.node.services.routed_subscribers import SHARD_CHANNEL

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster
    from sentrio.node.services.pubsub import PubSub, Subscribers

# The longest that scans wait for the outcome of a handover. Only a fault makes it take that long.
MAX_WAIT_MS: Final = 3_000


class DirectClients(Component):
    """Reports what direct clients do to the node's :class:`ColocationSuspension`."""

    def __init__(self, cluster: ManagedCluster, pubsub: PubSub) -> None:
        super().__init__(cluster.engine)
        self._now = cluster.now
        self._moves = cluster.machine.slot_moves
        self._suspension = self._moves.suspension
        self._pubsub = pubsub
        self._has_postponed = False
        pubsub.on_change.append(self._note_subscription)
        self.engine.table.intercept(Interception.DIRECT_KEY_SCAN, self._list_keys)
        self.engine.table.intercept(Interception.DIRECT_ELEMENT_SCAN, self._list_elements)

    def idle_time(self) -> float:
        return 0.0 if self._has_postponed else MAX_IDLE_SECONDS

    def tick(self, now_ns: int) -> None:
        if self._has_postponed and not self._must_wait():
            self._has_postponed = False
            self.engine.blocking.resume_postponed()

    def _note_subscription(
        self, session: Session, kind: int, name: bytes, current: Subscribers
    ) -> None:
        # A router's subscribers are not in `shard_channels`.
        if kind == SHARD_CHANNEL:
            self._suspension.note_subscribers(bool(self._pubsub.shard_channels), self._now())

    def _list_keys(
        self, command: Command, handler: Handler, ctx: Session, argv: list[bytes]
    ) -> Reply:
        """Run SCAN or KEYS, once no slot can arrive here any more.

        It may be too late to cancel a move to this shard. The slot's keys would then be hidden
        here now, and gone when the client asks the source.
        """
        if _is_direct(ctx):
            self._suspension.note_scan(self._now())
            if self._must_wait() and not ctx.deny_blocking:
                self._has_postponed = True
                return postpone(ctx, argv)
        return handler(ctx, argv)

    def _must_wait(self) -> bool:
        now, deadline = self._now(), self._suspension.scanned_since + MAX_WAIT_MS
        return now < deadline and self._moves.may_gain_colocated_slots(now)

    def _list_elements(
        self, command: Command, handler: Handler, ctx: Session, argv: list[bytes]
    ) -> Reply:
        """Run HSCAN, SSCAN or ZSCAN. With its cursor, another node would skip elements."""
        if not _is_direct(ctx):
            return handler(ctx, argv)
        try:
            reply = handler(ctx, argv)
        except SlowRead:
            self._suspension.note_scan(self._now())  # only the forked child will know the cursor
            raise
        if isinstance(reply, list) and reply[0] != b"0":
            self._suspension.note_scan(self._now())
        return reply


def _is_direct(ctx: Session) -> bool:
    return not (serves_router(ctx) or ctx.is_replaying or ctx.engine.offloading.is_child)
