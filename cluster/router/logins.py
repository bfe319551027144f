"""Users, protocols and databases of clients: AUTH, HELLO, SELECT and RESET.

The nodes decide who may do what. So the router sends a client's requests over connections that have
authenticated as this client, and has no users of its own. :mod:`.rights` checks the other requests.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.router.broadcasting import URGENT
from sentrio.cluster.router.discovery import NO_ACCESS
from sentrio.cluster.router.guard import NO_SLOT, NO_TOUCH, Client, RouterGuard
from sentrio.cluster.router.upstream import Identity, Pool
from sentrio.node.engine.command import ADMIN, NO_AUTH, Command
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.protocol import refusals
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, OK, Encoded, Error, Reply, encode_error
from sentrio.node.services.clients.connection import WRONG_PASSWORD

if TYPE_CHECKING:
    from sentrio.cluster.router.auth_gate import AuthGate
    from sentrio.node.engine.blocking import Wait

# Authentication and ACL errors, which a retry cannot fix.
AUTH_ERRORS: Final = (b"-NOPERM", b"-NOAUTH", b"-WRONGPASS")
NO_LOGIN: Final = b"-NOAUTH Authentication required.\r\n"
MAX_CREDENTIAL_BYTES: Final = 16 * 1024  # a node accepts no longer argument before a login


class Logins:
    """Chooses the identity of each client."""

    def __init__(self, guard: RouterGuard, auth_gate: AuthGate) -> None:
        self._guard = guard
        self._dispatcher = guard.dispatcher
        self._auth_gate = auth_gate
        guard.handlers |= {
            b"auth": self.authenticate,
            b"hello": self.hello,
            b"select": self.select,
            b"reset": self.reset,
            b"client|no-touch": self.no_touch,
        }

    def authenticate(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Verify the credentials at a node, even if a pool for them already exists (AUTH)."""
        if len(argv) > 3:
            return None
        if client.count:
            return self._guard.wait_for_replies(client, command, argv)
        user = b"" if len(argv) == 2 else argv[1]
        return self._log_in(client, command, argv, user, argv[-1])

    def check_admission(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Return None if the client may proceed, an error, or NO_REPLY while a node is asked.

        Shared connections stay authenticated when the nodes later get a password. So before an
        anonymous client uses them, a node must confirm that it still requires none.
        """
        if self._is_harmless(command):
            return None
        if not self._dispatcher.was_open:
            client.is_admitted = True
            return None
        wait = self._guard.block(client, command, argv)
        pool = self._dispatcher.find_pool(client.identity)
        # The request would wait for the owner of its keys in any case.
        slot = self._guard.find_slot(command, argv)
        probe = [b"AUTH", b"default", b""]
        let_in = partial(self._finish_admission, client, wait)
        self._guard.ask(pool, probe, client.home_slot if slot < 0 else slot, let_in, True, client)
        return NO_REPLY

    def _is_harmless(self, command: Command) -> bool:
        """Return whether a command can neither use a shared login nor reach other clients."""
        if command.flags & NO_AUTH or command.name in URGENT:
            return True
        is_local = (command.container or command).name in self._guard.local
        is_local = is_local and command.name not in self._guard.handlers
        return is_local and not command.flags & ADMIN and command.name != b"multi"

    def _finish_admission(self, client: Client, wait: Wait, wire: bytes) -> None:
        session = client.session
        if session.blocked is not wait or session.retry is None:
            return
        blocking = session.engine.blocking
        if wire[0] == ERROR:
            client.note_failure(wait.command, wire)
            blocking.end(wait, Encoded(NO_LOGIN if wire.startswith(AUTH_ERRORS) else wire))
            return
        client.is_admitted = True
        blocking.cancel(wait)
        session.retry(wait.argv)

    def _log_in(
        self, client: Client, command: Command, argv: list[bytes], user: bytes, password: bytes
    ) -> Reply:
        session = client.session
        if max(len(user), len(password)) > MAX_CREDENTIAL_BYTES:
            return Error(WRONG_PASSWORD)
        login = self._auth_gate.translate(user, password)
        if login is None:
            self._dispatcher.refresh_soon()  # the nodes may have a new password
            return Error(WRONG_PASSWORD)
        user, password = login
        identity = Identity(user, password, session.protocol, session.db.index)
        request = [b"AUTH", user, password] if user else [b"AUTH", password]
        self._try_identity(client, command, argv, identity, request)
        return NO_REPLY

    def _try_identity(
        self,
        client: Client,
        command: Command,
        argv: list[bytes],
        identity: Identity,
        request: list[bytes],
    ) -> None:
        """Switch the client to ``identity`` if a node accepts ``request`` under it."""
        pool = self._dispatcher.find_pool(identity)
        wait = self._guard.block(client, command, argv)
        settle = partial(self._finish_login, client, wait, pool)
        self._guard.ask(pool, request, client.home_slot, settle, True, client)

    def _finish_login(self, client: Client, wait: Wait, pool: Pool, wire: bytes) -> None:
        """Switch the client to the identity of ``pool``, or reply with the node's error."""
        session = client.session
        count = len(session.engine.keyspace.databases)
        client.note_failure(wait.command, wire)
        if wire.startswith((b"-WRONGPASS", NO_ACCESS)):
            self._dispatcher.refresh_soon()  # the nodes may have a new password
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
            session.db = session.engine.keyspace.databases[pool.identity.db]
            client.pool_is_current = False
        if session.blocked is not wait:
            return
        blocking = session.engine.blocking
        rest = _without_credentials(wait.argv)
        if wire[0] != ERROR and rest is not None and session.retry is not None:
            blocking.cancel(wait)
            session.retry(rest)  # the other options of HELLO
        else:
            blocking.end(wait, Encoded(wire))

    def hello(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Log in first if HELLO has credentials. The engine does the rest."""
        if client.count:
            return self._guard.wait_for_replies(client, command, argv)
        client.pool_is_current = False
        at = _find_credentials(argv)
        if not at:
            return None
        return self._log_in(client, command, argv, argv[at + 1], argv[at + 2])

    def select(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Ask a node whether it has the database (SELECT)."""
        session = client.session
        if client.count:
            return self._guard.wait_for_replies(client, command, argv)
        client.pool_is_current = False
        index = parse_integer(argv[1])
        if index is None or index < 0:
            self._guard.forward(client, command, argv, NO_SLOT)
            return NO_REPLY  # the node says what is wrong
        if index == 0:
            session.db = session.engine.keyspace.databases[0]
            return OK
        identity = Identity(client.user, client.password, session.protocol, index)
        self._try_identity(client, command, argv, identity, argv)
        return NO_REPLY

    def no_touch(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Give the client connections of its own in this mode (CLIENT NO-TOUCH)."""
        if client.count:
            return self._guard.wait_for_replies(client, command, argv)
        mode = argv[2].upper()
        pool = client.own_pool
        if pool is not None and mode in (b"ON", b"OFF"):
            others = [request for request in pool.setup_requests if request is not NO_TOUCH]
            pool.setup_requests = [*others, NO_TOUCH] if mode == b"ON" else others
            for upstream in list(pool.upstreams.values()):
                request = self._dispatcher.make(argv, 0, True)
                request.pinned = True
                upstream.post(request)
        client.pool_is_current = False
        return None

    def reset(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Forget who the client is. The engine does the rest."""
        if client.count:
            return self._guard.wait_for_replies(client, command, argv)
        client.user = client.password = b""
        client.pool_is_current = client.is_admitted = False
        client.watched = {}
        client.watch_lost = False
        return None


def _find_credentials(argv: list[bytes]) -> int:
    """Return the position of the option AUTH of HELLO, or 0."""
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
