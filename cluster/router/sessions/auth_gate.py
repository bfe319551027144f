"""Requires clients of `sentrio router` to authenticate.

The engine enforces this as on a node, with the same limits for unauthenticated clients. This module
only decides whether a password is required: by the router's `requirepass`, or by the nodes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.cluster.router.client import Client
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.node.acl.proofs import split_proof
from sentrio.node.acl.user import User
from sentrio.node.acl.users import DEFAULT
from sentrio.node.config.logins import find_secret
from sentrio.node.engine.impersonation import WRONG_PASSWORD
from sentrio.node.protocol.resp import encode_error
from sentrio.node.services.clients.connection import NO_PASSWORD

if TYPE_CHECKING:
    from sentrio.node.config import Config
    from sentrio.node.engine.session import Session
    from sentrio.node.services.clients.connection import Connections


def has_own_password(config: Config) -> bool:
    """Return whether the router's `requirepass` differs from its `masterauth` for the nodes.

    Both must be set, and the router must log in to the nodes as the default user.
    """
    own, upstream = config.text("requirepass"), config.text("masterauth")
    is_default = config.raw_bytes("masteruser") in (b"", DEFAULT)
    return is_default and bool(own) and upstream not in ("", own)


class AuthGate:
    """Tells the router's engine whether a password is required, and which clients logged in."""

    def __init__(self, dispatcher: Dispatcher, connections: Connections) -> None:
        self._dispatcher = dispatcher
        self._connections = connections
        self._config = dispatcher.engine.config
        self._default = dispatcher.engine.users.default

    def set_password_required(self, requires_password: bool) -> None:
        """Require a password if the nodes do.

        Clients that a node has already accepted without a password stay authenticated.
        """
        if self._config.text("requirepass") or self._default.needs_no_password != requires_password:
            return
        self._default.needs_no_password = not requires_password
        if requires_password:
            for session in self._dispatcher.engine.sessions.values():
                client = session.promises
                if isinstance(client, Client):
                    session.authenticated = bool(client.login.proof)
        self._connections.update_all_gates()

    def is_secret(self, password: bytes) -> bool:
        """Return whether a password is a cluster secret with which the servers log in."""
        return bool(find_secret(self._config)) and self._dispatcher.engine.users.operator.accepts(
            password
        )

    def translate(self, user: bytes, password: bytes) -> tuple[bytes, bytes] | None:
        """Return the credentials to use at the nodes, or None if the router rejects them.

        Normally the nodes check the credentials. If the router has a password of its own, it checks
        the default user's password itself, and logs that user in at the nodes with `masterauth`.

        At a node that requires no password, AUTH succeeds with a user name and fails without one.
        So if the password is not the router's `requirepass`, the name is omitted to make such a
        node reject the login.
        """
        config = self._config
        if not config.text("requirepass") or user not in (b"", DEFAULT):
            return user, password
        if self._dispatcher.engine.users.operator.accepts(password):
            return DEFAULT, password
        is_known = self._default.accepts(password)
        if has_own_password(config):
            return (DEFAULT, config.raw_bytes("masterauth")) if is_known else None
        return DEFAULT if is_known else b"", password

    def adapt_error(self, wire: bytes) -> bytes:
        """Turn a node's "no password set" error into WRONGPASS if the router has `requirepass`."""
        is_open = wire == encode_error(NO_PASSWORD) and self._config.text("requirepass")
        return encode_error(WRONG_PASSWORD) if is_open else wire

    def admit(self, session: Session, name: bytes, proof: bytes, secret: bytes) -> None:
        """Mark a client as authenticated. ``secret`` is the hash of the secret that it has used."""
        user = self._default
        if name not in (b"", DEFAULT):
            user = User(name)  # for CLIENT LIST and KILL; its rights are checked elsewhere
            user.allow_everything()
        self._connections.log_in(session, user, split_proof(proof)[0], secret)
