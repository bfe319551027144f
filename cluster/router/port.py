"""A port of a cluster's node at which it is a router, too (router-port).

Requests for the node's own slots are executed in place. For everything else it is a client of the
cluster, even of itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.cluster.router.peers import WILDCARD_ADDRESSES
from sentrio.cluster.router.router import Router
from sentrio.node.client.address import LOOPBACK, Address
from sentrio.node.engine.guards import STAGE_ROUTE, Guard

if TYPE_CHECKING:
    from sentrio.node.server.connection import Connection
    from sentrio.node.server.server import Server


def install_router(server: Server, route: Guard) -> Router:
    """Make the component, and let it route the requests of clients at its port.

    ``route`` is the guard for all other clients.
    """
    config = server.config
    secure = not config.integer("port")
    port = config.integer("tls-port" if secure else "port")
    host = next(
        (host for host in config.values("bind") if host.strip("-") not in WILDCARD_ADDRESSES),
        LOOPBACK,
    )
    router = Router(server, [Address(host.strip("-"), port)], route=route)
    suffix = b":%d" % config.integer("router-port")

    def accept(connection: Connection) -> None:
        if connection.session.socket.local_address.endswith(suffix):
            router.receive(connection)

    server.hub.on_accept.append(accept)
    server.engine.guards.add(STAGE_ROUTE, router.guard.admit)
    return router
