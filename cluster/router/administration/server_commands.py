"""Routes the commands about the server as a whole: ROLE, INFO and DEBUG."""

from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.cluster.router.call import NO_SLOT, Call
from sentrio.cluster.router.client import Client, Handlers
from sentrio.cluster.router.encoded import MASTER_ROLE
from sentrio.cluster.router.sessions.broadcasting import Broadcasting
from sentrio.node.client.address import Address
from sentrio.node.engine.component import find_component
from sentrio.node.protocol.resp import NO_REPLY, Encoded, Reply, Verbatim
from sentrio.node.protocol.slots import key_slot
from sentrio.node.services.diagnostics.info import Information

# The DEBUG subcommands that are routed by the key in their first argument, and the subcommands that
# may concern any key and go to every master.
DEBUG_BY_KEY: Final = frozenset((b"object", b"sdslen", b"listpack", b"quicklist"))
DEBUG_AT_MASTERS: Final = frozenset(
    (b"digest", b"digest-value", b"loadaof", b"reload", b"set-active-expire")
)


def add_server_handlers(handlers: Handlers, broadcasting: Broadcasting) -> None:
    """Register the handlers for ROLE, DEBUG and INFO."""
    handlers[b"role"] = lambda client, call: Encoded(MASTER_ROLE)
    handlers[b"debug"] = partial(_route_debug, broadcasting)
    handlers[b"info"] = partial(_route_info, broadcasting)


def _route_info(
    broadcasting: Broadcasting,
    client: Client,
    call: Call,
) -> Reply:
    """Broadcast INFO to the masters, but answer `INFO router` locally.

    Tools use `INFO router` to find the nodes, so it must work during an outage too.
    """
    if [word.lower() for word in call.argv[1:]] != [b"router"]:
        return broadcasting.broadcast(client, call)
    dispatcher = client.dispatcher
    nodes = [
        *(master for _, master in dispatcher.slots.masters()),
        *dispatcher.slots.slotless_nodes,
    ]
    addresses = ",".join(str(Address(node.host, node.port)) for node in nodes)
    section = find_component(dispatcher.engine.components, Information).print(["router"])
    reply = Verbatim(b"%srouter_nodes:%s\r\n" % (section, addresses.encode()))
    return broadcasting.answer_locally(client, call, reply)


def _route_debug(
    broadcasting: Broadcasting,
    client: Client,
    call: Call,
) -> Reply:
    argv = call.argv
    word = argv[1].lower()
    if word in DEBUG_AT_MASTERS:
        return broadcasting.broadcast(client, call)
    if word not in DEBUG_BY_KEY or len(argv) < 3:
        client.forward(call, NO_SLOT)
    elif client.try_fence(call):
        client.forward(call, key_slot(argv[2]))
    return NO_REPLY
