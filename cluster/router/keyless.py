"""Commands without keys that not just any node can execute: those for one slot, or for one node."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.router import cluster_commands
from sentrio.cluster.router.guard import NO_SLOT
from sentrio.node.client.address import Address
from sentrio.node.config.router import concerns_routing
from sentrio.node.engine.component import find_component
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import NO_REPLY, Encoded, Error, Reply, Verbatim, encode
from sentrio.node.protocol.slots import key_slot
from sentrio.node.services.diagnostics.info import Information

if TYPE_CHECKING:
    from sentrio.cluster.router.broadcasting import Broadcasting
    from sentrio.cluster.router.guard import Client, RouterGuard
    from sentrio.node.engine.command import Command

NO_SWAP: Final = Error(refusals.NO_SWAPDB)
NOT_CONFIGURABLE: Final = Error(refusals.ROUTER_NOT_CONFIGURABLE)
MASTER_ROLE: Final = Encoded(encode([b"master", 0, []], 2))  # that of a master without replicas
# Subcommands of DEBUG whose first argument is a key, and those about all data.
DEBUG_BY_KEY: Final = frozenset((b"object", b"sdslen", b"listpack", b"quicklist"))
DEBUG_AT_MASTERS: Final = frozenset((b"digest", b"loadaof", b"reload", b"set-active-expire"))


def add_keyless_handlers(guard: RouterGuard, broadcasting: Broadcasting) -> None:
    """Route or refuse these commands."""
    guard.handlers[b"swapdb"] = lambda client, command, argv: NO_SWAP
    guard.handlers[b"role"] = lambda client, command, argv: MASTER_ROLE
    guard.handlers[b"debug"] = partial(_route_debug, guard, broadcasting)
    guard.handlers[b"info"] = partial(_route_info, guard, broadcasting)
    guard.handlers[b"config|set"] = partial(_route_setting, broadcasting)
    for name in cluster_commands.NAMES:
        guard.handlers[name] = lambda client, command, argv: cluster_commands.NO_CLUSTER


def find_error(command: Command, argv: list[bytes]) -> Error | None:
    """Return the error for a request that no node may get, also inside a transaction."""
    if command.name == b"swapdb":
        return NO_SWAP
    if command.name in cluster_commands.NAMES:
        return cluster_commands.NO_CLUSTER
    if command.name == b"config|set":
        if any(concerns_routing(name.decode("latin-1")) for name in argv[2::2]):
            return NOT_CONFIGURABLE
    return None


def _route_setting(
    broadcasting: Broadcasting, client: Client, command: Command, argv: list[bytes]
) -> Reply:
    error = find_error(command, argv)
    return broadcasting.broadcast(client, command, argv) if error is None else error


def _route_info(
    guard: RouterGuard,
    broadcasting: Broadcasting,
    client: Client,
    command: Command,
    argv: list[bytes],
) -> Reply:
    """Answer `INFO router` without the masters: tools use it to find the nodes in an outage."""
    if [word.lower() for word in argv[1:]] != [b"router"]:
        return broadcasting.broadcast(client, command, argv)
    dispatcher = guard.dispatcher
    nodes = [*(master for _, master in dispatcher.masters()), *dispatcher.slotless_nodes]
    addresses = ",".join(str(Address(node.host, node.port)) for node in nodes)
    section = find_component(dispatcher.engine.components, Information).print(["router"])
    return Verbatim(b"%srouter_nodes:%s\r\n" % (section, addresses.encode()))


def _route_debug(
    guard: RouterGuard,
    broadcasting: Broadcasting,
    client: Client,
    command: Command,
    argv: list[bytes],
) -> Reply:
    word = argv[1].lower()
    if word in DEBUG_AT_MASTERS:
        return broadcasting.broadcast(client, command, argv)
    if word not in DEBUG_BY_KEY or len(argv) < 3:
        guard.forward(client, command, argv, NO_SLOT)
    elif guard.fence(client, command, argv):
        guard.forward(client, command, argv, key_slot(argv[2]))
    return NO_REPLY
