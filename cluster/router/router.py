"""The router component: opens connections to the nodes, and schedules retries."""

from __future__ import annotations

import socket
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import trio

from sentrio.cluster.router.auth_gate import AuthGate
from sentrio.cluster.router.blocking import BlockingRouter
from sentrio.cluster.router.broadcasting import URGENT, Broadcasting
from sentrio.cluster.router.caching import Caching
from sentrio.cluster.router.clients import ClusterClients
from sentrio.cluster.router.cross_slot.requests import CrossSlotRequests
from sentrio.cluster.router.cursors import Cursors
from sentrio.cluster.router.discovery import NO_ACCESS, Discovery
from sentrio.cluster.router.dispatcher import RETRY_DELAY_NS, Dispatcher
from sentrio.cluster.router.encoded import NULLS, read_text
from sentrio.cluster.router.guard import Client, RouterGuard
from sentrio.cluster.router.info import ROUTER_SECTION
from sentrio.cluster.router.keyless import add_keyless_handlers
from sentrio.cluster.router.logins import Logins
from sentrio.cluster.router.monitoring import Monitoring
from sentrio.cluster.router.peers import Peers
from sentrio.cluster.router.probe import LoginDenied, NotSentrio
from sentrio.cluster.router.recovery import Recoveries
from sentrio.cluster.router.rights import Rights
from sentrio.cluster.router.slow_reads import Claims
from sentrio.cluster.router.subscriptions import Subscriptions
from sentrio.cluster.router.transactions import TransactionRouter
from sentrio.cluster.router.upstream import UNKNOWN
from sentrio.cluster.router.watchdog import Watchdog
from sentrio.node.client.errors import Unreachable
from sentrio.node.client.login import Credentials
from sentrio.node.engine.component import Component
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.suspension import BUSY
from sentrio.node.protocol import refusals
from sentrio.node.protocol.replies import ERROR, MalformedReply
from sentrio.node.protocol.resp import encode_error, encode_request
from sentrio.node.system.network import CONNECT_TIMEOUT_SECONDS
from sentrio.node.system.wire import SocketWire

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Sequence

    from sentrio.cluster.router.upstream import Request, Upstream
    from sentrio.node.client.address import Address
    from sentrio.node.engine.session import Session
    from sentrio.node.server.connection import Connection
    from sentrio.node.server.server import Server
    from sentrio.node.services.clients.connection import Connections

READ_BYTES: Final = 4096
OPEN_STREAM: Final = [b"CLUSTER", b"COMPLETIONS", b"OPEN"]
MIN_POOL_LIMIT: Final = 16  # shared pools allowed before unused ones are closed
# Commands that the router executes, including their subcommands.
LOCAL: Final = frozenset(
    (b"client", b"command", b"echo", b"lolwut", b"multi", b"ping", b"quit", b"time")
)


