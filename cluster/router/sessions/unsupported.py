"""The commands that a router refuses, both on their own and inside a transaction.

CLUSTER, ASKING, READONLY and READWRITE get the error of a server without cluster mode, which
clients that probe for a cluster recognize.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.cluster.router.call import Call
from sentrio.cluster.router.client import Client
from sentrio.node.config import Scope
from sentrio.node.config.directives import find_scope
from sentrio.node.engine.command import Command, Group
from sentrio.node.engine.proxies import CLUSTER_DISABLED
from sentrio.node.engine.strategy import Strategy
from sentrio.node.protocol import refusals, traits
from sentrio.node.protocol.resp import Error, Reply

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session

CLUSTER_GROUP: Final = Group("cluster")
REFUSED: Final = traits.SINGLE_NODE | traits.CLUSTER_ONLY | traits.SWAPS_DATABASES
NO_SWAP: Final = Error(refusals.NO_SWAPDB)


def refuse_call(client: Client, call: Call) -> Reply:
    """Return the error for a command that has one of the REFUSED traits."""
    if call.command.traits & traits.CLUSTER_ONLY:
        return Error(CLUSTER_DISABLED)
    error = find_refusal(call.command, call.argv)
    return error or Error(refusals.CONCERNS_ONE_NODE % call.command.name)


def find_refusal(command: Command, argv: list[bytes]) -> Error | None:
    """Return the error for a request that must never reach a node, or None if it may."""
    if command.traits & traits.SWAPS_DATABASES:
        return NO_SWAP
    if command.find_strategy(argv) is Strategy.NO_NODE:
        return Error(refusals.CONCERNS_ONE_NODE % b" ".join(argv[:2]).lower())
    if command.traits & traits.SETS_DIRECTIVES:
        for name in argv[2::2]:
            scope = find_scope(name.decode("latin-1"))
            if scope.governs_routers and not scope.is_shared:
                return Error(refusals.ROUTER_NOT_CONFIGURABLE % name.lower())
            if scope is Scope.FILES:
                return Error(refusals.FILES_OF_ONE_NODE % name.lower())
    return None


def refuse(ctx: Session, argv: list[bytes]) -> Reply:
    """Refuse a cluster command, as a server without cluster mode does."""
    return Error(CLUSTER_DISABLED)


# The router also looks up the requests that it sends to nodes in its command table. CLUSTER needs
# `may_replicate`, or the router would take CLUSTER TRANSACTION for a read. After a broken
# connection, the router would then resend a transaction's commit instead of fetching the reply that
# the node has recorded.
for name, arity, flags in (
    ("cluster", -2, "may_replicate"),
    ("asking", 1, ""),
    ("readonly", 1, ""),
    ("readwrite", 1, ""),
):
    CLUSTER_GROUP.command(
        name,
        arity,
        f"noscript loading stale {flags}",
        traits="cluster_only",
        since="3.0.0",
        summary="Refused by a router.",
    )(refuse)
