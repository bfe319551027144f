"""Intercepts requests in the engine, and decides which nodes execute them.

The guard runs at the routing stage. Where a node would reply MOVED, it forwards the request to the
slot's owner, and reserves a place for the reply in the client's output.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from sentrio.cluster.mode.routing import CHANNELS, FIRST, NO_KEYS, find_kind
from sentrio.cluster.router.dispatcher import Dispatcher
from sentrio.cluster.router.ordering import claim_keys
from sentrio.cluster.router.upstream import (
    NOT_EXECUTED,
    UNCONFIRMED,
    Callback,
    Identity,
    Pool,
    Request,
    RequestGroup,
    Sender,
    UpstreamNode,
)
from sentrio.node.engine.admission import NEVER_QUEUED, SUBSCRIBED_ALLOWED
from sentrio.node.engine.blocking import Wait
from sentrio.node.engine.command import (
    BLOCKING,
    MODULE,
    NO_MANDATORY_KEYS,
    PUBSUB,
    READONLY,
    Command,
)
from sentrio.node.engine.proxies import ROUTER_NAME
from sentrio.node.engine.session import GATE_MULTI, GATE_NO_TOUCH, GATE_SUBSCRIBED, Session
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import NO_REPLY, QUEUED, Error, Reply
from sentrio.node.protocol.slots import SLOTS, key_slot
from sentrio.node.server.connection import Connection

if TYPE_CHECKING:
    from sentrio.cluster.router.parts import RouterParts

# A client's further requests are held back if it has not read this many bytes of
# replies, or if its *window* of unanswered requests is full. Reply sizes are unknown in advance, so
# the window adapts to the size of recent replies.
MAX_UNREAD_BYTES: Final = 1024 * 1024
WINDOW_BYTES: Final = 4 * 1024 * 1024
INITIAL_WINDOW: Final = 64
MAX_WINDOW: Final = 4096

# How a request is routed, in addition to the kinds of `cluster/mode/routing.py`.
LOCAL_KIND: Final = 10  # by the engine, as if there were no cluster
HANDLER_KIND: Final = 11  # by a function of its own

# Slots of requests whose keys are not in one slot.
NO_SLOT: Final = -1
MULTI_SLOT: Final = -2

# Commands that concern a single node, or would change the state of a shared connection.
UNSHAREABLE: Final = frozenset(
    (
        *(b"failover", b"hotkeys|get", b"hotkeys|reset", b"hotkeys|start", b"hotkeys|stop"),
        *(b"psync", b"replconf", b"replicaof", b"script|debug", b"shutdown", b"slaveof", b"sync"),
        *(b"module|load", b"module|loadex", b"module|unload", b"module|restore", b"trimslots"),
    )
)

# All that routers send each other. Their connections are not listed, so they may do nothing else.
PEER_COMMANDS: Final = frozenset(
    (
        *(b"client|kill", b"client|list", b"client|pause", b"client|unblock", b"client|unpause"),
        *(b"hello", b"monitor", b"reset"),
    )
)

# Commands that decide how the client's later requests run: as whom, where, or in a transaction.
STATEFUL: Final = frozenset((b"auth", b"hello", b"select", b"watch", b"multi", b"exec", b"discard"))
# The errors of an outage, which a single server would not have given.
OUTAGE_ERRORS: Final = (
    *(*NOT_EXECUTED, UNCONFIRMED),
    *(b"-" + refusals.NODE_IS_FULL, b"-" + refusals.CONNECTION_KEEPS_CLOSING),
)

NO_TOUCH: Final = [b"CLIENT", b"NO-TOUCH", b"ON"]

# Routes a request in its own way, and returns what :meth:`RouterGuard.admit` returns.
Handler = Callable[["Client", Command, list[bytes]], Reply]


@mypyc_attr(allow_interpreted_subclasses=True)
class ClientTracker:
    """Makes the nodes track what a client reads over its own connections (:mod:`.caching`)."""

    def open_pool(self, identity: Identity) -> Pool:
        """Return new connections for the client, with tracking enabled."""
        raise NotImplementedError

    def recover(self, is_loss: bool) -> None:
        """Handle a lost connection or a moved slot, after which invalidations may be missed."""

    def invalidate_keys(self, keys: list[bytes]) -> None:
        """Keep the client from caching keys that it has read, but that no node tracks."""

    def on_new_masters(self) -> None:
        """Handle the appearance of new masters."""

    def close(self) -> None:
        """Stop tracking."""


class Client(Sender):
    """The routing state of one client connection.

    - ``pool``: the upstream connections for its requests, usually shared with other clients.
    - ``pool_is_current``: ``pool`` matches its user, protocol and database. Enables the fast path.
    - ``own_pool``: private connections for per-connection state, or None until they are needed.
    - ``watched``: the slots of its watched keys.
    - ``watch_lost``: a watching connection broke or a watched slot moved, so EXEC must fail.
    - ``user``, ``password``: its credentials; empty if it has not authenticated.
    - ``is_admitted``: a node has accepted it, with or without a password.
    - ``blocking_pool``: connections borrowed for blocking commands, or None.
    - ``home_slot``: the slot whose owner executes its keyless requests.
    - ``pubsub_pool``: the connections that carry its subscriptions, or None.
    - ``pubsub_node``: the node that serves its channel and pattern subscriptions.
    - ``tracker``: None unless it has sent CLIENT TRACKING ON.
    - ``caching_request``: a CLIENT CACHING to send along with the next request, or empty.
    - ``caching_target``: that next request; empty until it arrives.
    - ``is_new_login``: its user's rules have not been read since it logged in (:mod:`.rights`).
    - ``checked_request``: the request for which those rules have just been read.
    - ``rules_error``: the error for that request if they could not be read, or empty.
    - ``is_fenced``: its next request waits for all replies (:meth:`RouterGuard.fence`).
    - ``refreshed_for``: the request for which the topology was last refreshed.
    - ``looked_up``: the EVALSHA for which a node was last asked for the script's text.
    - ``transactions``: how many of its unanswered requests are transactions over several slots.
    - ``ordered_slot``: with ``router-order full``, the slot of its last request, or negative.
    - ``last_message``: its ``total`` of requests when the last PUBLISH had been sent.
    - ``window``: the maximum number of its requests in flight.
    - ``claimed``: keys for which later requests may have to wait (:mod:`.ordering`).
    """

    __slots__ = (
        "pool",
        "pool_is_current",
        "own_pool",
        "watched",
        "watch_lost",
        "user",
        "password",
        "blocking_pool",
        "is_admitted",
        "home_slot",
        "pubsub_pool",
        "pubsub_node",
        "tracker",
        "caching_request",
        "caching_target",
        "is_new_login",
        "checked_request",
        "rules_error",
        "is_fenced",
        "refreshed_for",
        "looked_up",
        "transactions",
        "ordered_slot",
        "last_message",
        "window",
        "claimed",
    )

    def __init__(self, connection: Connection, dispatcher: Dispatcher) -> None:
        super().__init__(connection)
        self.pool: Pool = dispatcher.find_pool(Identity(b"", b"", 2, 0))
        self.pool_is_current = False
        self.own_pool: Pool | None = None
        self.watched: dict[int, None] = {}
        self.watch_lost = False
        self.user = b""
        self.password = b""
        self.blocking_pool: Pool | None = None
        self.is_admitted = False
        self.home_slot = connection.session.id * 101 % SLOTS
        self.pubsub_pool: Pool | None = None
        self.pubsub_node: UpstreamNode | None = None
        self.tracker: ClientTracker | None = None
        self.caching_request: list[bytes] = []
        self.caching_target: list[bytes] = []
        self.is_new_login = False
        self.checked_request: list[bytes] = []
        self.rules_error = b""
        self.is_fenced = False
        self.refreshed_for: list[bytes] = []
        self.looked_up: list[bytes] = []
        self.transactions = 0
        self.ordered_slot = NO_SLOT
        self.last_message = 0
        self.window = INITIAL_WINDOW
        self.claimed: dict[bytes, bool] = {}

    @property
    def identity(self) -> Identity:
        """The credentials, protocol and database with which the client's requests are executed."""
        session = self.session
        return Identity(self.user, self.password, session.protocol, session.db.index)

    def fence(self) -> None:
        self.is_fenced = True
        self.pool_is_current = False  # keeps the next request off the fast path

    def note_failure(self, command: Command, wire: bytes) -> None:
        """Disconnect the client after the reply ``wire`` if an outage failed a STATEFUL command.

        The client may have pipelined more requests. They would run in the wrong database, as the
        wrong user, or outside their transaction.
        """
        if command.name in STATEFUL and wire.startswith(OUTAGE_ERRORS):
            self.session.closing = True

    def note_request(self, command: Command, argv: list[bytes]) -> None:
        """Keep CLIENT CACHING for one request or transaction, which may have to begin again."""
        if not self.caching_target:
            if command.name != b"multi" and not command.name.startswith(b"client|"):
                self.caching_target = argv
        elif self.caching_target is not argv:
            self.caching_request = []

    def note_loss(self, target: UpstreamNode | None) -> None:
        """Record the loss of the client's private connection to a node (None: to all nodes)."""
        owners = self.pool.dispatcher.owners
        for slot in self.watched:
            if target is None or owners[slot] is target:
                self.watch_lost = True
        if self.tracker is not None:
            self.tracker.recover(True)

    def note_move(self, slot: int) -> None:
        """Record that a slot has left a node to which the client has a private connection."""
        if slot in self.watched:
            self.watch_lost = True
        if self.tracker is not None:
            self.tracker.recover(False)


