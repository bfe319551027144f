"""Makes the commands that change the cluster wait for the sentinels' catalog.

Such a command is postponed until a majority of the sentinels has answered, and is refused if no
majority answers in time. The command's reply then waits until the catalog has the change.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import NO_REPLY, OK, Error, Reply, ReplyError

if TYPE_CHECKING:
    from sentrio.cluster.member.context import ClusterContext
    from sentrio.cluster.protocol.state import ClusterNode
    from sentrio.node.engine.blocking import Wait
    from sentrio.node.engine.session import Session
    from sentrio.node.server.server import Server

# Both timeouts are shorter than the time that a tool, or the source of an import, waits for a
# reply.
MAX_PREPARATION_MS: Final = 2_000
CONFIRMATION_TIMEOUT_MS: Final = 2_500
# How long an empty master waits for its replicas to join the in-sync set before it takes slots.
MAX_JOIN_WAIT_MS: Final = 1_500
# Once postponed commands have timed out, commands that would have to wait are refused for this long
# instead of being postponed again.
REFUSAL_MS: Final = 100
NO_QUORUM: Final = (
    b"TRYAGAIN The cluster cannot be changed, because no majority of sync-sentinels answers. Start "
    b"them, or check sync-sentinels and the credentials for them."
)
NOT_REGISTERED: Final = (
    b"TRYAGAIN The sentinels' catalog does not list this master yet. See cluster_catalog_* in "
    b"CLUSTER INFO."
)
NOT_CONFIRMED: Final = Error(
    b"TRYAGAIN No majority of sync-sentinels has confirmed the change in time. It may still take "
    b"effect."
)
UNCONFIRMED: Final = Error(refusals.CATALOG_UNCONFIRMED)


class CatalogChanges(Component):
    """Tracks the commands that wait for the catalog.

    ``first_slot_at`` is when this node, as an empty master, was first offered slots.
    """

    def __init__(self, server: Server, cluster: ClusterContext) -> None:
        super().__init__(server.engine)
        self.first_slot_at = 0
        self._server = server
        self._cluster = cluster
        # For each postponed command, a callback that returns why it cannot run yet, or b"".
        self._obstacles: list[Callable[[], bytes]] = []
        self._postponed_at = 0
        self._refusing_until = 0
        self._waits: dict[Wait, Callable[[], Reply]] = {}

    def idle_time(self) -> float:
        return 0.0 if self._obstacles else MAX_IDLE_SECONDS

    def prepare(
        self, session: Session, *, gains_slots: bool = False, source: ClusterNode | None = None
    ) -> bool:
        """Return whether a change of the cluster may begin. If not, the caller postpones it.

        With ``gains_slots``, an empty master first waits until the sentinels have a record of its
        shard, and gives its replicas time to join the in-sync set. ``source`` is the slots' current
        owner. Raises ReplyError.
        """
        cluster = self._cluster
        machine = cluster.machine
        if not cluster.sync.is_enabled:
            return True
        machine.now = now = cluster.now()
        gains_slots &= machine.myself.is_master
        is_from_peer = source is not None and machine.catalog.view.takes_part(source)
        if gains_slots and not machine.shard.is_active and not self.first_slot_at:
            self.first_slot_at = now
            cluster.describe_shard()

        def find_obstacle() -> bytes:
            return self._find_obstacle(gains_slots, is_from_peer, session.deny_blocking)

        obstacle = find_obstacle()
        if not obstacle:
            return True
        if session.deny_blocking or now < self._refusing_until:
            # After TRYAGAIN, a router would keep its client waiting and then hide the reason, so a
            # router gets a final error instead.
            is_final = session.is_proxy and obstacle == NO_QUORUM
            raise ReplyError(refusals.CATALOG_HAS_NO_QUORUM if is_final else obstacle)
        self._obstacles.append(find_obstacle)
        self._postponed_at = self._postponed_at or now
        machine.catalog.expedite()
        cluster.settle()
        self._server.end_idling()
        return False

    def _find_obstacle(self, gains_slots: bool, is_from_peer: bool, cannot_wait: bool) -> bytes:
        """Return the error for a change that cannot begin yet, or b"" if it can begin."""
        machine = self._cluster.machine
        catalog, shard = machine.catalog, machine.shard
        if catalog.is_binding or is_from_peer:
            if catalog.is_binding and not (
                catalog.view.is_in_force if cannot_wait else catalog.has_quorum
            ):
                return NO_QUORUM
            if (gains_slots or shard.is_serving) and not shard.is_registered:
                return NOT_REGISTERED
        if gains_slots and not cannot_wait and machine.now - self.first_slot_at <= MAX_JOIN_WAIT_MS:
            in_sync = self._cluster.sync.in_sync
            needed = 2 if machine.myself.working_replicas else 1
            if in_sync is None or len(in_sync.record.members) < needed:
                return NOT_REGISTERED
        return b""

    def await_change(
        self, session: Session, argv: list[bytes], is_done: Callable[[], bool]
    ) -> Reply:
        """Block a client until the catalog has its change. In a transaction, reply at once."""
        return self.await_outcome(session, argv, lambda: OK if is_done() else NO_REPLY, OK)

    def await_outcome(
        self, session: Session, argv: list[bytes], find_reply: Callable[[], Reply], early: Reply
    ) -> Reply:
        """Block a client while ``find_reply`` returns NO_REPLY.

        A client that cannot block, as in a transaction, gets the reply ``early`` at once.
        """
        self._cluster.settle()
        reply = early if session.deny_blocking else find_reply()
        if reply is NO_REPLY:
            # A router would automatically resend the command after TRYAGAIN, although the change
            # may still take effect. So a router gets an error that it does not retry.
            timeout_reply = UNCONFIRMED if session.is_proxy else NOT_CONFIRMED
            wait = self.engine.blocking.wait(session, argv, CONFIRMATION_TIMEOUT_MS, timeout_reply)
            wait.unblockable = False
            wait.on_end = self._forget_wait
            self._waits[wait] = find_reply
        return reply

    def _forget_wait(self, wait: Wait) -> None:
        del self._waits[wait]

    def tick(self, now_ns: int) -> None:
        self.review()

    def review(self) -> None:
        """Resume and answer the commands whose wait has ended."""
        for wait, find_reply in list(self._waits.items()):
            if (reply := find_reply()) is not NO_REPLY and wait in self._waits:
                self.engine.blocking.finish(wait, reply)
        if not self._obstacles:
            return
        machine = self._cluster.machine
        machine.now = now = self._cluster.now()
        if now - self._postponed_at > MAX_PREPARATION_MS:
            self._refusing_until = now + REFUSAL_MS
        elif any(find_obstacle() for find_obstacle in self._obstacles):
            machine.catalog.expedite()
            return
        self._obstacles.clear()
        self._postponed_at = 0
        self.engine.blocking.resume_postponed()
