"""Intercepts requests in the engine, classifies each once, and passes it to its handler.

The guard runs at the routing stage. Where a node would reply MOVED, it forwards the request to the
slot's owner, and reserves a place for the reply in the client's output.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.member.routing import FIRST, find_kind
from sentrio.cluster.router.call import MULTI_SLOT, NO_SLOT, Call, is_local
from sentrio.cluster.router.client import Client, Handler, Handlers
from sentrio.cluster.router.sessions.blocking.routing import BlockingRouter
from sentrio.cluster.router.sessions.broadcasting import Broadcasting
from sentrio.cluster.router.sessions.cross_slot import CrossSlotRequests, may_share
from sentrio.cluster.router.sessions.logins import Logins
from sentrio.cluster.router.sessions.module_commands import KeylessModuleRouter
from sentrio.cluster.router.sessions.pubsub.pending import PendingChanges
from sentrio.cluster.router.sessions.rights import Rights
from sentrio.cluster.router.sessions.transactions import TransactionRouter
from sentrio.cluster.router.sessions.unsupported import REFUSED, refuse_call
from sentrio.node.engine.command import (
    BLOCKING,
    MODULE,
    Command,
)
from sentrio.node.engine.forwarded import ForwardedCall
from sentrio.node.engine.proxies import ROUTER_NAME
from sentrio.node.engine.session import (
    GATE_CACHING,
    GATE_MULTI,
    GATE_PUSHED,
    GATE_SUBSCRIBED,
    Session,
)
from sentrio.node.engine.strategy import Strategy
from sentrio.node.protocol import refusals, traits
from sentrio.node.protocol.resp import NO_REPLY, QUEUED, Error, Reply, ReplyError
from sentrio.node.protocol.slots import key_slot

# A client's requests are postponed while it has this many bytes of unread replies.
MAX_UNREAD_BYTES: Final = 1024 * 1024
# The commands whose handlers keep a client's requests in order, so that the router's guard need not
# wait for the client's earlier replies first.
ORDERED: Final = traits.CHANGES_SUBSCRIPTIONS | traits.RUNS_QUEUE

PEER_OPTIONS: Final = [b"SETNAME", ROUTER_NAME, b"PROXY"]  # of another router's HELLO


class _Route:
    """How the requests of one command are routed.

    - ``handler``: the routing function, or None if the router's engine executes the command.
    - ``is_simple``: the first argument is the only key, and requests go unchanged to its owner.
    - ``is_checked``: a node might never see the original request, so the router checks the user's
      rights.
    - ``keeps_order``: the handler keeps the client's requests in order by itself. Otherwise a
      request waits for all earlier replies, and later requests wait for its reply.
    """

    __slots__ = ("handler", "is_simple", "is_checked", "keeps_order")

    def __init__(
        self, handler: Handler | None, is_simple: bool, is_checked: bool, keeps_order: bool
    ) -> None:
        self.keeps_order = keeps_order
        self.handler = handler
        self.is_simple = is_simple
        self.is_checked = is_checked


class RouterGuard:
    """Routes the requests of all clients.

    ``handlers`` must be complete before the first request arrives.
    """

    def __init__(
        self,
        handlers: Handlers,
        logins: Logins,
        rights: Rights,
        transactions: TransactionRouter,
        cross_slot: CrossSlotRequests,
        broadcasting: Broadcasting,
        blocking: BlockingRouter,
        module_commands: KeylessModuleRouter,
        pending: PendingChanges,
    ) -> None:
        self.is_fully_ordered = True  # whether `router-order` is `full`
        self._handlers = handlers
        self._logins = logins
        self._rights = rights
        self._transactions = transactions
        self._cross_slot = cross_slot
        self._broadcasting = broadcasting
        self._blocking = blocking
        self._module_commands = module_commands
        self._pending = pending
        self._routes: dict[Command, _Route] = {}

    def admit(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Route a request. Return an error, NO_REPLY, QUEUED, or None to let the engine run it."""
        client = session.promises
        if not isinstance(client, Client):
            return None
        route = self._routes.get(command)
        if route is None:
            route = self._routes[command] = self._classify(command)
        call = client.resumed
        if (
            route.is_simple
            and call is None
            and not session.gate
            and client.has_current_identity
            and not client.is_fenced
            and client.count < client.window
            and session.out_size < MAX_UNREAD_BYTES
            and not (self._pending.is_active and self._pending.must_hold(client, command, argv))
        ):
            forwarded = client.call = ForwardedCall(session, command, argv)
            request = client.make_request(command, argv, key_slot(argv[1]))
            if self.is_fully_ordered or client.last is not None:
                request.may_share = True
                client.send(request)
            else:
                client.has_unordered = True
                client.dispatcher.send(client.dispatcher.shared, request)
            _note_routed(forwarded, NO_REPLY)
            return NO_REPLY
        client.resumed = None
        if call is None or call.argv is not argv:
            call = Call(command, argv)
        reply = self._route(client, call, route)
        if command.traits & traits.CHANGES_SUBSCRIPTIONS:
            self._pending.note_command(client, call, session.engine.ended_ns)
        return reply

    def _classify(self, command: Command) -> _Route:
        if command.name in self._handlers:
            return _Route(self._handlers[command.name], False, True, command.traits & ORDERED != 0)
        if command.traits & REFUSED:
            return _Route(refuse_call, False, True, False)
        if command.traits & traits.RUNS_SCRIPT or command.strategy is Strategy.SORT:
            return _Route(self._cross_slot.route, False, True, True)
        if command.traits & traits.STARTS_SAVE or command.strategy is Strategy.FLUSH:
            return _Route(self._cross_slot.route_barrier, False, True, False)
        if is_local(command):
            return _Route(None, False, True, True)
        if command.flags & BLOCKING:
            return _Route(self._blocking.route, False, True, False)
        if self._broadcasting.broadcasts.is_broadcast(command):
            # A node that runs a script cannot send the user's rules, but checks the request itself.
            is_checked = not command.traits & traits.URGENT
            return _Route(self._broadcasting.broadcast, False, is_checked, False)
        return _Route(self._route_by_keys, find_kind(command) == FIRST, False, True)

    def _route(self, client: Client, call: Call, route: _Route) -> Reply:
        session, command = client.session, call.command
        gate = session.gate
        if client.watch is not None and not session.watched.memory:
            self._transactions.watches.end(client)  # the engine has refused an EXEC
        if route.is_checked or gate & GATE_MULTI or call.slot == MULTI_SLOT:
            denial = self._rights.check(client, call)
            if denial is not None:
                return denial
        if gate & GATE_MULTI and not command.traits & traits.NEVER_QUEUED:
            return QUEUED  # the engine queues the command
        if gate & GATE_SUBSCRIBED and session.protocol == 2:
            if not command.traits & traits.ALLOW_SUBSCRIBED:
                return None
        if client.count >= client.window:
            return client.wait_for_window(call)
        if client.is_fenced and client.count and not command.traits & traits.CHANGES_SUBSCRIPTIONS:
            return client.wait_for_replies(call)
        client.is_fenced = False
        if session.out_size >= MAX_UNREAD_BYTES:
            return client.wait_until_drained(call)
        if not client.has_current_identity or gate & GATE_PUSHED:
            refusal = self._update_identity(client, call)
            if refusal is not None:
                return refusal
        handler = route.handler
        if handler is None:
            return None
        if client.count and (client.has_unordered or not route.keeps_order):
            return client.wait_for_replies(call)
        if self._pending.is_active and self._hold_behind_subscriptions(client, call):
            return NO_REPLY
        client.has_unordered = False
        call.is_postponed = False
        forwarded = client.call = ForwardedCall(session, command, call.argv)
        reply = handler(client, call)
        if reply is None and command.traits & traits.HANDSHAKE and call.argv[2:] == PEER_OPTIONS:
            return _greet_peer(session, call)
        _note_routed(forwarded, reply)
        if session.gate & GATE_CACHING and reply is NO_REPLY and not call.is_postponed:
            session.end_caching(command)
        if client.count and not route.keeps_order:
            client.fence()
        return reply

    def _hold_behind_subscriptions(self, client: Client, call: Call) -> bool:
        if call.follows_subscriptions or call.command.traits & traits.CHANGES_SUBSCRIPTIONS:
            return False
        if not self._pending.must_hold(client, call.command, call.argv):
            return False
        self._pending.hold(client, call)
        return True

    def _update_identity(self, client: Client, call: Call) -> Reply:
        """Note the client's login, protocol, database and modes for its next requests.

        Return None if routing can continue. Otherwise return an error, or NO_REPLY if the request
        was postponed.
        """
        session = client.session
        is_peer = session.is_proxy and session.info.name == ROUTER_NAME
        # CLIENT LIST hides the connections between routers, so they must not run other commands.
        if is_peer and not call.command.traits & traits.PEER:
            return Error(refusals.RESERVED_NAME)
        if not client.login.proof:
            refusal = self._logins.check_admission(client, call)
            if refusal is not None:
                return refusal
        client.identity = client.make_identity()
        client.has_current_identity = bool(client.login.proof) and not is_peer
        return None

    def _route_by_keys(self, client: Client, call: Call) -> Reply:
        if call.slot == MULTI_SLOT:
            return self._cross_slot.route(client, call)
        if call.slot == NO_SLOT and call.command.flags & MODULE:
            return self._module_commands.route(client, call)
        request = client.make_request(call.command, call.argv, call.slot)
        if call.command.traits & traits.PUBLISHES:
            # Any master will do. Behind the client's previous request, the message need not wait.
            request.slot = key_slot(call.argv[1]) if client.last is None else client.last.slot
            request.may_share = True
        else:
            request.may_share = call.slot != NO_SLOT and may_share(call.command)
        client.send(request)
        return NO_REPLY


def _note_routed(call: ForwardedCall, reply: Reply) -> None:
    """Add the time of its routing to a command, and count it unless its reply is awaited."""
    if reply is None or type(reply) is Error:
        call.discard()  # the engine counts it
        return
    call.spent_ns += call.session.engine.measure_lap()
    if not call.is_awaited:
        call.finish_with(reply)


def _greet_peer(session: Session, call: Call) -> Reply:
    """Execute another router's HELLO without counting it."""
    try:
        return call.command.handler(session, call.argv)
    except ReplyError as error:
        return Error(error.text)
