"""Client-side caching for the router's clients: CLIENT TRACKING.

A node remembers what a connection has read. So a client that caches gets connections of its own,
and the messages that arrive there are passed on to it.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.router.guard import NONE, Client, Guard, Tracker
from sentrio.cluster.router.logins import REFUSALS
from sentrio.cluster.router.splitting import Gathering, take_first
from sentrio.cluster.router.upstream import Callback, Pool, Target
from sentrio.node.engine.arguments import SYNTAX_ERROR
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, OK, Encoded, Error, Reply
from sentrio.node.services.tracking.commands import NO_CLIENT
from sentrio.node.services.tracking.invalidations import MESSAGE

if TYPE_CHECKING:
    from sentrio.node.engine.blocking import Wait
    from sentrio.node.engine.command import Command
    from sentrio.node.engine.session import Session

# All that the client has cached may be out of date.
EVERYTHING: Final = b">2\r\n$10\r\ninvalidate\r\n_\r\n"
HEAD: Final = EVERYTHING[:-3]
CHANNEL: Final = b"__redis__:invalidate"
NEEDS_RESP3: Final = Error(
    b"ERR Client tracking can be enabled only in RESP3 mode or when REDIRECT is used"
)


class Caching:
    """Routes CLIENT TRACKING and what belongs to it."""

    def __init__(self, guard: Guard) -> None:
        self._guard = guard
        self._dispatcher = guard.dispatcher
        guard.handlers |= {
            b"client|tracking": self.track,
            b"client|caching": self.choose,
            b"client|trackinginfo": self.describe,
            b"client|getredir": self.describe,
        }

    def track(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Begin or end to track what the client reads."""
        session = client.session
        if client.count:
            return self._guard.wait_even(client, command, argv)
        options = [word.upper() for word in argv[2:]]
        if options[0] == b"OFF":
            self._end(client)
            return OK
        if options[0] != b"ON":
            return Error(SYNTAX_ERROR)
        target = session
        if b"REDIRECT" in options[:-1]:
            at = options.index(b"REDIRECT")
            found = session.engine.sessions.get(parse_integer(options[at + 1]) or 0)
            if found is None:
                return Error(NO_CLIENT)
            target = found
            argv = argv[: at + 2] + argv[at + 4 :]
        elif session.protocol != 3:
            return NEEDS_RESP3
        wait = self._guard.block(client, command, argv)
        former = client.tracker if isinstance(client.tracker, _Tracker) else None
        if former is not None:
            argv = argv + _list_prefixes(former.argv)  # a server adds the new ones to them
        own = self._track(client, target, argv)
        # With BCAST, each node reports changes from the start. Otherwise one may judge the options.
        slots = [slot for slot, _ in self._dispatcher.masters()] if b"BCAST" in options else []
        begin = partial(self._begin, client, wait, former)
        if not slots:
            self._guard.ask(own, [b"PING"], client.home, begin, True)
            return NO_REPLY
        gathering = Gathering(client, len(slots), take_first, begin)
        for number, slot in enumerate(slots):
            request = self._dispatcher.make([b"PING"], slot, True)
            request.is_optional = True
            request.receiver = Callback(partial(gathering.take, number))
            self._dispatcher.send(own, request)
        return NO_REPLY

    def _track(self, client: Client, target: Session, argv: list[bytes]) -> Pool:
        """Give the client new connections that begin with ``argv``, and return them."""
        self._guard.close_own(client)
        client.tracker = _Tracker(self._guard, client, target, argv)
        return self._guard.part(client)

    def _end(self, client: Client) -> None:
        if client.tracker is not None:
            self._guard.close_own(client)
            client.is_apart = False

    def _begin(self, client: Client, wait: Wait, former: _Tracker | None, wire: bytes) -> None:
        session = client.session
        if session.blocked is not wait:
            return
        reply: Reply = OK
        if wire[0] == ERROR:
            reply = Encoded(wire)
            if former is None:
                self._end(client)
            else:
                self._track(client, former.target, former.argv)
        else:
            client.is_apart = True
            client.is_settled = False
            if client.tracker is not None:
                client.tracker.meet_masters()  # those that have failed, when they are back
        if former is not None:
            client.note_loss(None)  # what it has read was tracked for the former connections
        session.engine.blocking.end(wait, reply)

    def choose(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Send this before the client's next request, which it is about (CLIENT CACHING)."""
        if client.is_apart and argv[2].upper() in (b"YES", b"NO"):
            client.preface = argv
            client.prefaced = []
            client.is_settled = False
            return OK
        self._guard.forward(client, command, argv, NONE)
        return NO_REPLY  # the node says what is wrong

    def describe(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Let a node describe the client's connection to it."""
        self._guard.forward(client, command, argv, NONE)
        return NO_REPLY


def _list_prefixes(argv: list[bytes]) -> list[bytes]:
    """Return the options PREFIX of CLIENT TRACKING, with their values."""
    options: list[bytes] = []
    args = ArgumentCursor(argv, 3)
    while args.remaining():
        if args.take_keyword() == b"prefix":
            options += (args.previous(), args.take())
    return options


class _Tracker(Tracker):
    """The tracking of one client. ``target`` gets the invalidations.

    If that is another client, the nodes send them to further connections, the *ear*.
    """

    def __init__(self, guard: Guard, client: Client, target: Session, argv: list[bytes]) -> None:
        self._guard = guard
        self._dispatcher = guard.dispatcher
        self._client = client
        self.target = target
        self.argv = argv
        self._is_broadcast = b"BCAST" in (word.upper() for word in argv)
        self._recovered_ns = -1
        self._ear: Pool | None = None
        if target is not client.session:
            identity = client.identity
            identity.protocol = 3
            self._ear = self._dispatcher.open_pool(
                identity, on_push=self._tell, on_loss=self._restart
            )

    def attach(self, own: Pool) -> None:
        if self._ear is None:
            own.extras = [self.argv]
            own.on_push = self._tell
        else:
            own.prepare = partial(self._redirect, self._ear)

    def recover(self, is_loss: bool) -> None:
        now = self._dispatcher.engine.ended_ns
        if is_loss or now != self._recovered_ns:  # thousands of slots may move at once
            self._recovered_ns = now
            self._tell(EVERYTHING)
            self.meet_masters()

    def meet_masters(self) -> None:
        """With BCAST, connect to all masters, since they report changes without being read."""
        own = self._client.own
        if own is not None and self._is_broadcast:
            for slot, master in self._dispatcher.masters():
                if master not in own.upstreams:
                    self._guard.ask(own, [b"PING"], slot, self._resume)

    def _resume(self, wire: bytes) -> None:
        if wire.startswith(b"-CLUSTERDOWN"):
            self.meet_masters()
        else:
            self._tell(EVERYTHING)  # for the time before the connection

    def close(self) -> None:
        if self._ear is not None:
            self._dispatcher.close_pool(self._ear)

    async def _redirect(self, ear: Pool, target: Target) -> list[bytes]:
        """Return the request that makes a node send invalidations to its connection in ``ear``."""
        answered = trio.Event()
        replies: list[bytes] = []

        def take(wire: bytes) -> None:
            replies.append(wire)
            answered.set()

        request = self._dispatcher.make([b"CLIENT", b"ID"], 0, True)
        request.bound = True
        request.receiver = Callback(take)
        ear.open(target).post(request)
        self._dispatcher.flush()
        await answered.wait()
        if replies[0].startswith(REFUSALS):
            return request.argv  # the node refuses it again, and the client gets that error
        if replies[0][0] == ERROR:
            raise OSError(replies[0])
        return [*self.argv, b"REDIRECT", replies[0][1:-2]]

    def _tell(self, wire: bytes) -> None:
        """Pass an invalidation on, in the form that the target can receive."""
        target = self.target
        if target.engine.sessions.get(target.id) is not target:
            return
        if target.protocol == 3:
            target.send(wire)
        elif CHANNEL in target.subscriptions.channels and wire.startswith(HEAD):
            keys = wire[len(HEAD) :]
            target.send(MESSAGE + (b"$-1\r\n" if keys == b"_\r\n" else keys))

    def _restart(self, node: Target) -> None:
        """Track over a new connection to a node, because its invalidations have nowhere to go."""
        own = self._client.own
        # The dispatcher closes those to other nodes, when they have answered.
        if own is not None and node in own.upstreams:
            if node.is_importing or node in self._dispatcher.owners:
                own.upstreams[node].fail()
        self.recover(True)
