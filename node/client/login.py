"""The requests that prepare a new connection: AUTH, a server's greeting, CLUSTER MYID and SELECT.

A connection sends these requests one at a time, and checks each reply before it continues. So none
of the caller's requests can reach the wrong node or the wrong database.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from sentrio.node.client.address import Address, get_node_id
from sentrio.node.client.codec import Reply, Request
from sentrio.node.client.errors import (
    ErrorReply,
    OtherVersion,
    StillLoading,
    Unreachable,
    WrongPassword,
)
from sentrio.node.protocol.peer_version import (
    GREETING,
    explain_mismatch,
    is_other_version,
    read_answer,
)

IDENTIFY: Final = ("CLUSTER", "MYID")


class Credentials(NamedTuple):
    """A user name and a password.

    An empty name means the default user. With an empty password, no AUTH is sent.
    """

    user: str = ""
    password: str = ""

    def words(self) -> list[str]:
        """Return the arguments of AUTH."""
        if not self.password:
            return []
        return [self.user, self.password] if self.user else [self.password]

    def migrate_words(self) -> list[str]:
        """Return the credentials as the AUTH or AUTH2 option of MIGRATE."""
        if not self.password:
            return []
        return ["AUTH2" if self.user else "AUTH", *self.words()]


def plan_login(
    address: Address, credentials: Credentials, database: int = 0, *, greets: bool = False
) -> list[Request]:
    """Return the requests that a new connection must send first. There may be none.

    ``greets`` is for a connection between two servers, which exchange their protocol version.
    """
    requests: list[Request] = []
    if credentials.password:
        requests.append(("AUTH", *credentials.words()))
    if greets:
        requests.append(GREETING)
    if get_node_id(address):
        requests.append(IDENTIFY)
    if database:
        requests.append(("SELECT", database))
    return requests


def check_login(address: Address, request: Request, reply: Reply) -> None:
    """Check the reply to a request of :func:`plan_login`.

    Raises Unreachable, or its subclass WrongPassword, StillLoading or OtherVersion.
    """
    if request == IDENTIFY:
        _check_identity(address, reply)
    elif request == GREETING:
        check_version(address, reply)
    elif isinstance(reply, ErrorReply):
        if request[0] == "SELECT":
            raise Unreachable(f"{address}: SELECT {request[1]!s}: {reply.text}")
        # Before version 6, Redis answers "ERR invalid password", which Kvrocks capitalizes.
        kind = WrongPassword if "invalid" in reply.text.lower() else Unreachable
        raise kind(f"{address}: authentication failed: {reply.text}")


def check_version(address: Address, reply: Reply) -> None:
    """Raise OtherVersion if the reply to a greeting is that of a Sentrio with another version."""
    text = reply.text if isinstance(reply, ErrorReply) else reply
    version = read_answer(text) if isinstance(text, str | bytes) else None
    if is_other_version(version):
        raise OtherVersion(explain_mismatch(f"{address}: the server", version))


def _check_identity(address: Address, reply: Reply) -> None:
    """Raise Unreachable unless the reply to CLUSTER MYID is the expected node's ID.

    A server that refuses to tell its ID (NOAUTH, NOPERM or BUSY) is accepted.
    """
    if not isinstance(reply, ErrorReply):
        expected = get_node_id(address)
        if reply not in (expected, expected.encode()):
            raise Unreachable(f"{address}: another node answers there")
    elif reply.code not in ("NOAUTH", "NOPERM", "BUSY"):
        kind = StillLoading if reply.code == "LOADING" else Unreachable
        raise kind(f"{address}: {reply.text}")
