"""As whom a node executes a request (`cluster/router/sessions/`)."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.transactions.protocol.steps import StepContext
from sentrio.node.acl.proofs import OPERATOR, PROOF_PREFIX
from sentrio.node.acl.users import DEFAULT
from sentrio.node.engine.proxies import ROUTER_NAME
from sentrio.node.protocol.resp import encode_request

IMPERSONATE: Final = [b"CLUSTER", b"IMPERSONATE"]
# Marks a connection as a router's. After a node has refused a request on such a connection, it also
# refuses the following ones, until it gets this request again.
HELLO: Final = [b"HELLO", b"3", b"SETNAME", ROUTER_NAME, b"PROXY"]


class Login:
    """A user's name, and a node's proof that the client has logged in (`node/acl/proofs.py`)."""

    __slots__ = ("user", "proof")

    def __init__(self, user: bytes, proof: bytes) -> None:
        self.user = user
        self.proof = proof

    @property
    def is_operator(self) -> bool:
        """Whether the client has logged in with the cluster secret."""
        return self.proof == OPERATOR

    def make_auth(self) -> list[bytes]:
        """Return the request that repeats this login on a connection of the router's own user."""
        return [b"AUTH", self.user, PROOF_PREFIX + self.proof]


class Identity:
    """All that a node needs to know about the client of a request.

    ``modes`` has CLIENT TRACKING and NO-TOUCH (`node/engine/impersonation.py`). For WATCH and EXEC,
    ``watch`` names the client's watched keys, and for EXEC, ``watch_count`` is their number.

    ``wire`` is the encoded request that switches a connection to this client, and ``context`` does
    the same for the steps of a transaction.
    """

    __slots__ = ("wire", "context")

    def __init__(
        self,
        login: Login,
        protocol: int,
        db: int,
        modes: bytes = b"",
        watch: bytes = b"",
        watch_count: int = 0,
    ) -> None:
        self.context = StepContext(db, protocol, login.user, login.proof, modes)
        words = [login.user, login.proof, b"%d" % db, b"%d" % protocol, modes]
        self.wire = encode_request([*IMPERSONATE, *words, watch, b"%d" % watch_count])

    def encode_with_turn(self, turn: int) -> bytes:
        """Return ``wire`` with the number of a turn (:mod:`.turns`) as its tenth word."""
        number = b"%d" % turn
        return b"*10%b$%d\r\n%b\r\n" % (self.wire.removeprefix(b"*9"), len(number), number)


# A client that no node has admitted yet. It has rights only while nodes need no password.
ANONYMOUS: Final = Login(DEFAULT, b"")
NEW_CLIENT: Final = Identity(ANONYMOUS, 2, 0)
ROUTER_LOGIN: Final = Login(b"", b"")
ROUTER: Final = Identity(ROUTER_LOGIN, 3, 0)  # for the router's own requests
