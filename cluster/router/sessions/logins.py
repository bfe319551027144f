"""Users, protocols and databases of clients: AUTH, HELLO, SELECT and RESET.

The router has no users of its own, so the nodes decide who may do what. A node checks each
login, and the router then names the user with each request. :mod:`.rights` checks the requests that
do not reach a node unchanged.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.router.call import NO_SLOT, Call, is_local
from sentrio.cluster.router.client import Client, Handlers, PostponedCall
from sentrio.cluster.router.encoded import read_text
from sentrio.cluster.router.sessions.auth_gate import AuthGate
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.errors import NO_ACCESS
from sentrio.cluster.router.upstream.identity import ANONYMOUS, Identity, Login
from sentrio.node.acl.proofs import OPERATOR, PROOF_PREFIX
from sentrio.node.acl.user import digest_password
from sentrio.node.acl.users import DEFAULT
from sentrio.node.engine.command import ADMIN, NO_AUTH, Command
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.impersonation import NO_LOGIN, WRONG_PASSWORD
from sentrio.node.engine.session import GATE_UNAUTHENTICATED
from sentrio.node.protocol import refusals, traits
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, OK, Encoded, Error, Reply, encode_error
from sentrio.node.protocol.retries import DENIALS
from sentrio.node.protocol.scram import is_scram

if TYPE_CHECKING:
    from sentrio.node.engine.blocking import Wait
    from sentrio.node.engine.session import Session

MAX_CREDENTIAL_BYTES: Final = 16 * 1024  # the nodes' limit for an argument before login


class Logins:
    """Handles the commands that change a client's login, protocol or database."""

    def __init__(
        self,
        handlers: Handlers,
        dispatcher: Dispatcher,
        auth_gate: AuthGate,
        on_login: Callable[[Client], None],
    ) -> None:
        self._handlers = handlers
        self._dispatcher = dispatcher
        self._auth_gate = auth_gate
        self._on_login = on_login
        handlers |= {
            b"auth": self.authenticate,
            b"hello": self.hello,
            b"select": self.select,
            b"reset": self.reset,
            b"client|no-touch": self.no_touch,
        }

    def authenticate(self, client: Client, call: Call) -> Reply:
        """Verify the credentials at a node (AUTH)."""
        argv = call.argv
        if len(argv) > 3:
            return None
        user = None if len(argv) == 2 else argv[1]
        return self._log_in(client, call, user, argv[-1])

    def check_admission(self, client: Client, call: Call) -> Reply:
        """Return None if the client may proceed, an error, or NO_REPLY while a node is asked.

        The router vouches for its clients. So a node must confirm that it needs no password, before
        the router admits a client that has not logged in.
        """
        if self._is_harmless(call.command):
            return None
        pool = self._dispatcher.control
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

        Such a command either needs no login, is checked by a node, or reaches no other client.
        """
        if command.flags & NO_AUTH or command.traits & traits.URGENT:
            return True
        is_own = is_local(command) and command.name not in self._handlers
        return (
            is_own and not command.flags & ADMIN and not command.traits & traits.BEGINS_TRANSACTION
        )

    def _finish_admission(self, postponed: PostponedCall, wire: bytes) -> None:
        client, wait = postponed.client, postponed.wait
        if client.session.blocked is not wait:
            return
        if wire[0] == ERROR:
            client.note_failure(wait.command, wire)
            reply = Error(NO_LOGIN) if wire.startswith(DENIALS) else Encoded(wire)
            client.session.engine.blocking.end(wait, reply)
        else:
            client.login = Login(DEFAULT, read_text(wire))
            postponed.resume()

    def _log_in(self, client: Client, call: Call, name: bytes | None, password: bytes) -> Reply:
        session, user = client.session, name or b""
        if name == b"" or max(len(user), len(password)) > MAX_CREDENTIAL_BYTES:
            return Error(WRONG_PASSWORD)
        if user in (b"", DEFAULT) and self._auth_gate.is_secret(password):
            # The secret needs no node, so an operator gets in while the nodes are down.
            self._admit(client, DEFAULT, OPERATOR, digest_password(password))
            return None
        if not password.startswith(PROOF_PREFIX):
            login = self._auth_gate.translate(user, password)
        else:
            # Another router acts for its client. A node checks that by the login made so far.
            login = None if session.gate & GATE_UNAUTHENTICATED else (user, password)
        if login is None:
            return Error(WRONG_PASSWORD)
        user, password = login
        request = [b"AUTH", user, password] if user else [b"AUTH", password]
        # A login for which the secret vouches must end with that secret.
        secret = session.info.secret if password.startswith(PROOF_PREFIX) else b""
        finish = partial(self._finish_login, client, client.block(call), user or DEFAULT, secret)
        dispatcher = self._dispatcher
        dispatcher.ask(dispatcher.control, request, client.home_slot, finish, True, client)
        return NO_REPLY

    def admit_operator(self, session: Session) -> None:
        """Admit a client that has proved the cluster secret to this router."""
        client = session.promises
        if isinstance(client, Client):
            self._admit(client, DEFAULT, OPERATOR, session.info.secret)

    def _admit(self, client: Client, user: bytes, proof: bytes, secret: bytes) -> None:
        client.login = Login(user, proof)
        client.is_new_login = True
        client.has_current_identity = False
        self._auth_gate.admit(client.session, user, proof, secret)
        self._on_login(client)

    def _finish_login(
        self, client: Client, wait: Wait, user: bytes, secret: bytes, wire: bytes
    ) -> None:
        """Log the client in with the proof that a node has sent, or reply with its error."""
        session = client.session
        wire = self._auth_gate.adapt_error(wire)
        client.note_failure(wait.command, wire)
        if wire.startswith((b"-WRONGPASS", NO_ACCESS)):
            self._dispatcher.slots.refresh_soon()  # the nodes may have a new password
        if wire[0] != ERROR:
            self._admit(client, user, read_text(wire), secret)
            wire = OK.wire
        if session.blocked is not wait:
            return
        blocking = session.engine.blocking
        rest = _without_credentials(wait.argv) if wait.command.traits & traits.HANDSHAKE else None
        if wire[0] != ERROR and rest is not None and session.retry is not None:
            wait.call = None  # the engine counts the command
            blocking.cancel(wait)
            session.retry(rest)  # let the engine apply HELLO's other options
        else:
            blocking.end(wait, Encoded(wire))

    def hello(self, client: Client, call: Call) -> Reply:
        """Log in first if HELLO has credentials. The engine does the rest."""
        argv = call.argv
        client.has_current_identity = False
        at = find_credentials(argv)
        if not at or parse_integer(argv[1]) not in (2, 3):
            return None
        return self._log_in(client, call, argv[at + 1], argv[at + 2])

    def select(self, client: Client, call: Call) -> Reply:
        """Switch the client to a database, once a node has confirmed that it exists (SELECT)."""
        session = client.session
        client.has_current_identity = False
        index = parse_integer(call.argv[1])
        if index is None or index < 0:
            return client.forward(call, NO_SLOT)  # a node reports the error
        if index == 0:
            session.db = session.engine.keyspace.databases[0]
            return OK
        identity = Identity(client.login, session.protocol, index)
        finish = partial(_finish_select, client, client.block(call), index)
        self._dispatcher.ask(
            self._dispatcher.shared, call.argv, client.home_slot, finish, True, client, identity
        )
        return NO_REPLY

    def no_touch(self, client: Client, call: Call) -> Reply:
        """Note that the client's modes change (CLIENT NO-TOUCH). The engine does the rest."""
        client.has_current_identity = False
        return None

    def reset(self, client: Client, call: Call) -> Reply:
        """Clear the client's login (RESET). The engine does the rest."""
        client.login = ANONYMOUS
        client.has_current_identity = False
        return None


