"""The routing state of one client, and the ways to forward or postpone its requests."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from mypy_extensions import mypyc_attr

from sentrio.cluster.router.call import NO_SLOT, Call
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.identity import Identity
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.pool import Pool
from sentrio.cluster.router.upstream.request import Request, RequestGroup, Sender
from sentrio.cluster.transactions.protocol.steps import StepContext
from sentrio.node.acl.user import User
from sentrio.node.engine.blocking import Wait
from sentrio.node.engine.command import READONLY, Command
from sentrio.node.engine.session import GATE_NO_TOUCH
from sentrio.node.protocol.resp import NO_REPLY, Reply
from sentrio.node.protocol.retries import CLUSTER_FAULTS
from sentrio.node.server.connection import Connection

# A client's *window* is the number of its requests that may be unanswered. Reply sizes are unknown
# in advance, so the window adapts to the size of recent replies.
WINDOW_BYTES: Final = 4 * 1024 * 1024
INITIAL_WINDOW: Final = 64
MAX_WINDOW: Final = 4096
# Commands that decide how the client's later requests run: as whom, where, or in a transaction.
STATEFUL: Final = frozenset((b"auth", b"hello", b"select", b"watch", b"multi", b"exec", b"discard"))
NO_TOUCH: Final = [b"CLIENT", b"NO-TOUCH", b"ON"]


@mypyc_attr(allow_interpreted_subclasses=True)
class ClientTracker:
    """The interface of a client's CLIENT TRACKING, which uses private connections to nodes."""

    def open_pool(self, identity: Identity) -> Pool:
        """Return new connections for the client, with tracking enabled."""
        raise NotImplementedError

    def recover(self, is_loss: bool) -> None:
        """Handle a lost connection (``is_loss``) or a moved slot.

        After either event, the client may miss invalidation messages.
        """

    def invalidate_keys(self, keys: list[bytes]) -> None:
        """Invalidate keys that the client has read in a way that no node tracks."""

    def on_new_masters(self) -> None:
        """Handle the appearance of new masters."""

    def close(self) -> None:
        """Stop tracking."""


