"""The logins that the nodes have accepted, which stay valid after their password is removed."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from sentrio.node.acl.tokens import make_token
from sentrio.node.acl.users import DEFAULT

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine


class VerifiedLogins:
    """Makes tokens (:mod:`sentrio.node.acl.tokens`) for the logins of the router's clients.

    A token is used only to log in a new connection for a client that has already authenticated. A
    client's AUTH is always checked with the password itself.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        # By user and password: whether the password was the cluster secret.
        self._logins: dict[tuple[bytes, bytes], bool] = {}

    def add(self, user: bytes, password: bytes) -> None:
        """Record that a node has accepted a client's AUTH."""
        is_operator = user in (b"", DEFAULT) and self._engine.users.operator.accepts(password)
        self._logins[user, password] = is_operator

    def keep_only(self, used: Collection[tuple[bytes, bytes]]) -> None:
        """Forget all logins except the (user, password) pairs in ``used``."""
        self._logins = {login: role for login, role in self._logins.items() if login in used}

    def is_operator(self, user: bytes, password: bytes) -> bool:
        """Return whether a login was made with the cluster secret."""
        return self._logins.get((user, password), False)

    def find_token(self, user: bytes, password: bytes) -> bytes:
        """Return the token for a login, or b"" if it is unverified or there is no signing key."""
        config = self._engine.config
        is_default = config.raw_bytes("masteruser") in (b"", DEFAULT)
        key = (
            config.raw_bytes("cluster-secret")
            or (config.raw_bytes("masterauth") if is_default else b"")
            or config.raw_bytes("requirepass")
        )
        if not key or (user, password) not in self._logins:
            return b""
        return make_token(key, user or DEFAULT, password, self._logins[user, password])