class RouterGuard:
    """Routes the requests of all clients of the router.

    handlers    routing functions by command name, for commands that need special handling. The
                names of subcommands begin with that of the container.
    """

    __slots__ = (
        "dispatcher",
        "handlers",
        "local",
        "is_fully_ordered",
        "_parts",
        "_kinds",
    )

    def __init__(
        self,
        dispatcher: Dispatcher,
        parts: RouterParts,
        local: frozenset[bytes],
    ) -> None:
        self.dispatcher = dispatcher
        self.handlers: dict[bytes, Handler] = dict.fromkeys(UNSHAREABLE, _refuse_unshareable)
        self.local = local  # the names of commands for this server
        self.is_fully_ordered = False  # router-order full
        self._parts = parts
        self._kinds: dict[Command, int] = {}

    def admit(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Return None if this server executes the request, an error, NO_REPLY or QUEUED."""
        client = session.promises
        if not isinstance(client, Client):
            return None
        kind = self._kinds.get(command, -1)
        if (
            kind == FIRST
            and not session.gate
            and client.pool_is_current
            and len(client.claimed) == 0
            and not self.is_fully_ordered
            and client.count < client.window
            and session.out_size < MAX_UNREAD_BYTES
        ):
            self.forward(client, command, argv, key_slot(argv[1]))
            return NO_REPLY
        if kind < 0:
            kind = self._kinds[command] = self._classify(command)
        return self._route(client, kind, command, argv)

    def _classify(self, command: Command) -> int:
        container = command.container
        if command.name in self.handlers:
            return HANDLER_KIND
        if command.name in self.local or (container is not None and container.name in self.local):
            return LOCAL_KIND
        if command.flags & BLOCKING:
            return HANDLER_KIND
        return find_kind(command)

    def _route(self, client: Client, kind: int, command: Command, argv: list[bytes]) -> Reply:
        session = client.session
        gate = session.gate
        if (
            gate & GATE_MULTI
            or kind in (LOCAL_KIND, HANDLER_KIND)
            or (kind != FIRST and self.find_slot(command, argv) == MULTI_SLOT)
        ):
            denial = self._check_rights(client, command, argv)
            if denial is not None:
                return denial
        if gate & GATE_MULTI and command.name not in NEVER_QUEUED:
            return QUEUED  # by the engine
        if gate & GATE_SUBSCRIBED and session.protocol == 2:
            if command.name not in SUBSCRIBED_ALLOWED:
                return None
        if client.count >= client.window:
            return self._wait_window(client, command, argv)
        if client.is_fenced and client.count:
            return self.wait_for_replies(client, command, argv)
        client.is_fenced = False
        if session.out_size >= MAX_UNREAD_BYTES:
            return self._wait_drained(client, command, argv)
        if not client.pool_is_current:
            is_peer = session.is_proxy and session.info.name == ROUTER_NAME
            if is_peer and command.name not in PEER_COMMANDS:
                return Error(refusals.RESERVED_NAME)
            refusal = (
                None
                if client.is_admitted
                else self._parts.logins.check_admission(client, command, argv)
            )
            if refusal is not None:
                return refusal
            if client.caching_request:
                client.note_request(command, argv)
            use_own = client.tracker is not None or client.watched or gate & GATE_NO_TOUCH
            pool = (
                self.get_own_pool(client) if use_own else self.dispatcher.find_pool(client.identity)
            )
            if pool is not client.pool and client.count:
                return self.wait_for_replies(client, command, argv)
            client.pool = pool
            client.pool_is_current = client.is_admitted and not (client.caching_request or is_peer)
        if kind == LOCAL_KIND:
            return None
        if self._must_follow(client, command, argv):
            return self.wait_for_replies(client, command, argv)
        if not client.count:
            client.claimed.clear()
        if not claim_keys(client.claimed, session, command, argv):
            return self.wait_for_replies(client, command, argv)
        if kind == HANDLER_KIND:
            handler = self.handlers.get(command.name)
            if handler is None:
                return self._parts.waiting.wait(client, command, argv)
            return handler(client, command, argv)
        slot = self.find_slot(command, argv)
        if slot == MULTI_SLOT:
            return self._parts.cross_slot.route(client, command, argv)
        if slot == NO_SLOT and _is_broadcast(command):
            return self._parts.broadcasting.broadcast(client, command, argv)
        if slot == NO_SLOT and command.flags & MODULE:
            return self._parts.waiting.forward_alone(client, command, argv)
        self.forward(client, command, argv, slot)
        return NO_REPLY

    def _check_rights(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Check a request that no node may get as it is. Return None if it is allowed."""
        denial = self._parts.rights.check(client, command, argv)
        if type(denial) is Error and command.name == b"exec":
            self._parts.transactions.end_watches(client)  # the engine discards the transaction
        return denial

    def _must_follow(self, client: Client, command: Command, argv: list[bytes]) -> bool:
        """Return whether a request must wait for earlier ones, whatever their keys."""
        if self.is_fully_ordered:
            slot = self.find_slot(command, argv)
            earlier, client.ordered_slot = client.ordered_slot, slot
            return client.count > 0 and (slot < 0 or slot != earlier)
        if client.transactions and _may_use_unnamed_keys(client.session, command):
            return True
        if not _publishes(client.session, command):
            return False
        # Subscribers must find what the client has written before. Messages need no wait among
        # themselves.
        is_waiting = client.count > 0 and client.total != client.last_message
        if not is_waiting and command.name != b"exec":
            client.last_message = client.total + 1
        return is_waiting

    def find_slot(self, command: Command, argv: list[bytes]) -> int:
        """Return the slot of all keys of a request, NO_SLOT if it has no keys, or MULTI_SLOT."""
        kind = self._kinds.get(command, -1)
        if kind < 0:
            kind = self._kinds[command] = self._classify(command)
        if kind in (FIRST, CHANNELS):
            return key_slot(argv[1])
        if kind == NO_KEYS:
            return NO_SLOT
        try:
            positions = command.key_positions(argv)
        except ValueError:
            return NO_SLOT  # the node reports the error
        if not positions:
            return NO_SLOT
        slot = key_slot(argv[positions[0]])
        for at in positions:
            if key_slot(argv[at]) != slot:
                return MULTI_SLOT
        return slot

    # Sending.

    def forward(self, client: Client, command: Command, argv: list[bytes], slot: int) -> None:
        """Send a request to the owner of a slot, and promise the reply to the client.

        With NO_SLOT, any node can execute it.
        """
        dispatcher = self.dispatcher
        request = dispatcher.make(argv, slot, bool(command.flags & READONLY), client)
        if slot == NO_SLOT:
            request.slot = client.home_slot
            request.any_node = True
        if client.caching_request:
            request.group = RequestGroup([client.caching_request, argv], False)
            client.caching_request = []
        request.batch, request.index = client.add()
        dispatcher.send(client.pool, request)

    def ask(
        self,
        pool: Pool,
        argv: list[bytes],
        slot: int,
        call: Callable[[bytes], None],
        any_node: bool = False,
        sender: Sender | None = None,
    ) -> Request:
        """Send a request that changes nothing to the owner of a slot, and pass on the reply.

        ``any_node``: another node can execute it, too. ``sender``: the client whose own request
        waits for the reply, and is dropped with this one.
        """
        request = self.dispatcher.make(argv, slot, True, sender)
        request.any_node = any_node
        request.receiver = Callback(call)
        self.dispatcher.send(pool, request)
        return request

    def get_own_pool(self, client: Client) -> Pool:
        """Return connections that only this client uses."""
        identity = client.identity
        old = client.own_pool
        if old is not None and old.identity.key == identity.key:
            return old
        if client.tracker is not None:
            own_pool = client.tracker.open_pool(identity)
        else:
            own_pool = self.dispatcher.open_pool(
                identity, on_loss=client.note_loss, on_move=client.note_move
            )
        if client.session.gate & GATE_NO_TOUCH:
            own_pool.setup_requests.append(NO_TOUCH)
        client.own_pool = own_pool
        if old is not None:
            self.dispatcher.close_pool(old)
            client.note_loss(None)
        return own_pool

    def close_own_pool(self, client: Client) -> None:
        """Close the connections that only this client uses, which ends its tracking."""
        if client.tracker is not None:
            client.tracker.close()
            client.tracker = None
        if client.own_pool is not None:
            self.dispatcher.close_pool(client.own_pool)
            client.own_pool = None
            client.note_loss(None)
        client.pool_is_current = False

    # Waiting.

    def block(
        self,
        client: Client,
        command: Command,
        argv: list[bytes],
        timeout_ms: int = 0,
        timeout_reply: Reply = NO_REPLY,
    ) -> Wait:
        """Execute no further request of the client until the returned wait ends.

        Without a ``timeout_reply``, CLIENT UNBLOCK does not end it.
        """
        session = client.session
        session.running = command
        blocking = self.dispatcher.engine.blocking
        wait = blocking.wait(session, argv, timeout_ms, timeout_reply)
        session.running = None
        wait.unblockable = timeout_reply is not NO_REPLY
        return wait

    def wait_for_replies(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Block the client, and route the request again once all earlier ones are answered."""
        client.on_all_fulfilled = _DeferredRequest(client, self.block(client, command, argv)).resume
        return NO_REPLY

    def fence(
        self, client: Client, command: Command, argv: list[bytes], needs_refresh: bool = True
    ) -> bool:
        """Return whether a broadcast can be sent now. If not, it is routed again later.

        A broadcast may touch any key, so it waits for the client's earlier requests, and later
        requests wait for it. Nodes never redirect it, so with ``needs_refresh`` it also waits for a
        fresh slot map.
        """
        if client.count:
            self.wait_for_replies(client, command, argv)
            return False
        if (
            needs_refresh
            and client.refreshed_for is not argv
            and not self.dispatcher.is_topology_fresh
        ):
            client.refreshed_for = argv
            self.dispatcher.refresh(
                _DeferredRequest(client, self.block(client, command, argv)).resume
            )
            return False
        client.refreshed_for = []
        client.fence()
        return True

    def _wait_window(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Retry the request once the window has drained, and resize the window to the replies."""
        count, received = client.count, client.received
        deferred = _DeferredRequest(client, self.block(client, command, argv))

        def adapt() -> None:
            fitting = WINDOW_BYTES * count // (client.received - received + 1)
            client.window = max(1, min(fitting, MAX_WINDOW))
            deferred.resume()

        client.on_all_fulfilled = adapt
        return NO_REPLY

    def _wait_drained(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Retry the request once the client has read its replies."""
        wait = self.block(client, command, argv)
        client.session.on_drained = _DeferredRequest(client, wait).resume
        return NO_REPLY


class _DeferredRequest:
    """Executes a request that had to wait."""

    __slots__ = ("client", "wait")

    def __init__(self, client: Client, wait: Wait) -> None:
        self.client = client
        self.wait = wait

    def resume(self) -> None:
        client = self.client
        session = client.session
        client.on_all_fulfilled = None
        session.on_drained = None
        if session.blocked is self.wait:
            session.engine.blocking.cancel(self.wait)
            if session.retry is not None:
                session.retry(self.wait.argv)


def _publishes(session: Session, command: Command) -> bool:
    """Return whether a request is PUBLISH or SPUBLISH, or a transaction with one."""
    if command.name == b"exec" and session.transaction is not None:
        return session.transaction.flags & PUBSUB != 0
    return command.name in (b"publish", b"spublish")


def _may_use_unnamed_keys(session: Session, command: Command) -> bool:
    """Return whether a request is a script or SORT, or a transaction with one."""
    if command.name == b"exec" and session.transaction is not None:
        queue = session.transaction.queue
        return any(_may_use_unnamed_keys(session, queued.command) for queued in queue)
    return command.flags & NO_MANDATORY_KEYS != 0 or command.name.startswith(b"sort")


def _is_broadcast(command: Command) -> bool:
    """Return whether a command without keys is meant for all nodes."""
    return any(tip.startswith("request_policy:all") for tip in command.spec.tips)


def _refuse_unshareable(client: Client, command: Command, argv: list[bytes]) -> Reply:
    return Error(refusals.CONCERNS_ONE_NODE % command.name)
