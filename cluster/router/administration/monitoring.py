"""MONITOR over the whole deployment.

Each router reports the requests of its own clients as it receives them: with the clients' real
addresses, and without the router's own steps, retries and probes. The nodes add what routers cannot
see: the commands of scripts and of cluster clients. For each monitoring client, the router connects
to every node and every other router with that client's rights. While no client is monitoring, this
module adds no work to a request.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.router.administration.peers import Peers
from sentrio.cluster.router.call import Call
from sentrio.cluster.router.client import Client, Handlers
from sentrio.cluster.router.planning.scripts import ScriptPlans
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.errors import NO_NODE
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply as PlainReply
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.engine.command import ADMIN, MAY_REPLICATE, READONLY, WRITE, Command
from sentrio.node.engine.guards import STAGE_ROUTER_MONITOR
from sentrio.node.engine.proxies import ROUTER_NAME
from sentrio.node.engine.redaction import redact_request
from sentrio.node.engine.session import GATE_NO_KEYSPACE, REPLY_OFF, Session
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import NO_REPLY, OK, Error, Reply
from sentrio.node.protocol.retries import DENIALS, list_codes
from sentrio.node.services.diagnostics.monitor import format_line

if TYPE_CHECKING:
    from sentrio.node.engine.blocking import Wait

Source = UpstreamNode | Address  # a node, or a router

DISCOVERY_INTERVAL_SECONDS: Final = 1.0
NO_KEYSPACE: Final = Error(b"ERR Replica can't interact with the keyspace")
COMMAND: Final = re.compile(rb'\S+ \[\d+ \S+\] "([^"]*)"')  # finds the command in a MONITOR line
# Commands that are dropped from a node's MONITOR output. A connection sends them before it has a
# name, so the node cannot tell whether they come from a router.
HANDSHAKE: Final = (b"auth", b"hello", b"reset")


class MonitorRouting:
    """Routes MONITOR, and reports this router's requests. ``start`` spawns a task."""

    def __init__(
        self,
        handlers: Handlers,
        dispatcher: Dispatcher,
        peers: Peers,
        scripts: ScriptPlans,
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self.dispatcher = dispatcher
        self.peers = peers
        self._scripts = scripts
        self._engine = dispatcher.engine
        self._start = start
        self._feeds: dict[Session, MonitorFeed] = {}
        # Each client's last request. A postponed request reaches `_observe` again when it is
        # resumed, and must not be reported twice.
        self._last_requests: dict[Session, list[bytes]] = {}
        handlers[b"monitor"] = self._monitor

    def _monitor(self, client: Client, call: Call) -> Reply:
        if client.count:
            return client.wait_for_replies(call)
        if client.session not in self._feeds:
            if not self._feeds:
                self._engine.guards.add(STAGE_ROUTER_MONITOR, self._observe)
                self._scripts.on_call.append(self._send_line)
            feed = MonitorFeed(self, client, client.block(call))
            self._feeds[client.session] = feed
            self._start(feed.run)
        return NO_REPLY

    def forget(self, session: Session) -> None:
        """Forget a client that has disconnected or sent RESET, and end its MONITOR output."""
        self._last_requests.pop(session, None)
        feed = self._feeds.pop(session, None)
        if feed is not None:
            feed.scope.cancel()
            session.monitor = False
            session.set_gate(GATE_NO_KEYSPACE, False)
            if not self._feeds:
                self._engine.guards.remove(self._observe)
                self._scripts.on_call.remove(self._send_line)
                self._last_requests = {}

    def _observe(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        if not session.is_routed:
            return None
        if session.monitor and command.flags & (READONLY | WRITE | MAY_REPLICATE):
            return NO_KEYSPACE
        last = self._last_requests.get(session, [])
        self._last_requests[session] = argv
        # Report a request only once. A postponed request comes here again, and after a login, HELLO
        # is routed a second time without `AUTH user password`.
        is_hello = command.traits & traits.HANDSHAKE != 0
        if argv is last or (is_hello and last[:2] == argv[:2] and len(last) == len(argv) + 3):
            return None
        if is_hello and ROUTER_NAME in argv:
            return None  # do not show the handshake of another router
        transaction = session.transaction
        if transaction is not None:
            if not command.traits & traits.NEVER_QUEUED:
                return None
            if command.traits & traits.RUNS_QUEUE and not transaction.has_failed:
                for queued in transaction.queue:
                    self._report(session, queued.command, queued.argv)
        self._report(session, command, argv)
        return None

    def _report(self, session: Session, command: Command, argv: list[bytes]) -> None:
        if command.flags & ADMIN:
            return
        database = session.db.index
        if command.traits & traits.SELECTS_DATABASE and len(argv[1]) < 10 and argv[1].isdigit():
            if int(argv[1]) < len(self._engine.keyspace.databases):
                database = int(argv[1])
        self._send_line(session, database, redact_request(self._engine.config, command, argv))

    def _send_line(self, session: Session, database: int, argv: list[bytes]) -> None:
        line = format_line(session, database, argv)
        for feed in self._feeds.values():
            feed.send(line)


class MonitorFeed:
    """The connections of one client that has sent MONITOR. Cancelling ``scope`` ends them."""

    def __init__(self, monitoring: MonitorRouting, client: Client, wait: Wait) -> None:
        self.scope = trio.CancelScope()
        self._monitoring = monitoring
        self._peers = monitoring.peers
        self._client = client
        self._session = client.session
        self._wait = wait
        self._sources: dict[Source, trio.CancelScope] = {}
        self._is_permitted = False  # a node has accepted the client's MONITOR
        self._denial = b""

    def send(self, line: bytes) -> None:
        """Send an encoded line to the client, but not before the OK reply to MONITOR."""
        if self._session.monitor and self._session.reply_mode != REPLY_OFF:
            self._session.send(line)

    async def run(self) -> None:
        """Answer MONITOR, then relay lines until the client leaves or loses permission."""
        session = self._session
        with self.scope:
            await self._peers.wait_for_cluster()
            async with trio.open_nursery() as nursery:
                for settled in await self._update(nursery):
                    await settled.wait()
                if self._denial or not self._is_permitted:
                    self._reply(Error(self._denial or NO_NODE))
                    self._monitoring.forget(session)
                    return
                session.monitor = True
                session.set_gate(GATE_NO_KEYSPACE, True)
                self._reply(OK)
                if session.is_proxy:
                    await self._update(nursery)
                while True:
                    await trio.sleep(DISCOVERY_INTERVAL_SECONDS)
                    if not session.is_proxy:
                        self._monitoring.dispatcher.slots.refresh_soon()
                    await self._update(nursery)

    def _reply(self, reply: Reply) -> None:
        if self._session.blocked is self._wait:
            self._session.engine.blocking.finish(self._wait, reply)

    async def _update(self, nursery: trio.Nursery) -> list[trio.Event]:
        """Connect to new servers, and disconnect from servers that are no longer listed.

        Return one event per new server, which is set once that server has answered or failed.
        """
        wanted: list[Source] = []
        # Another router follows the nodes itself, so they are asked only for its permission.
        if not (self._session.is_proxy and self._session.monitor):
            wanted += self._client.dispatcher.slots.list_nodes()
        wanted += await self._peers.find_peers(self._client)
        for source, scope in self._sources.items():
            if source not in wanted:
                scope.cancel()
        events = []
        for source in wanted:
            if source not in self._sources:
                self._sources[source] = trio.CancelScope()
                events.append(trio.Event())
                nursery.start_soon(self._follow, source, events[-1])
        return events

    async def _follow(self, source: Source, settled: trio.Event) -> None:
        try:
            with self._sources[source]:
                if isinstance(source, UpstreamNode):
                    await self._follow_node(source, settled)
                elif connection := await self._peers.connect_to_router(self._client.login, source):
                    await connection.listen(["MONITOR"], partial(self._take, settled, False))
        except ErrorReply as error:
            if isinstance(source, UpstreamNode) and error.code in list_codes(*DENIALS):
                self._denial = error.text.encode()
                if self._session.monitor and self._session.close is not None:
                    self._session.close()
        except Unreachable:
            pass  # `_update` reconnects later if the server is still part of the deployment
        finally:
            del self._sources[source]
            settled.set()

    async def _follow_node(self, node: UpstreamNode, settled: trio.Event) -> None:
        """Relay a node's MONITOR lines.

        The node omits requests from internal connections, including the link to its master.
        """
        if await self._peers.identify([node]):
            with closing(await self._peers.connect_to_node(self._client, node)) as connection:
                await connection.listen(["MONITOR"], partial(self._take, settled, True))

    def _take(self, settled: trio.Event, is_from_node: bool, message: PlainReply) -> None:
        """Handle a message of a node or of another router."""
        if isinstance(message, ErrorReply):
            raise message
        if not settled.is_set():
            self._is_permitted |= is_from_node
            settled.set()
        elif not (is_from_node and _is_handshake(message)):
            self.send(b"+%b\r\n" % message)


def _is_handshake(line: bytes) -> bool:
    found = COMMAND.match(line)
    return found is not None and found[1].lower() in HANDSHAKE
