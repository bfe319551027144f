"""CLUSTER FEED, with which a router subscribes on behalf of its clients."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sentrio.cluster.managed.commands.family import ManagedFamily
from sentrio.node.engine.arguments import SYNTAX_ERROR, bounded_integer
from sentrio.node.engine.command import Group
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Reply, ReplyError
from sentrio.node.services.routed_subscribers import CHANNEL, SHARD_CHANNEL

GROUP: Final = Group("cluster")
MAX_SUBSCRIBERS: Final = 2**31 - 1


class FeedCommand(ManagedFamily):
    """Implements CLUSTER FEED."""

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def sections(self) -> Sequence[Section]:
        return () if self._cluster is None else (Section("Memory", self._collect),)

    def _collect(self) -> Fields:
        return [("mem_router_subscriptions", self.engine.client_stats.routed_memory)]

    def session_closed(self, session: Session) -> None:
        self.session_reset(session)

    def session_reset(self, session: Session) -> None:
        if self._cluster is not None:
            self._cluster.feeds.close(session)

    @GROUP.command(
        "cluster|feed",
        -3,
        "admin noscript loading stale skip_monitor skip_slowlog no_multi allow_busy",
        since="8.8.0",
        complexity="O(N) for N changed subscriptions",
        summary="Tells a node what a router's clients are subscribed to.",
        doc_flags=("syscmd",),
    )
    def feed(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Execute ``FEED id [kind name user count ...]``, which sets numbers of subscribers.

        Return the milliseconds since this node last published anything, or -1 if it never has.
        """
        feeds = self._mode.feeds
        if len(argv) % 4 != 3 or not argv[2].isalnum() or ctx.impersonation is None:
            raise ReplyError(SYNTAX_ERROR)
        feed = feeds.open(ctx, argv[2])
        for at in range(3, len(argv), 4):
            kind = bounded_integer(argv[at], CHANNEL, SHARD_CHANNEL)
            count = bounded_integer(argv[at + 3], 0, MAX_SUBSCRIBERS)
            feeds.set_count(feed, kind, argv[at + 1], argv[at + 2], count)
        return feeds.measure_silence()
