"""CLUSTER, ASKING, READONLY and READWRITE at `sentrio router`, which looks like one server.

Clients that detect a cluster by these commands know the error of a server without cluster mode.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.engine.command import Group
from sentrio.node.protocol.resp import Error, Reply

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session

GROUP: Final = Group("cluster")
NAMES: Final = (b"cluster", b"asking", b"readonly", b"readwrite")
NO_CLUSTER: Final = Error(
    b"ERR This instance has cluster support disabled, because it is a router. Send this command "
    b"to a node's own port."
)


def refuse(ctx: Session, argv: list[bytes]) -> Reply:
    """Reply with the error."""
    return NO_CLUSTER


# The router's own requests are looked up in the same table. Without `may_replicate`, it would take
# CLUSTER TRANSACTION for a read, and send a commit again instead of asking for its reply.
for name in NAMES:
    GROUP.command(
        name.decode(),
        -2 if name == b"cluster" else 1,
        "noscript loading stale" + (" may_replicate" if name == b"cluster" else ""),
        since="3.0.0",
        summary="Refused by a router.",
    )(refuse)