def _finish_select(client: Client, wait: Wait, index: int, wire: bytes) -> None:
    session = client.session
    databases = session.engine.keyspace.databases
    client.note_failure(wait.command, wire)
    if wire[0] != ERROR and index >= len(databases):
        wire = encode_error(refusals.ROUTER_LACKS_DATABASE % len(databases))
    elif wire[0] != ERROR:
        session.db = databases[index]
    if session.blocked is wait:
        session.engine.blocking.end(wait, Encoded(wire))


def find_credentials(argv: list[bytes]) -> int:
    """Return the position of HELLO's AUTH option, or 0 if there is none."""
    args = ArgumentCursor(argv, 2)
    while args.remaining() >= 3:
        option = args.take_keyword()
        if option == b"auth":
            return args.position - 1
        if option != b"proxy":
            args.skip()
    return 0


def claims_to_be_proxy(session: Session, argv: list[bytes]) -> bool:
    """Return whether a HELLO would make a client a proxy now.

    A HELLO with credentials is routed again after the login, and only then has an effect.
    """
    if session.is_proxy or find_credentials(argv) or is_scram(argv):
        return False
    args = ArgumentCursor(argv, 2)
    while args.remaining() > 0:
        option = args.take_keyword()
        if option == b"proxy":
            return True
        if option == b"setname" and args.remaining():
            args.skip()
    return False


def _without_credentials(argv: list[bytes]) -> list[bytes] | None:
    """Return HELLO without its credentials, or None if it has none."""
    at = find_credentials(argv)
    return argv[:at] + argv[at + 3 :] if at else None
