"""The address at which clients reach a server, depending on the network they come from.

Behind NAT, clients on different networks reach the same server at different addresses. A server's
:class:`ClientAddresses` holds this mapping. Cluster nodes exchange the mapping and store it in
nodes.conf, as a single word that :func:`parse_addresses` reads.

An *audience* is a group of clients that are given the same addresses for all servers. Among all
subnets for which any server has a route, the most specific subnet that contains a client's address
identifies that client's audience (:class:`Audiences`).
"""

# Compiled by mypyc.
from __future__ import annotations

import contextlib
import ipaddress
from collections.abc import Iterable, Sequence
from typing import Final

from sentrio.node.protocol.ports import MAX_PORT

MAX_NETWORKS: Final = 32  # how many networks one server can have routes for
MAX_HOST_LENGTH: Final = 255
SAME: Final = "*"  # in a route, stands for the server's own address or port
IPV4_BITS: Final = 32
IPV6_BITS: Final = 128

_HOST_CHARACTERS: Final = frozenset(
    "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz.:-_%"
)
_MAPPED: Final = 0xFFFF  # the prefix of an IPv4-mapped IPv6 address
# The maximum number of client IP addresses for which :class:`Audiences` caches its result.
_MAX_CACHED_HOSTS: Final = 1000


class InvalidAddress(ValueError):
    """A network, host or port is invalid. The message says which, and what is expected."""


class Subnet:
    """A range of IP addresses, such as 10.0.0.0/8."""

    __slots__ = ("bits", "length", "first", "text")

    def __init__(self, bits: int, length: int, first: int, text: str) -> None:
        self.bits = bits  # the width of an address: IPV4_BITS or IPV6_BITS
        self.length = length  # the prefix length in bits
        self.first = first  # the subnet's first address, as a number
        self.text = text

    def contains(self, other: Subnet) -> bool:
        """Return whether all addresses of the other network are in this one."""
        shift = self.bits - self.length
        return (
            self.bits == other.bits
            and self.length <= other.length
            and other.first >> shift == self.first >> shift
        )


def parse_network(text: str) -> Subnet:
    """Return a network, given as ``address/length`` or as one address. Raises InvalidAddress."""
    address, slash, length = text.partition("/")
    try:
        place = ipaddress.ip_address(address)
        bits: int = place.max_prefixlen
        size = bits
        if slash:
            if not (length.isascii() and length.isdigit() and int(length) <= bits):
                raise ValueError
            size = int(length)
        shift = bits - size
        first = type(place)(int(place) >> shift << shift)
        return Subnet(bits, size, int(first), f"{first}/{size}")
    except ValueError:
        raise InvalidAddress(
            f"'{text}' is not a network. Write it like 192.168.0.0/16 or fd00::/8"
        ) from None


# These constants are built without `parse_network`, so that the module ipaddress is loaded only on
# demand.
EVERY_IPV4: Final = Subnet(IPV4_BITS, 0, 0, "0.0.0.0/0")
EVERY_IPV6: Final = Subnet(IPV6_BITS, 0, 0, "::/0")
_LOOPBACK: Final = Subnet(IPV4_BITS, IPV4_BITS, 0x7F000001, "127.0.0.1/32")


class Route:
    """Where the clients of one network reach a server."""

    __slots__ = ("network", "host", "port", "tls_port")

    def __init__(self, network: Subnet, host: str, port: int, tls_port: int) -> None:
        self.network = network
        self.host = host  # an IP address or a host name; "" for the address that other servers use
        self.port = port  # 0 for the server's own port
        self.tls_port = tls_port  # the port for TLS clients; 0 for the server's own TLS port

    @property
    def words(self) -> list[str]:
        """The route as the words that :func:`parse_routes` reads."""
        words = [self.network.text, self.host or SAME, str(self.port or SAME)]
        return words if self.tls_port == self.port else [*words, str(self.tls_port or SAME)]


def parse_routes(words: Sequence[str]) -> list[Route]:
    """Parse ``CIDR ENDPOINT PORT [TLS-PORT]``, repeated. Return the most specific networks first.

    ``*`` stands for the server's own address or port. Without TLS-PORT, PORT is for all clients.
    If a network has two routes, the last wins. Raises InvalidAddress.
    """
    found: dict[str, Route] = {}
    at = 0
    while at < len(words) and len(found) <= MAX_NETWORKS:
        if at + 3 > len(words):
            raise InvalidAddress(
                "expected CIDR ENDPOINT PORT [TLS-PORT], such as '192.168.0.0/16 203.0.113.5 7001'"
            )
        network = parse_network(words[at])
        host = parse_host(words[at + 1])
        port = tls_port = parse_port(words[at + 2])
        at += 3
        if at < len(words) and (words[at].isdigit() or words[at] == SAME):
            tls_port = parse_port(words[at])
            at += 1
        found[network.text] = Route(network, host, port, tls_port)
    if len(found) > MAX_NETWORKS:
        raise InvalidAddress(f"at most {MAX_NETWORKS} networks can have addresses of their own")
    return sorted(found.values(), key=_rank_route)


def _rank_route(route: Route) -> tuple[int, str]:
    return (-route.network.length, route.network.text)


