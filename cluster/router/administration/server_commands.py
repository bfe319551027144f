"""Routes the commands about the server as a whole: ROLE and INFO."""

from __future__ import annotations

from functools import partial

from sentrio.cluster.router.call import Call
from sentrio.cluster.router.client import Client, Handlers
from sentrio.cluster.router.encoded import MASTER_ROLE
from sentrio.cluster.router.sessions.broadcasting import Broadcasting
from sentrio.node.client.address import Address
from sentrio.node.engine.component import find_component
from sentrio.node.protocol.resp import Encoded, Reply, Verbatim
from sentrio.node.services.diagnostics.info import Information


def add_server_handlers(handlers: Handlers, broadcasting: Broadcasting) -> None:
    """Register the handlers for ROLE and INFO."""
    handlers[b"role"] = lambda client, call: Encoded(MASTER_ROLE)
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
