"""Reports subscriptions to the other nodes (:mod:`sentrio.cluster.protocol.interest`)."""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.protocol.interest.updates import CHANNEL, PATTERN, REMOVED
from sentrio.node.engine.component import Component
from sentrio.node.engine.promises import SUPPRESSED, Promises
from sentrio.node.services import routed_subscribers as kinds

if TYPE_CHECKING:
    from sentrio.cluster.member.component import ClusterMode
    from sentrio.node.engine.session import Session
    from sentrio.node.services.pubsub import PubSub, Subscribers

LINK_CHECK_MS: Final = 10  # the poll interval while waiting for other nodes to link to this one


class AnnouncedSubscriptions(Component):
    """Announces this node's subscribed channels and patterns to the other nodes.

    The reply to SUBSCRIBE is held until the other nodes know of the subscription.
    """

    def __init__(self, cluster: ClusterMode, pubsub: PubSub) -> None:
        super().__init__(cluster.engine)
        self._now = cluster.now
        self._announcer = cluster.machine.announcer
        self._links = cluster.machine.peers
        # Callbacks that send the replies to SUBSCRIBE that were held back. The replies wait until
        # the other nodes have opened cluster bus links to this one.
        self._unlinked: list[Callable[[], None]] = []
        self._changed = trio.Event()
        pubsub.on_change.append(self._note)
        pubsub.on_subscribed.append(self._hold_replies)

    def _note(self, session: Session, kind: int, name: bytes, current: Subscribers) -> None:
        if kind != kinds.SHARD_CHANNEL:
            topic = (PATTERN if kind == kinds.PATTERN else CHANNEL, name)
            self._announcer.note(topic, len(current) or REMOVED)
            self._changed.set()

    def _hold_replies(self, session: Session) -> None:
        """Hold the client's output until the other nodes know of its subscriptions.

        Unlike blocking the client, this also works inside MULTI.
        """
        if self._announcer.has_subscribers:
            self._links.link_to_all(self._now())
        is_linking = self._links.is_linking(self._now())
        if not self._announcer.announce(self._now()) or is_linking:
            if session.promises is None:
                session.promises = Promises(session)
            confirm = partial(session.promises.hold().fulfill, SUPPRESSED, b"")
            if is_linking:
                self._unlinked.append(confirm)
            else:
                self._announcer.await_acknowledgements(confirm)
        self._changed.set()

    async def run(self) -> None:
        while True:
            self._changed = trio.Event()
            if self._unlinked and not self._links.is_linking(self._now()):
                for confirm in self._unlinked:
                    self._announcer.await_acknowledgements(confirm)
                self._unlinked.clear()
            delay_ms = self._announcer.advance(self._now())
            if self._unlinked:
                delay_ms = min(delay_ms or LINK_CHECK_MS, LINK_CHECK_MS)
            with trio.move_on_after(math.inf if delay_ms is None else delay_ms / 1000):
                await self._changed.wait()