def parse_host(text: str) -> str:
    """Return an IP address or a host name, or "" for ``*``. Raises InvalidAddress."""
    if text == SAME:
        return ""
    if not 0 < len(text) <= MAX_HOST_LENGTH or not _HOST_CHARACTERS.issuperset(text):
        raise InvalidAddress(f"'{text}' is not an IP address or a host name")
    if text.startswith(".") or ".." in text:
        raise InvalidAddress(f"'{text}' is not a host name: a part of it is empty")
    return text


def parse_port(text: str) -> int:
    """Return a port, or 0 for ``*``. Raises InvalidAddress."""
    if text == SAME:
        return 0
    if not (text.isascii() and text.isdigit() and 0 < int(text) <= MAX_PORT):
        raise InvalidAddress(f"'{text}' is not a port: a number from 1 to {MAX_PORT}, or *")
    return int(text)


def is_ip(text: str, bits: int) -> bool:
    """Return whether ``text`` is an IP address of the given width, without a zone ID."""
    try:
        place = ipaddress.ip_address(text)
    except ValueError:
        return False
    return place.max_prefixlen == bits and "%" not in text


class ClientAddresses:
    """The addresses at which clients reach a server, if they differ from its cluster address.

    ``ipv4``, ``ipv6``, ``port`` and ``tls_port`` are Valkey's ``cluster-announce-client-...``
    directives. ``ipv4`` and ``ipv6`` apply to all clients that have connected by that IP version,
    and the ports apply to all clients. An empty address or a port of 0 means that clients use the
    same value as other servers. ``routes`` take priority over these four fields, and are sorted
    with the most specific network first.
    """

    __slots__ = ("ipv4", "ipv6", "port", "tls_port", "routes", "text")

    def __init__(
        self, ipv4: str, ipv6: str, port: int, tls_port: int, routes: Sequence[Route]
    ) -> None:
        self.ipv4 = ipv4
        self.ipv6 = ipv6
        self.port = port
        self.tls_port = tls_port
        self.routes = tuple(routes)
        # All fields as one word, used for comparison. Empty if nothing is announced.
        self.text = self._format()

    def _format(self) -> str:
        hosts = (("ipv4", self.ipv4), ("ipv6", self.ipv6))
        ports = (("port", self.port), ("tls-port", self.tls_port))
        words = [f"{name}={host}" for name, host in hosts if host]
        words += [f"{name}={port}" for name, port in ports if port]
        words += ["for=" + ",".join(route.words) for route in self.routes]
        return ";".join(words)

    def find_route(self, audience: Subnet) -> Route | None:
        """Return the most specific route for clients in the subnet ``audience``, or None."""
        for route in self.routes:
            if route.network.contains(audience):
                return route
        return None


UNIFORM: Final = ClientAddresses("", "", 0, 0, ())
"""The default, with no announced addresses: all clients use the address that other servers use."""


def parse_addresses(text: str) -> ClientAddresses:
    """Parse :attr:`ClientAddresses.text`. Raises InvalidAddress.

    Parts with unknown names are ignored, so that later versions can add some.
    """
    hosts = {"ipv4": "", "ipv6": ""}
    ports = {"port": 0, "tls-port": 0}
    words: list[str] = []
    for part in text.split(";") if text else ():
        name, _, value = part.partition("=")
        if name in hosts:
            if not is_ip(value, IPV4_BITS if name == "ipv4" else IPV6_BITS):
                raise InvalidAddress(f"'{value}' is not an address for {name}")
            hosts[name] = value
        elif name in ports:
            ports[name] = parse_port(value)
        elif name == "for":
            words += value.split(",")
    routes = parse_routes(words)
    return ClientAddresses(hosts["ipv4"], hosts["ipv6"], ports["port"], ports["tls-port"], routes)


class Audiences:
    """Finds a client's audience: the subnet whose clients all get the same server addresses.

    The candidates are the subnets for which any server announces a route.
    """

    __slots__ = ("_networks", "_known")

    def __init__(self, servers: Iterable[ClientAddresses]) -> None:
        networks = {EVERY_IPV4.text: EVERY_IPV4, EVERY_IPV6.text: EVERY_IPV6}
        for addresses in servers:
            for route in addresses.routes:
                networks[route.network.text] = route.network
        self._networks = sorted(networks.values(), key=_rank_network)
        self._known: dict[bytes, Subnet] = {}

    def find(self, address: bytes) -> Subnet:
        """Return the audience of the client at ``ip:port``: its most specific known subnet."""
        host = address.rpartition(b":")[0]
        found = self._known.get(host)
        if found is None:
            if len(self._known) >= _MAX_CACHED_HOSTS:
                self._known.clear()
            found = self._known[host] = self._search(host)
        return found

    def _search(self, host: bytes) -> Subnet:
        client = find_client(host)
        for network in self._networks:
            if network.contains(client):
                return network
        raise AssertionError("a client outside of all networks")


def find_client(host: bytes) -> Subnet:
    """Return a client's IP address as a single-address subnet.

    A client without an IP address, as on a Unix socket, counts as loopback.
    """
    client = _LOOPBACK
    with contextlib.suppress(InvalidAddress):
        client = parse_network(host.strip(b"[]").decode("latin-1"))
    if client.bits == IPV6_BITS and client.first >> IPV4_BITS == _MAPPED:
        # An IPv4 client has connected to an IPv6 socket.
        return Subnet(IPV4_BITS, IPV4_BITS, client.first & 0xFFFFFFFF, "")
    return client


def _rank_network(network: Subnet) -> int:
    return -network.length
