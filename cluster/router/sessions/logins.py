"""Users, protocols and databases of clients: AUTH, HELLO, SELECT and RESET.

The router has no users of its own, so the nodes decide who may do what. The router sends a client's
requests over connections that have authenticated as that client. :mod:`.rights` checks the requests
that do not reach a node unchanged.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.router.call import NO_SLOT, Call, is_local
from sentrio.cluster.router.client import NO_TOUCH, Client, Handlers, PostponedCall
from sentrio.cluster.router.sessions.auth_gate import AuthGate
from sentrio.cluster.router.upstream.connector import URGENT
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.errors import NO_ACCESS
from sentrio.cluster.router.upstream.identity import Identity
from sentrio.cluster.router.upstream.pool import Pool
from sentrio.node.engine.command import ADMIN, NO_AUTH, Command
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.protocol import refusals
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, OK, Encoded, Error, Reply, encode_error
from sentrio.node.protocol.retries import DENIALS
from sentrio.node.services.clients.connection import WRONG_PASSWORD

if TYPE_CHECKING:
    from sentrio.node.engine.blocking import Wait

NO_LOGIN: Final = b"-NOAUTH Authentication required.\r\n"
MAX_CREDENTIAL_BYTES: Final = 16 * 1024  # the nodes' limit for an argument before login


class Logins:
    """Handles the commands that change a client's login, protocol or database."""

    def __init__(self, handlers: Handlers, dispatcher: Dispatcher, auth_gate: AuthGate) -> None:
        self._handlers = handlers
        self._dispatcher = dispatcher
        self._auth_gate = auth_gate
        handlers |= {
            b"auth": self.authenticate,
            b"hello": self.hello,
            b"select": self.select,
            b"reset": self.reset,
            b"client|no-touch": self.no_touch,
        }

    def authenticate(self, client: Client, call: Call) -> Reply:
        """Verify the credentials at a node, even if open connections already use them (AUTH)."""
        argv = call.argv
        if len(argv) > 3:
            return None
        if client.count:
            return client.wait_for_replies(call)
        user = b"" if len(argv) == 2 else argv[1]
        return self._log_in(client, call, user, argv[-1])

    def check_admission(self, client: Client, call: Call) -> Reply:
        """Return None if the client may proceed, an error, or NO_REPLY while a node is asked.

        The router's shared connections to the nodes stay authenticated when the nodes later get a
        password. So before an anonymous client uses them, a node must confirm that it still
        requires no password.
        """
        if self._is_harmless(call.command):
            return None
        if not self._dispatcher.was_open:
            client.is_admitted = True
            return None
        pool = self._dispatcher.find_pool(client.identity)
        # Ask the owner of the request's keys, since the request would have to wait for that node
        # anyway.
        slot = call.slot
        probe = [b"AUTH", b"default", b""]
        let_in = partial(self._finish_admission, client.postpone(call))
        self._dispatcher.ask(
            pool, probe, client.home_slot if slot < 0 else slot, let_in, True, client
        )
        return NO_REPLY

    def _is_harmless(self, command: Command) -> bool:
        """Return whether a command may run before a node has admitted the client.

        Such a command neither relies on the login of a shared connection, nor reaches other
        clients.
        """
        if command.flags & NO_AUTH or command.name in URGENT:
            return True
        is_own = is_local(command) and command.name not in self._handlers
        return is_own and not command.flags & ADMIN and command.name != b"multi"

    def _finish_admission(self, postponed: PostponedCall, wire: bytes) -> None:
        client, wait = postponed.client, postponed.wait
        if client.session.blocked is not wait:
            return
        if wire[0] == ERROR:
            client.note_failure(wait.command, wire)
            reply = Encoded(NO_LOGIN if wire.startswith(DENIALS) else wire)
            client.session.engine.blocking.end(wait, reply)
        else:
            client.is_admitted = True
            postponed.resume()

    def _log_in(self, client: Client, call: Call, user: bytes, password: bytes) -> Reply:
        session = client.session
        if max(len(user), len(password)) > MAX_CREDENTIAL_BYTES:
            return Error(WRONG_PASSWORD)
        login = self._auth_gate.translate(user, password)
        if login is None:
            return Error(WRONG_PASSWORD)
        user, password = login
        identity = Identity(user, password, session.protocol, session.db.index)
        request = [b"AUTH", user, password] if user else [b"AUTH", password]
        self._try_identity(client, call, identity, request)
        return NO_REPLY

    def _try_identity(
        self,
        client: Client,
        call: Call,
        identity: Identity,
        request: list[bytes],
    ) -> None:
        """Switch the client to ``identity`` if a node accepts ``request`` under it."""
        pool = self._dispatcher.find_pool(identity)
        wait = client.block(call)
        settle = partial(self._finish_login, client, wait, pool)
        self._dispatcher.ask(pool, request, client.home_slot, settle, True, client)

    def _finish_login(self, client: Client, wait: Wait, pool: Pool, wire: bytes) -> None:
        """Switch the client to the identity of ``pool``, or reply with the node's error."""
        session = client.session
        count = len(session.engine.keyspace.databases)
        wire = self._auth_gate.adapt_error(wire)
        client.note_failure(wait.command, wire)
        if wire.startswith((b"-WRONGPASS", NO_ACCESS)):
            self._dispatcher.slots.refresh_soon()  # the nodes may have a new password
        if wire[0] != ERROR and pool.identity.db >= count:
            wire = encode_error(refusals.ROUTER_LACKS_DATABASE % count)
        elif wire[0] == ERROR and b" SELECT is not allowed" in wire:
            wire = encode_error(refusals.NODES_LACK_DATABASES)
        if wire[0] != ERROR:
            client.user = pool.identity.user
            client.password = pool.identity.password
            client.is_admitted = True
            if client.user or client.password:
                self._auth_gate.admit(session, client.user)
                client.is_new_login = wait.command.name != b"select"
                if client.is_new_login:
                    self._dispatcher.logins.add(client.user, client.password)
            session.db = session.engine.keyspace.databases[pool.identity.db]
            client.pool_is_current = False
        if session.blocked is not wait:
            return
        blocking = session.engine.blocking
        rest = _without_credentials(wait.argv)
        if wire[0] != ERROR and rest is not None and session.retry is not None:
            blocking.cancel(wait)
            session.retry(rest)  # let the engine apply HELLO's other options
        else:
            blocking.end(wait, Encoded(wire))

    def hello(self, client: Client, call: Call) -> Reply:
        """Log in first if HELLO has credentials. The engine does the rest."""
        argv = call.argv
        if client.count:
            return client.wait_for_replies(call)
        client.pool_is_current = False
        at = _find_credentials(argv)
        if not at:
            return None
        return self._log_in(client, call, argv[at + 1], argv[at + 2])

    def select(self, client: Client, call: Call) -> Reply:
        """Switch the client to a database, once a node has confirmed that it exists (SELECT)."""
        session = client.session
        if client.count:
            return client.wait_for_replies(call)
        client.pool_is_current = False
        index = parse_integer(call.argv[1])
        if index is None or index < 0:
            return client.forward(call, NO_SLOT)  # a node reports the error
        if index == 0:
            session.db = session.engine.keyspace.databases[0]
            return OK
        identity = Identity(client.user, client.password, session.protocol, index)
        self._try_identity(client, call, identity, call.argv)
        return NO_REPLY

    def no_touch(self, client: Client, call: Call) -> Reply:
        """Apply CLIENT NO-TOUCH to the client's private connections. The engine does the rest."""
        if client.count:
            return client.wait_for_replies(call)
        mode = call.argv[2].upper()
        pool = client.own_pool
        if pool is not None and mode in (b"ON", b"OFF"):
            others = [request for request in pool.setup_requests if request is not NO_TOUCH]
            pool.setup_requests = [*others, NO_TOUCH] if mode == b"ON" else others
            for upstream in list(pool.upstreams.values()):
                request = self._dispatcher.make(call.argv, 0, True)
                request.pinned = True
                upstream.post(request)
        client.pool_is_current = False
        return None

    def reset(self, client: Client, call: Call) -> Reply:
        """Clear the client's login and watches (RESET). The engine does the rest."""
        if client.count:
            return client.wait_for_replies(call)
        client.user = client.password = b""
        client.pool_is_current = client.is_admitted = False
        client.watched = {}
        client.watch_lost = False
        return None


def _find_credentials(argv: list[bytes]) -> int:
    """Return the position of HELLO's AUTH option, or 0 if there is none."""
    if argv[0].upper() == b"HELLO":
        args = ArgumentCursor(argv, 2)
        while args.remaining() >= 3:
            option = args.take_keyword()
            if option == b"auth":
                return args.position - 1
            if option != b"proxy":
                args.skip()
    return 0


def _without_credentials(argv: list[bytes]) -> list[bytes] | None:
    """Return HELLO without its credentials, or None if it has none."""
    at = _find_credentials(argv)
    return argv[:at] + argv[at + 3 :] if at else None
