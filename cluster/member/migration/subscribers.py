"""Keeps routers' subscribers from missing messages when the slot of a shard channel moves.

The source ends such subscriptions when it has lost the slot, and the routers renew them at the
target. A message published before the renewal would be lost. To close that gap, the source counts
the subscriptions when it pauses writes, and accepts no new ones. The target keeps writes paused
until the same number have been renewed. It does not wait for cluster clients, which may never
subscribe again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.cluster.member.migration.slot_pause import SlotPause
from sentrio.node.engine.proxies import serves_router
from sentrio.node.protocol.slots import key_slot

if TYPE_CHECKING:
    from sentrio.cluster.member.routing import Redirector
    from sentrio.cluster.protocol.slot_moves import SlotMove
    from sentrio.node.engine.engine import Engine
    from sentrio.node.engine.session import Session
    from sentrio.node.services.pubsub import PubSub

# The keyword of the message ``CAPA subscribers <count>``. Targets that do not know it ignore it.
SUBSCRIBERS: Final = "subscribers"
# The target stops waiting if no subscription is renewed for this long, because subscribers may have
# left.
MAX_SILENCE_NS: Final = 500_000_000
MAX_WAIT_NS: Final = 3_000_000_000


def count_subscriptions(pubsub: PubSub, slots: int) -> int:
    """Return how many subscriptions routers have to shard channels in the bit mask ``slots``."""
    return sum(
        sum(map(serves_router, sessions))
        for channel, sessions in pubsub.shard_channels.items()
        if slots >> key_slot(channel) & 1
    )


class _Arrival:
    """Newly imported slots (a bit mask) that wait for ``expected`` renewed subscriptions.

    The times are from the monotonic clock.
    """

    def __init__(self, slots: int, expected: int, now_ns: int) -> None:
        self.slots = slots
        self.expected = expected
        self.renewed: set[tuple[int, bytes]] = set()  # session IDs and channels
        self.began_ns = self.renewed_ns = now_ns

    def is_waiting(self, now_ns: int) -> bool:
        is_late = now_ns - self.renewed_ns > MAX_SILENCE_NS or now_ns - self.began_ns > MAX_WAIT_NS
        return len(self.renewed) < self.expected and not is_late


class AwaitedSubscribers:
    """Postpones writes to newly imported slots until routers have renewed their subscriptions."""

    def __init__(self, engine: Engine, redirector: Redirector) -> None:
        self._engine = engine
        self._pause = SlotPause(engine, redirector, holds_subscriptions=False)
        self._arrivals: list[_Arrival] = []

    @property
    def slots(self) -> int:
        """The bit mask of the slots that are waiting for subscribers."""
        return self._pause.slots

    def begin(self, move: SlotMove) -> None:
        """Pause writes to newly imported slots until routers have renewed their subscriptions."""
        now_ns = self._engine.clock.monotonic_ns()
        self._arrivals.append(_Arrival(move.slots, move.subscribers, now_ns))
        self.review(now_ns)

    def note_renewal(self, session: Session, channel: bytes) -> None:
        """Note that a router has renewed a subscription that the slot's former owner ended.

        Any client can claim a renewal, so only an existing subscription is counted, and only once.
        """
        if channel not in session.subscriptions.shard_channels or not serves_router(session):
            return
        now_ns = self._engine.ended_ns
        for arrival in self._arrivals:
            if arrival.slots >> key_slot(channel) & 1:
                arrival.renewed.add((session.id, channel))
                arrival.renewed_ns = now_ns
        self.review(now_ns)

    def review(self, now_ns: int) -> None:
        """Resume writes to the slots whose subscriptions are renewed, or whose wait timed out."""
        self._arrivals = [each for each in self._arrivals if each.is_waiting(now_ns)]
        slots = 0
        for arrival in self._arrivals:
            slots |= arrival.slots
        self._pause.set(slots)
