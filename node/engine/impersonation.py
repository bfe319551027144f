"""The state of a router's connection that executes each request as a different client.

CLUSTER IMPERSONATE (`cluster/managed/commands/sessions.py`) switches between the clients.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.node.acl.user import User
from sentrio.node.acl.users import Users
from sentrio.node.protocol import refusals

NO_LOGIN: Final = b"NOAUTH Authentication required."
USERS_LOADING: Final = (
    b"LOADING Redis is loading the dataset: the cluster's users come first. If this lasts, start "
    b"the sentinels. If most of them have lost their state, run `sentrio cluster recover`"
)
WRONG_PASSWORD: Final = b"WRONGPASS invalid username-password pair or user is disabled."

# A client's *modes* are empty, or else any of these letters, a colon and the client's ID.
TRACKS_READS: Final = b"r"
NO_TOUCH: Final = b"n"


class Impersonation:
    """The router's own login on a connection, and the login of its current client.

    - ``principal``: the router's own user.
    - ``name``, ``proof``: the client's login (:mod:`..acl.proofs`); empty for the router itself.
    - ``database_error``: why the client's database cannot be selected, or empty.
    - ``refusal``: the error for all of the client's requests, or empty.
    - ``turn``: the router's number for a request that has met a transaction's lock before, or 0.
    """

    __slots__ = ("principal", "name", "proof", "database_error", "refusal", "turn")

    def __init__(self, principal: User) -> None:
        self.principal = principal
        self.name = self.proof = self.database_error = self.refusal = b""
        self.turn = 0

    def find_user(self, users: Users) -> User:
        """Return the user whose rights apply now, and update ``refusal``."""
        user: User | None = self.principal
        self.refusal = self.database_error
        if self.name:
            user = users.find_proven(self.principal, self.name, self.proof)
            if not users.may_impersonate(self.principal):
                self.refusal = refusals.ROUTER_MAY_NOT_IMPERSONATE
            elif users.is_loading and user is not users.operator:
                self.refusal = USERS_LOADING
            elif user is None:
                self.refusal = WRONG_PASSWORD if self.proof else NO_LOGIN
        return users.unprivileged if user is None or self.refusal else user
