"""Connections: access control, authentication, protocol version, PING and similar commands.

Behaviour follows Redis's ``acceptCommonHandler``, ``helloCommand``, ``resetCommand`` and
``quitCommand`` (networking.c), ``authCommand`` (acl.c) and ``pingCommand`` (server.c).
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.acl.control import CONTROL, NOTHING_RESERVED, SECRET, SERVERS
from sentrio.node.acl.proofs import NOPASS, OPERATOR, PROOF_PREFIX, split_proof
from sentrio.node.acl.user import digest_password
from sentrio.node.config import ConfigError, ConfigFileError
from sentrio.node.config.logins import SECRET_DIRECTIVES, find_secret
from sentrio.node.engine.arguments import SYNTAX_ERROR, arity_error, cut_at_nul, integer
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import Component
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.impersonation import USERS_LOADING, WRONG_PASSWORD
from sentrio.node.engine.proxies import (
    ROUTER_NAME,
    check_claim,
    is_internal_name,
    is_sentinel,
    may_be_sentinel,
)
from sentrio.node.engine.session import (
    CLASS_REPLICA,
    GATE_NO_TOUCH,
    GATE_REPLY,
    GATE_RESTRICTED,
    GATE_STOPPED,
    GATE_SUBSCRIBED,
    GATE_UNAUTHENTICATED,
    REPLY_ON,
    Session,
)
from sentrio.node.protocol import refusals
from sentrio.node.protocol.peer_version import is_greeting
from sentrio.node.protocol.resp import (
    OK,
    PONG,
    Encoded,
    Map,
    Reply,
    ReplyError,
    Status,
    encode,
    encode_error,
)
from sentrio.node.protocol.scram import is_scram
from sentrio.node.protocol.words import find_byte
from sentrio.node.services.access.challenges import Challenges

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sentrio.node.acl.user import User
    from sentrio.node.server.connection import Connection
    from sentrio.node.server.event_loop import EventLoop
    from sentrio.node.server.server import Server

GROUP: Final = Group("connection")
RESET: Final = Status(b"RESET")

GRAPHIC: Final = bytes(range(33, 127))

BAD_NAME: Final = b"Client names cannot contain spaces, newlines or special characters."
NO_PASSWORD: Final = (
    b"ERR AUTH <password> called without any password configured for the default user. "
    b"Are you sure your configuration is correct?"
)
HELLO_FIRST: Final = (
    b"NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO "
    b"<proto> AUTH <user> <pass> option can be used to authenticate the client and select the "
    b"RESP protocol version at the same time"
)
DENIED: Final = (
    b"DENIED Redis is running in protected mode because protected mode is enabled and no password "
    b"is set for the default user. In this mode connections are only accepted from the loopback "
    b"interface. To accept connections from other hosts, do one of the following: 1) Set a "
    b"password with 'CONFIG SET requirepass'. 2) Send 'CONFIG SET protected-mode no' from the "
    b"server's host, if untrusted hosts cannot reach its port. CONFIG REWRITE makes either change "
    b"permanent. 3) Set one of the two directives in the configuration file, or start the server "
    b"with '--protected-mode no'."
)


def is_valid_name(text: bytes) -> bool:
    """Return whether ``text`` is a valid name: graphic ASCII, no spaces (validateClientAttr)."""
    return not text.translate(None, GRAPHIC)


def _make_greeting(
    version: bytes, protocol: int, mode: bytes, role: bytes, zone: bytes, modules: list[Reply]
) -> list[bytes]:
    """Return HELLO's encoded reply as two parts. The client's ID goes between them."""
    gap = b"\0"
    items: list[Reply] = [
        *(b"server", b"redis"),
        *(b"version", version),
        *(b"proto", protocol),
        *(b"id", Encoded(gap)),
        *(b"mode", mode),
        *([b"role", role] if role else []),
        *(b"modules", modules),
        *([b"availability_zone", zone] if zone else []),
    ]
    return encode(Map(items), protocol).split(gap, 1)


def set_client_name(loop: EventLoop, session: Session, name: bytes) -> None:
    """Set the client's name. An empty name removes it.

    If the name marks a sentinel, the event loop serves the client first under high load, because a
    sentinel considers a slow server to be down.
    """
    # Rights are checked only when the name changes, because a router may repeat its HELLO while
    # it impersonates a client with fewer rights.
    if name != session.info.name and not session.is_routed:
        loop.receiver.set_link(session, is_internal_name(name) and may_be_sentinel(session))
    session.info.name = name
    loop.table.prefer(session, is_sentinel(session))


class Connections(Component):
    """Authentication, and the commands about the connection itself.

    New clients start as the default user, whose initial password is ``requirepass``. HELLO reports
    ``mode`` and the result of ``get_role`` as the server's mode and role. A sentinel has no role.
    ``kind`` is NODE, SENTINEL or ROUTER.
    """

    def __init__(self, server: Server, kind: str, mode: str, get_role: Callable[[], bytes]) -> None:
        super().__init__(server.engine)
        self._loop = server.loop
        self._versions = server.versions
        self._loop.acceptor.accept_checks.append(self.check_new_client)
        self._mode = mode.encode()
        self._get_role = get_role
        self._users = server.engine.users
        # Called after a failed login with the session, the user name and the command (AUTH or
        # HELLO).
        self.on_wrong_password: list[Callable[[Session, bytes, bytes], None]] = []
        self.challenges = Challenges(server.engine, kind)
        # Called when a client has proved the cluster secret, after it has become an operator.
        self.on_secret_proved: list[Callable[[Session], None]] = []
        self._protected = True
        self._level = NOTHING_RESERVED  # the argument of `reserve`
        self._ordinary: list[bytes] = []  # the cluster secrets that have been `requirepass`
        self._zone = b""
        # HELLO's reply before and after the client's ID, by protocol, mode, role and zone.
        self._greetings: dict[tuple[int, bytes, bytes, bytes], list[bytes]] = {}
        server.config.on_change(("protected-mode", "availability-zone"), self._configure)
        self.engine.on_modules_changed.append(self._configure)
        server.config.on_set("requirepass", self._set_password)
        server.config.on_change((*SECRET_DIRECTIVES, "requirepass"), self._configure_control)
        self._configure()
        self._set_password()
        try:
            self._configure_control()
        except ConfigError as error:
            raise ConfigFileError(str(error)) from None

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def session_closed(self, session: Session) -> None:
        self._versions.forget(session)
        self.challenges.forget(session)

    def _configure(self) -> None:
        self._protected = self.engine.config.boolean("protected-mode")
        self._zone = self.engine.config.raw_bytes("availability-zone")
        self._greetings = {}

    def _set_password(self) -> None:
        if not self._users.is_shared:
            self._users.default.set_password(self.engine.config.raw_bytes("requirepass"))
            self.update_all_gates()

    def reserve(self, includes_servers: bool) -> None:
        """Reserve the level SECRET or SERVERS for the cluster secret, whenever there is one."""
        self._level = SERVERS if includes_servers else SECRET
        self._configure_control()

    def _configure_control(self) -> None:
        config = self.engine.config
        is_protected = config.boolean("protected-control")
        secret = config.raw_bytes("cluster-secret")
        if is_protected and not secret:
            raise ConfigError("protected-control needs a cluster-secret. Set one.")
        secrets = [secret, config.raw_bytes("cluster-previous-secret")] if secret else []
        # Logging in with the cluster secret makes a client the operator user. But without
        # `protected-control`, a secret that equals `requirepass` logs in as the default user.
        # It stays an ordinary password after `requirepass` has changed, and so is revoked.
        passwords = [] if is_protected else [*self._ordinary, config.raw_bytes("requirepass")]
        self._ordinary = [each for each in secrets if each in passwords]
        self.challenges.secrets = [each for each in secrets if each and each not in self._ordinary]
        self._users.set_secrets(self.challenges.secrets)
        self._end_retired_logins()
        level = self._level if find_secret(config) else NOTHING_RESERVED
        self._users.reserved_from = CONTROL if is_protected else level

    def _end_retired_logins(self) -> None:
        """Disconnect whoever has logged in with a secret that is no longer valid.

        The client that is making the change knows the new secret, and stays.
        """
        valid = self._users.operator.passwords
        for session in list(self.engine.sessions.values()):
            is_retired = bool(session.info.secret) and session.info.secret not in valid
            if is_retired and session.running is None and session.close is not None:
                session.close()

    # Authentication.

    def _is_kept_out(self, session: Session) -> bool:
        """Return whether protected mode applies to a client."""
        return (
            self._protected
            and self._users.default.needs_no_password
            and not session.socket.is_local
        )

    def check_new_client(self, connection: Connection) -> bool:
        """Check a new client before its first request. Return False to reject it."""
        session = connection.session
        is_kept_out = self._is_kept_out(session)
        # If servers log in with the cluster secret, accept the connection so that they can.
        # Otherwise an application could lock out the sentinels by removing the default user's
        # password.
        if is_kept_out and not self._needs_secret(session):
            session.out.append(encode_error(DENIED))
            return False
        session.authenticated = self._is_open_to(session)
        self._update_gates(session, connection)
        return True

    def _is_open_to(self, session: Session) -> bool:
        """Return whether a client needs no login."""
        users = self._users
        return users.default.is_open and not users.is_loading and not self._needs_secret(session)

    def _needs_secret(self, session: Session) -> bool:
        return self._users.reserved_from <= SECRET and self._is_kept_out(session)

    def update_all_gates(self) -> None:
        """Recheck the access of all clients, after users have changed.

        Authenticated clients stay authenticated. Other clients may need a password from now on, or
        may no longer need one.
        """
        for session in self.engine.sessions.values():
            self._update(session)

    def _update(self, session: Session) -> None:
        connection = self._loop.connections.get(session.socket.fd)
        if connection is not None and connection.session is not session:
            connection = None
        self._update_gates(session, connection)

    def _update_gates(self, session: Session, connection: Connection | None) -> None:
        """Restrict the client if it must authenticate, or if its user has limited permissions."""
        if session.is_replaying:
            return
        if session.impersonation is not None:
            session.user = session.impersonation.find_user(self._users)
        unauthenticated = not session.authenticated and not self._is_open_to(session)
        session.set_gate(GATE_UNAUTHENTICATED, unauthenticated)
        session.set_gate(GATE_RESTRICTED, not session.user.unlimited)
        if connection is not None:
            # While the users load, a client of an open cluster must get LOADING for any request.
            is_waiting = self._users.is_loading and self._users.default.is_open
            connection.parser.unauthenticated = unauthenticated and not is_waiting

    def reset_user(self, session: Session) -> None:
        """Switch the client to the default user, authenticated if no password is required."""
        session.user = self._users.default
        session.info.proof = session.info.secret = b""
        session.authenticated = self._is_open_to(session)
        self._update(session)

    def log_in(self, session: Session, user: User, proof: bytes, secret: bytes = b"") -> None:
        """Let the client act as this user. The caller has checked its password or certificate.

        ``secret`` is the hash of the cluster secret, if the login rests on it.
        """
        session.info.secret = secret
        session.user = user
        session.info.proof = proof
        session.authenticated = True
        self._update(session)
        # Otherwise the subscriptions would outlast the rights of the user who made them.
        session.closing = session.closing or has_forbidden_subscription(session)

    def authenticate(self, session: Session, name: bytes, password: bytes, command: bytes) -> Reply:
        """Log in with a password, and return the reply to AUTH. Raises ReplyError.

        A router that acts for its clients stays logged in as itself, and gets a proof of the
        client's login (:mod:`sentrio.node.acl.proofs`).
        """
        users = self._users
        is_trusted = session.authenticated and users.may_impersonate(session.user)
        secret = session.info.secret
        if is_trusted and password.startswith(PROOF_PREFIX):
            proof = password.removeprefix(PROOF_PREFIX)
            user = users.find_proven(session.user, name, proof)
        else:
            proof = b""
            user = users.find_login(name, password)
            secret = digest_password(password) if user is users.operator else b""
        if user is not users.operator and users.is_loading:
            raise ReplyError(USERS_LOADING)
        if user is not users.operator and self._needs_secret(session):
            raise ReplyError(DENIED)
        if user is None:
            for notify in self.on_wrong_password:
                notify(session, name, command)
            raise ReplyError(WRONG_PASSWORD)
        if user is users.operator:
            proof = OPERATOR
        elif user.needs_no_password:
            proof = NOPASS
        else:
            proof = digest_password(password) if proof in (b"", OPERATOR) else split_proof(proof)[0]
        if session.impersonation is not None:
            return proof + user.identity
        self.log_in(session, user, proof, secret)
        return OK

    def _answer_challenge(self, session: Session, argv: list[bytes]) -> Reply:
        if session.impersonation is not None:
            raise ReplyError(SYNTAX_ERROR)
        try:
            reply, secret = self.challenges.answer(session, argv)
        except ReplyError as error:
            for notify in self.on_wrong_password if error.text == WRONG_PASSWORD else ():
                notify(session, b"default", argv[0])
            raise
        if secret:
            self.log_in(session, self._users.operator, OPERATOR, digest_password(secret))
            for admit in self.on_secret_proved:
                admit(session)
        return reply

    # Commands.

    @GROUP.command(
        "auth",
        -2,
        "noscript loading stale fast no_auth allow_busy",
        traits="authenticates",
        since="1.0.0",
        complexity="O(N) for a user with N passwords",
        summary="Authenticates the connection.",
        syntax="[username]@6.0.0 password",
        history=[("6.0.0", "Added the user name.")],
    )
    def auth(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Authenticate with the default user's password, or with a user name and password."""
        if len(argv) > 3:
            raise ReplyError(SYNTAX_ERROR)
        password = argv[-1]
        user = argv[1] if len(argv) == 3 else b"default"
        users = self._users
        if (
            len(argv) == 2
            and users.default.needs_no_password
            and not users.is_loading
            and not users.operator.accepts(password)
        ):
            raise ReplyError(NO_PASSWORD)
        return self.authenticate(ctx, user, password, argv[0])

    @GROUP.command(
        "hello",
        -1,
        "noscript loading stale fast no_auth allow_busy",
        traits="handshake peer",
        since="6.0.0",
        complexity="O(1)",
        summary="Negotiates the protocol version, and returns information about the server.",
        syntax="[protover:integer [AUTH username password] [SETNAME clientname]]",
        history=[
            ("6.2.0", "Made the protocol version optional."),
        ],
    )
    def hello(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Apply all of HELLO's options, or none if one is rejected, and describe the server.

        Routers send the option PROXY, a Sentrio extension (see `engine/proxies.py`). A server's
        greeting only exchanges the protocol version (`protocol/peer_version.py`), and
        a login with the cluster secret only its proofs (`protocol/scram.py`).
        """
        if is_scram(argv):
            return self._answer_challenge(ctx, argv)
        if is_greeting(argv):
            return self._versions.answer(ctx, integer(argv[-1]))
        protocol = ctx.protocol
        if len(argv) > 1:
            version = integer(argv[1], b"ERR Protocol version is not an integer or out of range")
            if version not in (2, 3):
                raise ReplyError(b"NOPROTO unsupported protocol version")
            protocol = version
        credentials: tuple[bytes, bytes] | None = None
        name: bytes | None = None
        is_proxy = False
        args = ArgumentCursor(argv, 2)
        while args.remaining():
            option = args.take_keyword()
            if option == b"auth" and args.remaining() >= 2:
                credentials = args.take(), args.take()
            elif option == b"setname" and args.remaining():
                name = args.take()
                if not is_valid_name(name):
                    raise ReplyError(b"ERR " + BAD_NAME)
            elif option == b"proxy":
                is_proxy = True
            else:
                shown = cut_at_nul(args.previous())
                raise ReplyError(b"ERR Syntax error in HELLO option '%b'" % shown)
        if name is not None and ctx.is_routed and is_internal_name(name):
            if not is_proxy or name != ROUTER_NAME or ctx.gate & GATE_SUBSCRIBED:
                raise ReplyError(refusals.RESERVED_NAME)
        if credentials is not None:
            self.authenticate(ctx, *credentials, argv[0])
        if not ctx.authenticated and self._users.is_loading:
            raise ReplyError(USERS_LOADING)
        if not ctx.authenticated and not self._users.default.is_open:
            raise ReplyError(HELLO_FIRST)
        if not ctx.is_routed:  # a router has checked the claim with the nodes' users
            check_claim(ctx, name or b"", is_proxy)
            if name == ROUTER_NAME and name != ctx.info.name:
                self._versions.require(ctx, closes=True)
        if name is not None:
            set_client_name(self._loop, ctx, name)
        if is_proxy:
            ctx.is_proxy = True
            ctx.set_gate(GATE_STOPPED, False)
        ctx.protocol = protocol
        role = self._get_role()
        cache_key = (protocol, self._mode, role, self._zone)
        greeting = self._greetings.get(cache_key)
        if greeting is None:
            reported = self.engine.config.raw_bytes("redis-version")
            greeting = self._greetings[cache_key] = _make_greeting(
                reported, protocol, self._mode, role, self._zone, self.engine.modules
            )
        return Encoded(b"%b:%d\r\n%b" % (greeting[0], ctx.id, greeting[1]))

    @GROUP.command(
        "ping",
        -1,
        "fast",
        traits="allow_subscribed local batchable",
        since="1.0.0",
        complexity="O(1)",
        summary="Returns PONG or its argument.",
        syntax="[message]",
        tips=("request_policy:all_shards", "response_policy:all_succeeded"),
    )
    def ping(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return PONG or the message. RESP2 subscribers receive an array, like their messages."""
        if len(argv) > 2:
            raise arity_error(b"ping")
        if ctx.gate & GATE_SUBSCRIBED and ctx.protocol == 2:
            return [b"pong", argv[1] if len(argv) == 2 else b""]
        return argv[1] if len(argv) == 2 else PONG

    @GROUP.command(
        "echo",
        2,
        "loading stale fast",
        traits="local batchable",
        since="1.0.0",
        complexity="O(1)",
        summary="Returns its argument.",
        syntax="message",
    )
    def echo(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the message.

        In the AOF and the replication stream, ECHO may also carry a change to server state other
        than keys (``Keyspace.logged_states``). That change is then replayed.
        """
        if ctx.is_replaying and ctx.caller is None:
            colon = find_byte(argv[1], ord(":"), 0)
            state = ctx.engine.keyspace.logged_states.get(argv[1][:colon]) if colon > 0 else None
            if state is not None:
                state.replay(argv[1][colon + 1 :])
                ctx.propagate(argv)
        return argv[1]

    @GROUP.command(
        "quit",
        -1,
        "noscript loading stale fast no_auth allow_busy",
        traits="never_queued allow_subscribed local",
        since="1.0.0",
        complexity="O(1)",
        summary="Closes the connection.",
        deprecated_since="7.2.0",
        replaced_by="just closing the connection",
        doc_flags=("deprecated",),
    )
    def quit(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Reply OK and close the connection."""
        ctx.closing = True
        return OK

    @GROUP.command(
        "reset",
        1,
        "noscript loading stale fast no_auth allow_busy",
        traits="never_queued allow_subscribed peer",
        since="6.2.0",
        complexity="O(1)",
        summary="Resets the connection to its initial state.",
    )
    def reset(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Reset the connection's state in every component, except LIB-NAME and LIB-VER."""
        if ctx.client_class == CLASS_REPLICA and not ctx.monitor:
            raise ReplyError(b"ERR can only reset normal client connections")
        engine = self.engine
        engine.reset_session(ctx)
        ctx.db = engine.keyspace.databases[0]
        ctx.protocol = 2
        set_client_name(self._loop, ctx, b"")
        ctx.asking = ctx.modes.read_only = ctx.modes.no_evict = ctx.is_proxy = False
        if ctx.modes.is_restoring:
            self._loop.receiver.set_restoring(ctx, False)
        ctx.set_gate(GATE_NO_TOUCH | GATE_STOPPED, False)
        ctx.reply_mode = REPLY_ON
        ctx.set_gate(GATE_REPLY, False)
        self.reset_user(ctx)
        return RESET


def has_forbidden_subscription(session: Session) -> bool:
    """Return whether the client has a subscription that its user may not have."""
    allows = session.user.allows_subscription
    return not (
        all(allows(pattern, True) for pattern in session.subscriptions.patterns)
        and all(allows(channel, False) for channel in session.subscriptions.channels)
        and all(allows(channel, False) for channel in session.subscriptions.shard_channels)
    )