class Client(Sender):
    """The routing state of one client connection.

    - ``resumed``: a postponed request that is about to be routed again.
    - ``pool``: the upstream connections for its requests, usually shared with other clients.
    - ``pool_is_current``: ``pool`` matches its user, protocol and database. Enables the fast path.
    - ``own_pool``: private connections for per-connection state, or None until they are needed.
    - ``watched``: its watched keys, by slot.
    - ``watch_lost``: a watching connection broke or a watched slot moved, so EXEC must fail.
    - ``user``, ``password``: its credentials; empty if it has not authenticated.
    - ``is_admitted``: a node has accepted the client, with or without a password.
    - ``blocking_pool``: connections borrowed for blocking commands, or None.
    - ``withdraw``: a callback that tries to cancel its blocking command before the command takes
      effect, or None.
    - ``pop_depth``: the 1-based position of the key that served its last cross-shard blocking pop.
    - ``skipped_attempts``: how many of its next blocking commands skip the non-blocking attempt,
      because they are expected to find nothing.
    - ``home_slot``: the slot whose owner executes its keyless requests.
    - ``pubsub_pool``: the connections that carry its subscriptions, or None.
    - ``pubsub_node``: the node that serves its channel and pattern subscriptions.
    - ``tracker``: None unless it has sent CLIENT TRACKING ON.
    - ``caching_request``: a CLIENT CACHING to send along with the next request, or empty.
    - ``caching_target``: the request to which ``caching_request`` applies; empty until it arrives.
    - ``is_new_login``: its user's ACL rules have not been fetched since it logged in.
    - ``confirmed_user``: the last cached ACL rules that were confirmed to belong to its login.
    - ``is_fenced``: its next request waits for all pending replies (:meth:`try_fence`).
    - ``has_unordered``: some in-flight requests may have been sent without ordering (``router-order
      key``).
    - ``needs_plan``: a node has refused its last watched transaction, so the next one runs as a
      distributed transaction.
    - ``window``: the maximum number of its requests in flight.
    """

    __slots__ = (
        "dispatcher",
        "resumed",
        "pool",
        "pool_is_current",
        "own_pool",
        "watched",
        "watch_lost",
        "user",
        "password",
        "blocking_pool",
        "withdraw",
        "pop_depth",
        "skipped_attempts",
        "is_admitted",
        "home_slot",
        "pubsub_pool",
        "pubsub_node",
        "tracker",
        "caching_request",
        "caching_target",
        "is_new_login",
        "confirmed_user",
        "is_fenced",
        "has_unordered",
        "needs_plan",
        "window",
        "_context",
        "_context_pool",
    )

    def __init__(self, connection: Connection, dispatcher: Dispatcher) -> None:
        super().__init__(connection)
        self.dispatcher = dispatcher
        self.resumed: Call | None = None
        self.pool: Pool = dispatcher.find_pool(Identity(b"", b"", 2, 0))
        self.pool_is_current = False
        self.own_pool: Pool | None = None
        self.watched: dict[int, set[bytes]] = {}
        self.watch_lost = False
        self.user = b""
        self.password = b""
        self.blocking_pool: Pool | None = None
        self.withdraw: Callable[[], None] | None = None
        self.pop_depth = 1
        self.skipped_attempts = 0
        self.is_admitted = False
        # The owner of this slot executes keyless requests. All clients of all routers use the same
        # slot, so that publishers and subscribers meet at one node. A message then needs no hop on
        # the cluster bus, and PUBLISH counts its receivers exactly.
        self.home_slot = 0
        self.pubsub_pool: Pool | None = None
        self.pubsub_node: UpstreamNode | None = None
        self.tracker: ClientTracker | None = None
        self.caching_request: list[bytes] = []
        self.caching_target: list[bytes] = []
        self.is_new_login = False
        self.confirmed_user: User | None = None
        self.is_fenced = False
        self.has_unordered = False
        self.needs_plan = False
        self.window = INITIAL_WINDOW
        self._context: StepContext | None = None
        self._context_pool: Pool | None = None

    @property
    def identity(self) -> Identity:
        """The credentials, protocol and database with which the client's requests are executed."""
        session = self.session
        return Identity(self.user, self.password, session.protocol, session.db.index)

    def get_step_context(self) -> StepContext:
        """Return the database, protocol and login of the client's unanswered requests."""
        if self._context is None or self._context_pool is not self.pool:
            identity = self.pool.identity
            self._context = StepContext(
                identity.db, identity.protocol, identity.user, identity.password
            )
            self._context_pool = self.pool
        return self._context

    def proceed(self, request: Request) -> None:
        self.dispatcher.proceed(self.pool, request)

    def fence(self) -> None:
        self.is_fenced = True
        self.pool_is_current = False  # keeps the next request off the fast path

    def note_failure(self, command: Command, wire: bytes) -> None:
        """Disconnect the client if a command such as SELECT or AUTH failed because of an outage.

        The encoded reply ``wire`` is still sent first. The client may have pipelined more requests.
        Without the failed command, those requests would run in the wrong database, as the wrong
        user, or outside their transaction.
        """
        if command.name in STATEFUL and wire.startswith(CLUSTER_FAULTS):
            self.session.closing = True

    def note_request(self, command: Command, argv: list[bytes]) -> None:
        """Apply a pending CLIENT CACHING to one request or transaction, and drop it afterwards.

        The CLIENT CACHING stays pending if the same request is postponed and routed again.
        """
        if not self.caching_target:
            if command.name != b"multi" and not command.name.startswith(b"client|"):
                self.caching_target = argv
        elif self.caching_target is not argv:
            self.caching_request = []

    def note_loss(self, target: UpstreamNode | None) -> None:
        """Record the loss of the client's private connection to a node (None: to all nodes)."""
        owners = self.dispatcher.slots.owners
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

    def get_own_pool(self) -> Pool:
        """Return connections that only this client uses."""
        identity = self.identity
        old = self.own_pool
        if old is not None and old.identity.key == identity.key:
            return old
        if self.tracker is not None:
            own_pool = self.tracker.open_pool(identity)
        else:
            own_pool = self.dispatcher.open_pool(
                identity, on_loss=self.note_loss, on_move=self.note_move
            )
        if self.session.gate & GATE_NO_TOUCH:
            own_pool.setup_requests.append(NO_TOUCH)
        self.own_pool = own_pool
        if old is not None:
            self.dispatcher.close_pool(old)
            self.note_loss(None)
        return own_pool

    def close_own_pool(self) -> None:
        """Close the connections that only this client uses, which ends its tracking."""
        if self.tracker is not None:
            self.tracker.close()
            self.tracker = None
        if self.own_pool is not None:
            self.dispatcher.close_pool(self.own_pool)
            self.own_pool = None
            self.note_loss(None)
        self.pool_is_current = False

    # Forwarding requests to nodes.

    def forward(self, call: Call, slot: int) -> Reply:
        """Send a request to the owner of a slot. Return NO_REPLY, since the reply comes later.

        With NO_SLOT, any node can execute the request. With MULTI_SLOT, it runs as a distributed
        transaction.
        """
        self.send(self.make_request(call.command, call.argv, slot))
        return NO_REPLY

    def make_request(self, command: Command, argv: list[bytes], slot: int) -> Request:
        """Build an upstream request, and reserve a place for its reply, without sending it."""
        request = self.dispatcher.make(argv, slot, bool(command.flags & READONLY), self)
        if slot < 0:
            request.slot = self.home_slot
            request.any_node = slot == NO_SLOT
            request.is_distributed = request.may_share = slot != NO_SLOT
        if self.caching_request:
            request.group = RequestGroup([self.caching_request, argv], False)
            self.caching_request = []
        request.batch, request.index = self.add()
        return request

    def send(self, request: Request) -> None:
        """Send a request so that it takes effect after the client's earlier ones."""
        if self.own_pool is not None and self.pool is self.own_pool:
            # Tracking and CLIENT NO-TOUCH apply only to requests on the client's private
            # connections, so a request that one node can execute must not be added to a cross-shard
            # batch that other clients share.
            request.may_share = request.may_share and request.is_distributed
        request.earlier = self.last
        self.last = request
        dispatcher = self.dispatcher
        if request.earlier is None and request.may_share and self.connection.pipeline_length > 1:
            if not (request.is_distributed or dispatcher.slots.has_one_shard):
                dispatcher.pipelines.append(request)
                return
        dispatcher.send(self.pool, request)

    # Postponing requests.

    def block(self, call: Call, timeout_ms: int = 0, timeout_reply: Reply = NO_REPLY) -> Wait:
        """Block the client: execute none of its requests until the returned wait ends.

        CLIENT UNBLOCK can end the wait only if there is a ``timeout_reply``.
        """
        session = self.session
        session.running = call.command
        wait = session.engine.blocking.wait(session, call.argv, timeout_ms, timeout_reply)
        session.running = None
        wait.unblockable = timeout_reply is not NO_REPLY
        return wait

    def postpone(self, call: Call) -> PostponedCall:
        """Block the client, and return a handle whose ``resume`` routes the request again."""
        return PostponedCall(self, call, self.block(call))

    def wait_for_replies(self, call: Call) -> Reply:
        """Route a request again once all earlier ones are answered. Return NO_REPLY."""
        self.on_all_fulfilled = self.postpone(call).resume
        return NO_REPLY

    def wait_for_window(self, call: Call) -> Reply:
        """Postpone a request until all earlier ones are answered. Return NO_REPLY.

        The client's ``window`` (the maximum number of its requests in flight) is then adapted to
        the size of those replies.
        """
        count, received = self.count, self.received
        postponed = self.postpone(call)

        def adapt() -> None:
            fitting = WINDOW_BYTES * count // (self.received - received + 1)
            self.window = max(1, min(fitting, MAX_WINDOW))
            postponed.resume()

        self.on_all_fulfilled = adapt
        return NO_REPLY

    def wait_until_drained(self, call: Call) -> Reply:
        """Route a request again once the client has read its replies. Return NO_REPLY."""
        self.session.on_drained = self.postpone(call).resume
        return NO_REPLY

    def try_fence(self, call: Call, needs_refresh: bool = True) -> bool:
        """Return True if a request that may touch any key can be sent now, else postpone it.

        The request waits for the client's earlier requests, and later requests wait for its reply.
        Nodes never redirect a broadcast, so with ``needs_refresh`` the request also waits for a
        fresh slot map.
        """
        if self.count:
            self.wait_for_replies(call)
            return False
        if (
            needs_refresh
            and not call.has_fresh_slots
            and not self.dispatcher.slots.is_topology_fresh
        ):
            call.has_fresh_slots = True
            self.dispatcher.slots.refresh(self.postpone(call).resume)
            return False
        self.fence()
        return True


class PostponedCall:
    """A request that waits, and is routed again afterwards."""

    __slots__ = ("client", "call", "wait")

    def __init__(self, client: Client, call: Call, wait: Wait) -> None:
        self.client = client
        self.call = call
        self.wait = wait

    def resume(self) -> None:
        """Pass the request to the engine again, unless the client has stopped waiting."""
        client = self.client
        session = client.session
        if session.blocked is self.wait:
            session.engine.blocking.cancel(self.wait)
            if session.retry is not None:
                client.resumed = self.call
                session.retry(self.call.argv)
        if session.blocked is None:
            client.on_all_fulfilled = None
            session.on_drained = None


Handler = Callable[[Client, Call], Reply]
"""Routes a request. Returns None to let the router's engine execute it, a reply, or NO_REPLY."""
Handlers = dict[bytes, Handler]
"""Handlers by command name. A subcommand's name begins with its container's name: ``client|list``.
"""
