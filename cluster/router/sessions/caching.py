"""Client-side caching for the router's clients (`cluster/router/sessions/`).

The router's engine executes CLIENT TRACKING and keeps the table of readers, as on a node. The nodes
report which keys a client has read, and when such a key or one with a tracked prefix changes.
Whenever a report may have been lost, the clients are told to clear their caches.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.router.call import Call
from sentrio.cluster.router.client import Client, Handlers
from sentrio.cluster.router.encoded import read_items, read_text
from sentrio.cluster.router.execution.collector import ReplyCollector
from sentrio.cluster.router.planning.merging import take_first
from sentrio.cluster.router.sessions.pubsub.subscriptions import INVALIDATIONS
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.errors import SKIPPED
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.request import Callback
from sentrio.node.acl.users import DEFAULT
from sentrio.node.engine.blocking import Wait
from sentrio.node.engine.session import Session
from sentrio.node.engine.tracker import TRACK_NOTHING, TRACK_PREFIXES
from sentrio.node.protocol import refusals
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, OK, Error, Reply, ReplyError
from sentrio.node.services.tracking.commands import NO_CLIENT, Tracking, TrackingOptions
from sentrio.node.services.tracking.invalidations import (
    CHANGED,
    MATCHED,
    READ,
    break_redirect,
    deliver,
)

if TYPE_CHECKING:
    from sentrio.cluster.router.workers.siblings import Siblings

FOLLOW: Final = [b"CLUSTER", b"SESSIONS", b"FOLLOW"]
UNFOLLOW: Final = [b"CLUSTER", b"SESSIONS", b"UNFOLLOW"]
LOGIN_CHECK_INTERVAL_NS: Final = 1_000_000_000


class Caching:
    """Connects the router's tracking table to the nodes. ``start`` spawns a task."""

    def __init__(
        self,
        handlers: Handlers,
        dispatcher: Dispatcher,
        tracking: Tracking,
        siblings: Siblings | None,
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self._dispatcher = dispatcher
        self._engine = dispatcher.engine
        self._invalidations = tracking.invalidations
        self._siblings = siblings
        self._start = start
        self._prefixes: dict[bytes, None] = {}  # those that the nodes have been asked to follow
        self._following: set[UpstreamNode] = set()  # the nodes that were asked for all of them
        self._check_due_ns = 0
        handlers[b"client|tracking"] = self.track
        dispatcher.on_tracking_report.append(self._take_report)
        dispatcher.on_close.append(self._note_loss)
        dispatcher.slots.on_move.append(self._note_move)
        if siblings is not None:
            siblings.procedures["has_client"] = self._engine.sessions.__contains__
            siblings.procedures["invalidate"] = partial(self._deliver, siblings)
            siblings.procedures["break_redirect"] = self._break_redirect
            self._invalidations.on_unknown_target.append(partial(_forward, siblings))

    def track(self, client: Client, call: Call) -> Reply:
        """Check the target of REDIRECT, and let the engine execute CLIENT TRACKING."""
        try:
            target = TrackingOptions(call.argv, client.session).redirect
        except ReplyError:
            return None
        if not target or target in self._engine.sessions:
            self._execute(client, client.block(call))
            return NO_REPLY
        siblings = self._siblings
        if siblings is None or not (owner := siblings.find_owner(target)):
            return Error(NO_CLIENT)
        if owner == siblings.number:
            return Error(NO_CLIENT)
        wait = client.block(call)

        async def execute_if_found() -> None:
            exists = await siblings.call(owner, "has_client", target)
            if exists and client.session.blocked is wait:
                self._execute(client, wait)
                self._dispatcher.flush()
            else:
                self._reply(wait, Error(refusals.WORKER_SILENT if exists is None else NO_CLIENT))

        self._start(execute_if_found)
        return NO_REPLY

    def _execute(self, client: Client, wait: Wait) -> None:
        """Execute CLIENT TRACKING, and reply once the masters follow the client's prefixes."""
        try:
            reply = wait.command.handler(client.session, wait.argv)  # the wait counts the command
        except ReplyError as error:
            reply = Error(error.text)
        tracker, masters = client.session.tracker, self._dispatcher.slots.masters()
        if reply is not OK or tracker is None or not tracker.prefixes:
            self._reply(wait, reply)
            return
        if not self._prefixes:
            self._following = {node for _, node in masters}
        self._prefixes |= tracker.prefixes
        # A master that fails to follow is asked again later, which clears the client's cache.
        collector = ReplyCollector(
            client, len(masters) + 1, take_first, lambda _: self._reply(wait, OK)
        )
        for number, (_, node) in enumerate(masters):
            self._follow(node, [*tracker.prefixes], partial(collector.take, number))
        collector.take(len(masters), OK.wire)

    def _reply(self, wait: Wait, reply: Reply) -> None:
        if wait.session.blocked is wait:
            self._engine.blocking.end(wait, reply)

    def clear_caches(self, session: Session) -> None:
        """Clear the cache of a client that is being disconnected, and those that redirect to it."""
        tracker = session.tracker
        if tracker is not None and tracker.mode != TRACK_NOTHING and not tracker.redirect:
            deliver(session, None, is_redirected=False)
        elif INVALIDATIONS in session.subscriptions.channels:
            deliver(session, None, is_redirected=True)

    # The prefixes of BCAST.

    def _follow(
        self, node: UpstreamNode, prefixes: list[bytes], on_reply: Callable[[bytes], None]
    ) -> None:
        def take(wire: bytes) -> None:
            if wire[0] == ERROR:
                self._following.discard(node)
            on_reply(wire)

        if node.is_failed or node.silent_since_ns:
            take(SKIPPED)
        else:
            upstream = self._dispatcher.shared.open(node)
            self._dispatcher.notify(upstream, FOLLOW + prefixes, Callback(take))

    def tick(self) -> None:
        """Make every master follow exactly the prefixes that the clients track."""
        dispatcher, wanted = self._dispatcher, self._invalidations.prefixes
        # A master that falls silent must be noticed, although no request waits for it.
        dispatcher.shared.awaits_pushes = bool(self._invalidations.active)
        if len(self._prefixes) > len(wanted):
            unused = [prefix for prefix in self._prefixes if prefix not in wanted]
            self._prefixes = {prefix: None for prefix in self._prefixes if prefix in wanted}
            for upstream in list(dispatcher.shared.upstreams.values()):
                dispatcher.notify(upstream, UNFOLLOW + unused)
        for _, node in dispatcher.slots.masters() if self._prefixes else ():
            if node not in self._following:
                self._following.add(node)
                self._follow(node, [*self._prefixes], self._close_gap)
        if self._prefixes and self._engine.ended_ns >= self._check_due_ns:
            self._check_due_ns = self._engine.ended_ns + LOGIN_CHECK_INTERVAL_NS
            self._check_logins()

    def _check_logins(self) -> None:
        """Disconnect the BCAST clients of deleted users, who may never send another request."""
        by_login: dict[tuple[bytes, ...], list[Client]] = {}
        for tracker in self._invalidations.active:
            client = tracker.session and tracker.session.promises
            if tracker.prefixes and isinstance(client, Client) and client.login.user != DEFAULT:
                by_login.setdefault(tuple(client.login.make_auth()), []).append(client)
        for auth, clients in by_login.items():
            finish = partial(_disconnect_if_denied, clients)
            self._dispatcher.ask(
                self._dispatcher.control, [*auth], clients[0].home_slot, finish, True
            )

    def _close_gap(self, wire: bytes) -> None:
        """Clear the caches of BCAST clients, since a master has only now begun to report."""
        for tracker in list(self._invalidations.active) if wire[0] != ERROR else ():
            if tracker.mode == TRACK_PREFIXES:
                self._invalidations.send(tracker, None)

    # The nodes' reports.

    def _take_report(self, wire: bytes) -> None:
        _, kind, client_id, key = map(read_text, read_items(wire))
        session = self._engine.sessions.get(int(client_id or 0))
        tracker = None if session is None else session.tracker
        if kind == READ:
            if tracker is not None:
                self._invalidations.add_reader(key, tracker)
        elif kind == CHANGED:
            self._invalidations.invalidate_remote(key, tracker)
        elif kind == MATCHED:
            self._invalidations.queue_broadcast(key, tracker)
        else:
            self._invalidations.invalidate_all()

    def _note_loss(self, node: UpstreamNode) -> None:
        self._following.discard(node)
        if self._invalidations.active and (
            node.is_importing or node in self._dispatcher.slots.owners
        ):
            self._invalidations.invalidate_all()

    def _note_move(self, former: UpstreamNode, slots: set[int]) -> None:
        self._invalidations.invalidate_all()

    def _deliver(self, siblings: Siblings, source: int, target: int, keys: bytes | None) -> None:
        if (session := self._engine.sessions.get(target)) is not None:
            deliver(session, keys, is_redirected=True)
        elif owner := siblings.find_owner(source):
            siblings.post(owner, "break_redirect", source, target)

    def _break_redirect(self, source: int, target: int) -> None:
        if (session := self._engine.sessions.get(source)) is not None:
            break_redirect(session, target)


def _disconnect_if_denied(clients: list[Client], wire: bytes) -> None:
    if wire.startswith(b"-WRONGPASS"):
        for client in clients:
            client.session.closing = True
            client.connection.wake()


def _forward(siblings: Siblings, source: Session, target: int, keys: bytes | None) -> bool:
    """Send an invalidation to another worker's client. Return False if no worker can have it."""
    owner = siblings.find_owner(target)
    if not owner or owner == siblings.number:
        return False
    if not siblings.post(owner, "invalidate", source.id, target, keys) and source.wake is not None:
        source.closing = True  # the client must notice that it has missed an invalidation
        source.wake()
    return True