class Router(Component):
    """Serves the clients of a router."""

    def __init__(self, server: Server, seeds: Iterable[Address], connections: Connections) -> None:
        """``seeds`` are the nodes from which the router discovers the cluster."""
        super().__init__(server.engine)
        config = server.config
        self._hub = server.hub
        self._network = server.tls.to_nodes
        self._nursery: trio.Nursery | None = None
        self._delayed = trio.Event()  # set when a request has been delayed
        self._pool_limit = MIN_POOL_LIMIT  # with more shared pools, unused ones are closed
        # The connections to nodes and their bytes. Counted in each tick, to keep INFO cheap.
        self._links = self._link_memory = 0
        self.dispatcher = Dispatcher(
            server.engine,
            server.hub,
            connect=self._connect,
            refresh_soon=self._refresh_soon,
            on_delay=self._wake,
            on_masters=self._on_new_masters,
            recover=self._recover,
            claim=self._claim,
        )
        self._claims = Claims(self.dispatcher)
        self.recoveries = Recoveries(self.dispatcher, self._wake)
        auth_gate = AuthGate(self.dispatcher, connections)
        self.discovery = Discovery(
            self.dispatcher,
            self._network,
            server.log,
            seeds,
            auth_gate,
        )
        self._peers = Peers(server, self.dispatcher, self.discovery)
        self.guard = RouterGuard(self.dispatcher, self, LOCAL)
        self.broadcasting = Broadcasting(self.guard)
        self.broadcasting.reply_filters[b"config|resetstat"] = self._reset_statistics
        self.broadcasting.reply_filters[b"config|set"] = auth_gate.follow_password
        add_keyless_handlers(self.guard, self.broadcasting)
        self.logins = Logins(self.guard, auth_gate)
        self.cross_slot = CrossSlotRequests(self.guard, self.broadcasting, self._start)
        self.rights = Rights(server, self.guard, self.broadcasting)
        self.transactions = TransactionRouter(self.guard, self.cross_slot, self.broadcasting)
        clients = ClusterClients(self.guard, self._peers, self._start)
        self.broadcasting.observers[b"acl|deluser"] = clients.disconnect_users
        self._monitoring = Monitoring(self.guard, self._peers, self.cross_slot.scripts, self._start)
        Caching(self.guard)
        Cursors(self.guard)
        self._subscriptions = Subscriptions(self.guard)
        self.waiting = BlockingRouter(self.guard, self.cross_slot, self._start)
        self._watchdog = Watchdog(self.dispatcher, self.discovery, self._start)
        config.on_change(("router-order", "router-timeout"), self._configure)
        config.on_change(("masteruser", "masterauth", "requirepass"), self._log_in)
        self._configure()
        self._log_in()

    def _configure(self) -> None:
        config = self.engine.config
        self.dispatcher.timeout_ns = config.integer("router-timeout") * 1_000_000
        self.guard.is_fully_ordered = config.text("router-order") == "full"

    def _log_in(self) -> None:
        config = self.engine.config
        # With a name, AUTH also succeeds at nodes that need no password.
        user = config.text("masteruser") or "default"
        password = config.text("masterauth") or config.text("requirepass")
        self.discovery.log_in(Credentials(user, password))
        self.cross_slot.coordination.log_in(user.encode(), password.encode())
        self.rights.log_in(user.encode(), password.encode())

    def sections(self) -> Sequence[Section]:
        return [Section(ROUTER_SECTION, self._collect), Section("Stats", self.rights.log.collect)]

    def reset_statistics(self) -> None:
        self.rights.log.reset_counts()

    def _collect(self) -> Fields:
        return [
            ("router_mem_clients", self.engine.client_stats.clients_memory),
            ("router_links", self._links),
            ("router_mem_links", self._link_memory),
            ("router_transactions", len(self.cross_slot.coordination.jobs)),
            ("router_transaction_retries", self.cross_slot.coordination.retries),
            ("router_recoveries", self.recoveries.count),
            ("router_slow_reads", len(self._claims.running)),
        ]

    def _reset_statistics(self, argv: list[bytes], wire: bytes) -> bytes:
        """Reset the router's own counters when the nodes have reset theirs."""
        if wire[0] != ERROR:
            self.engine.reset_statistics()
        return wire

    def receive(self, connection: Connection) -> None:
        """Route the requests of a client that has just connected."""
        session = connection.session
        session.promises = Client(connection, self.dispatcher)

    def tick(self, now_ns: int) -> None:
        self.dispatcher.close_stale()
        self._watchdog.tick(now_ns)
        self.waiting.tick(now_ns)
        self._claims.tick()
        self.rights.tick(now_ns)
        self.cross_slot.coordination.tick(now_ns)
        links = [link for pool in self.dispatcher.pools for link in pool.upstreams.values()]
        for link in links:
            link.acknowledge_if_idle(now_ns)
        self.dispatcher.flush()
        self._links = len(links)
        self._link_memory = sum(link.memory for link in links)
        if len(self.dispatcher.shared) > self._pool_limit:
            self._close_unused()

    def _close_unused(self) -> None:
        """Close the shared pools whose identity no client uses any more."""
        dispatcher = self.dispatcher
        used = {client.pool.identity.key for client in self._list_clients()}
        for key, pool in list(dispatcher.shared.items()):
            if key not in used and not pool.is_busy:
                dispatcher.close_pool(pool)
        self.waiting.close_idle()
        self._pool_limit = max(MIN_POOL_LIMIT, 2 * len(dispatcher.shared))

    def _list_clients(self) -> list[Client]:
        found = [session.promises for session in self.engine.sessions.values()]
        return [client for client in found if isinstance(client, Client)]

    def _on_new_masters(self) -> None:
        for client in self._list_clients():
            self._subscriptions.on_new_masters(client)
            if client.tracker is not None:
                client.tracker.on_new_masters()

    def session_closed(self, session: Session) -> None:
        self.session_reset(session)

    def session_reset(self, session: Session) -> None:
        """Close the client's own connections."""
        client = session.promises
        if isinstance(client, Client):
            self._subscriptions.forget(client)
            self._monitoring.forget(session)
            self.waiting.release_pool(client)
            self.guard.close_own_pool(client)

    def _start(self, task: Callable[[], Awaitable[None]]) -> None:
        assert self._nursery is not None
        self._nursery.start_soon(self._run_guarded, task)

    async def _run_guarded(self, task: Callable[[], Awaitable[None]]) -> None:
        """Run a client's task. A bug in it must not end the server."""
        try:
            await task()
        except Exception:
            self.dispatcher.report_bug()

    def _refresh_soon(self) -> None:
        self.discovery.refresh_soon()

    def _recover(self, upstream: Upstream, sent: list[tuple[int, Request]]) -> None:
        self.recoveries.begin(upstream, sent)

    def _claim(
        self, upstream: Upstream, request: Request, ticket: bytes, later: list[Request]
    ) -> None:
        self._claims.begin(upstream, request, ticket, later)

    def _wake(self) -> None:
        self._delayed.set()

    async def run(self) -> None:
        async with trio.open_nursery() as self._nursery:
            self._nursery.start_soon(self.discovery.run)
            self._start(self._peers.run)
            self._nursery.start_soon(self._identify_masters)
            while True:
                await self._delayed.wait()
                self._delayed = trio.Event()
                while self._retry():  # noqa: ASYNC110 as many as there are
                    await trio.sleep(RETRY_DELAY_NS / 1e9)

    async def _identify_masters(self) -> None:
        """Have masters that do not run Sentrio logged at the start, before a request meets them."""
        await self.discovery.known.wait()
        await self._peers.identify(master for _, master in self.dispatcher.masters())

    def _retry(self) -> bool:
        """Continue the recoveries, and resend what is due. Return whether anything is left."""
        is_recovering = self.recoveries.poll()
        return self.dispatcher.release_due() or is_recovering

    # Connections to nodes.

    def _connect(self, upstream: Upstream) -> None:
        assert self._nursery is not None
        self._nursery.start_soon(self._open, upstream)

    async def _open(self, upstream: Upstream) -> None:
        """Connect to a node, verify its identity, and pass the connection to the hub."""
        target = upstream.target
        try:
            # Requests are waiting, so the TLS handshake does not get its usual time.
            with trio.fail_after(2 * CONNECT_TIMEOUT_SECONDS):
                stream = await self._network.connect(
                    target.host, target.port, "", CONNECT_TIMEOUT_SECONDS
                )
        except (OSError, trio.TooSlowError):
            upstream.fail()
            return
        close = partial(_close, stream)
        try:
            upstream.process = await self.discovery.identify(target)
            with trio.fail_after(CONNECT_TIMEOUT_SECONDS):
                refusal = await _handshake(stream, upstream)
                if not refusal and upstream.process is UNKNOWN:
                    await _serve_urgent(stream, upstream)
                    refusal = encode_error(BUSY.text)
        except LoginDenied:
            refusal = NO_ACCESS
        except NotSentrio:
            refusal = encode_error(refusals.NOT_A_SENTRIO_NODE % str(target).encode())
        except (Unreachable, OSError, MalformedReply, trio.BrokenResourceError, trio.TooSlowError):
            close()
            upstream.fail()
            return
        except BaseException:
            close()
            raise
        sock = self._network.share_socket(stream)
        if refusal or upstream.is_closed or sock is None:
            close()
            if refusal:
                upstream.refuse(refusal)
            return
        upstream.release = close
        upstream.begin(sock, self._open_wire(sock))

    def _open_wire(self, sock: socket.socket) -> Any:
        # The descriptor of an encrypted connection must not be read directly.
        return self._hub.open_wire(sock) if type(sock) is socket.socket else SocketWire(sock)


