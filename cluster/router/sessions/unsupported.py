"""The commands that a router refuses, both on their own and inside a transaction.

CLUSTER, ASKING, READONLY and READWRITE get the error of a server without cluster mode, which
clients that probe for a cluster recognize.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.cluster.router.call import Call
from sentrio.cluster.router.client import Client, Handlers
from sentrio.node.config.directives import find_scope
from sentrio.node.engine.command import Command, Group
from sentrio.node.engine.proxies import CLUSTER_DISABLED
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import Error, Reply

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session

CLUSTER_GROUP: Final = Group("cluster")
CLUSTER_COMMANDS: Final = (b"cluster", b"asking", b"readonly", b"readwrite")
# Commands that concern a single node, or would change the state of a shared connection.
UNSHAREABLE: Final = frozenset(
    (
        *(b"failover", b"hotkeys|get", b"hotkeys|reset", b"hotkeys|start", b"hotkeys|stop"),
        *(b"psync", b"replconf", b"replicaof", b"script|debug", b"shutdown", b"slaveof", b"sync"),
        *(b"module|load", b"module|loadex", b"module|unload", b"trimslots"),
        *(b"module|dump", b"module|restore"),
    )
)
NO_SWAP: Final = Error(refusals.NO_SWAPDB)


def make_refusing_handlers() -> Handlers:
    """Return the handlers of the commands that are always refused."""
    return dict.fromkeys((*UNSHAREABLE, *CLUSTER_COMMANDS, b"swapdb"), _refuse_call)


def _refuse_call(client: Client, call: Call) -> Reply:
    if call.command.name in CLUSTER_COMMANDS:
        return Error(CLUSTER_DISABLED)
    error = find_refusal(call.command, call.argv)
    return error or Error(refusals.CONCERNS_ONE_NODE % call.command.name)


def find_refusal(command: Command, argv: list[bytes]) -> Error | None:
    """Return the error for a request that must never reach a node, or None if it may."""
    if command.name == b"swapdb":
        return NO_SWAP
    if command.name == b"config|set":
        for name in argv[2::2]:
            scope = find_scope(name.decode("latin-1"))
            if scope.governs_routers and not scope.is_shared:
                return Error(refusals.ROUTER_NOT_CONFIGURABLE % name.lower())
    return None


def refuse(ctx: Session, argv: list[bytes]) -> Reply:
    """Refuse a cluster command, as a server without cluster mode does."""
    return Error(CLUSTER_DISABLED)


# The router also looks up the requests that it sends to nodes in its command table. CLUSTER needs
# `may_replicate`, or the router would take CLUSTER TRANSACTION for a read. After a broken
# connection, the router would then resend a transaction's commit instead of fetching the reply that
# the node has recorded.
for name in CLUSTER_COMMANDS:
    CLUSTER_GROUP.command(
        name.decode(),
        -2 if name == b"cluster" else 1,
        "noscript loading stale" + (" may_replicate" if name == b"cluster" else ""),
        since="3.0.0",
        summary="Refused by a router.",
    )(refuse)
