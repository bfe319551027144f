"""The hosts and ports that clients are given in redirects and in the replies to CLUSTER.

By default these are the addresses that the nodes use among themselves. A node can announce
different addresses for some or all clients (:mod:`sentrio.node.protocol.client_addresses`). An
*audience* is a subnet of clients that get the same addresses.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.cluster.protocol.state import ClusterNode, State
from sentrio.node.config import Config
from sentrio.node.engine.session import Session
from sentrio.node.protocol.client_addresses import IPV4_BITS, Subnet

# The values of cluster-preferred-endpoint-type.
ENDPOINT_IP: Final = 0
ENDPOINT_HOSTNAME: Final = 1
ENDPOINT_UNKNOWN: Final = 2


class Endpoint:
    """The addresses at which a group of clients reaches a node."""

    __slots__ = ("kind", "ip", "hostname", "port", "tls_port")

    def __init__(self, kind: int, ip: str, hostname: str, port: int, tls_port: int) -> None:
        self.kind = kind  # which host name clients get: an ENDPOINT_... constant
        self.ip = ip
        self.hostname = hostname
        self.port = port
        self.tls_port = tls_port

    def port_for(self, secure: bool) -> int:
        """Return the port for clients with or without TLS, or 0 if there is no such port."""
        return self.tls_port if secure else self.port


def find_audience(state: State, session: Session) -> Subnet | None:
    """Return the subnet that determines which node addresses a client gets.

    Return None if all clients get the same addresses.
    """
    if state.audiences is None:
        return None
    return state.audiences.find((session.caller or session).socket.address)


def find_endpoint(node: ClusterNode, kind: int, audience: Subnet | None) -> Endpoint:
    """Return the addresses at which the clients in the subnet ``audience`` reach a node.

    ``kind`` is the ``cluster-preferred-endpoint-type``. It is ignored for subnets for which the
    node announces a host.
    """
    announced = node.client_addresses
    if audience is None or not announced.text:
        return Endpoint(kind, node.ip, node.hostname, node.port, node.tls_port)
    route = announced.find_route(audience)
    if route is not None:
        port, tls_port = route.port or node.port, route.tls_port or node.tls_port
        if route.host:
            return Endpoint(ENDPOINT_IP, route.host, node.hostname, port, tls_port)
        return Endpoint(kind, node.ip, node.hostname, port, tls_port)
    ip = (announced.ipv4 if audience.bits == IPV4_BITS else announced.ipv6) or node.ip
    port = announced.port or node.port
    return Endpoint(kind, ip, node.hostname, port, announced.tls_port or node.tls_port)


def find_host_and_port(
    node: ClusterNode, kind: int, audience: Subnet | None, secure: bool
) -> tuple[str | None, int]:
    """Return the host and the port of a node for clients (:func:`find_endpoint`)."""
    if audience is None:
        return choose_host(kind, node.ip, node.hostname), node.client_port(secure)
    resolved = find_endpoint(node, kind, audience)
    return choose_host(resolved.kind, resolved.ip, resolved.hostname), resolved.port_for(secure)


def choose_host(kind: int, ip: str, hostname: str) -> str | None:
    """Return the host that clients are given for a ``cluster-preferred-endpoint-type``.

    None means that the client uses the host that it is already connected to.
    """
    if kind == ENDPOINT_IP:
        return ip
    if kind == ENDPOINT_HOSTNAME:
        return hostname or "?"
    return None


def find_internal_address(state: State, session: Session, host: str, port: int) -> tuple[str, int]:
    """Translate a node's client-facing address into the address that nodes use.

    Any other address is returned as it is.
    """
    audience = find_audience(state, session)
    if audience is not None:
        for node in state.nodes.values():
            if find_host_and_port(node, ENDPOINT_IP, audience, session.socket.is_tls) == (
                host,
                port,
            ):
                return node.ip, node.client_port(session.socket.is_tls)
    return host, port


def find_replication_port(config: Config, node: ClusterNode) -> int:
    """Return the port at which this node replicates another node, or sends it requests.

    Fall back to the node's other port (TLS or plain), because a Redis 7.0 node announces only one
    of the two.
    """
    secure = config.boolean("tls-replication")
    return node.client_port(secure) or node.client_port(not secure)