def _close(stream: Any) -> None:
    """Close a stream's socket at once, below any encryption."""
    stream.socket.close()


async def _handshake(stream: trio.abc.Stream, upstream: Upstream) -> bytes:
    """Send the connection's setup requests. Return the first error, or empty bytes.

    HELLO is always sent, to prove that the node is alive. A proxy such as Docker's accepts
    connections for a dead node, and writes sent there could not be retried safely.
    """
    pool = upstream.pool
    requests = pool.identity.handshake_requests()
    setup = list(pool.setup_requests)
    if pool.prepare is not None:
        setup.append(await pool.prepare(upstream.target))
    is_anonymous = not (pool.identity.user or pool.identity.password)
    is_plain = len(requests) == 1 and not setup and pool.identity.protocol == 2
    if is_anonymous and pool.dispatcher.engine.config.boolean("tls-cluster"):
        requests.insert(0, [b"RESET"])  # undoes an automatic login by the router's certificate
    if pool.is_recorded and upstream.process is not UNKNOWN:
        replies = await _exchange(stream, upstream, [*requests, OPEN_STREAM, *setup])
        opened = replies.pop(len(requests))
        if opened in NULLS:
            upstream.is_outdated = True
        elif opened[0] != ERROR:
            upstream.open_stream(read_text(opened), len(setup))
    else:
        replies = await _exchange(stream, upstream, requests + setup)
    requests += setup
    # With BCAST, messages may follow at once. The splitter keeps the beginning of the last one.
    for wire in replies[len(requests) :]:
        if pool.on_push is not None and not upstream.is_closed:
            pool.on_push(wire)
    refusal = next((reply for reply in replies if reply[0] == ERROR), b"")
    if is_plain and refusal.startswith(b"-NOAUTH"):
        return b""  # each request gets the usual text for that
    if refusal.startswith(b"-ERR max number of clients"):
        return encode_error(refusals.NODE_IS_FULL)  # the client's own connection stays open
    if is_anonymous and not refusal:
        pool.dispatcher.was_open = True
    return refusal


async def _serve_urgent(stream: trio.abc.Stream, upstream: Upstream) -> None:
    """Send only the queued requests needed to kill a script, and pass on their replies.

    A node that is busy with a script cannot be identified, so no other request may be sent to it.
    """
    while not upstream.is_closed:
        request = next(filter(_is_urgent, upstream.queue), None)
        if request is None:
            return
        replies = await _exchange(stream, upstream, [request.argv])
        if request in upstream.queue:
            upstream.queue.remove(request)
            request.answer(replies[0])


def _is_urgent(request: Request) -> bool:
    words = [word.lower() for word in request.argv[:2]]
    return request.group is None and (words[0] == b"auth" or b"|".join(words) in URGENT)


async def _exchange(
    stream: trio.abc.Stream, upstream: Upstream, requests: list[list[bytes]]
) -> list[bytes]:
    """Send requests, and return their replies with any messages that have arrived behind them."""
    await stream.send_all(b"".join(map(encode_request, requests)))
    replies: list[bytes] = []
    while len(replies) < len(requests):
        data = await stream.receive_some(READ_BYTES)
        if not data:
            raise OSError("connection closed")
        replies += upstream.splitter.feed(bytes(data))
    return replies
