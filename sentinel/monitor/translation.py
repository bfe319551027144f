"""Address translation for clients in other networks: ``sentinel announce-for``.

A sentinel knows each server by the address at which it reaches the server. Behind NAT, some clients
need a different address. A translation maps the address of one server, or of all servers, for the
clients in one network.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Sequence

from sentrio.node.protocol.client_addresses import (
    SAME,
    Subnet,
    parse_host,
    parse_network,
    parse_port,
)


class Translation:
    """An announce-for rule: the address at which the clients in a network reach a server.

    An empty host or the port 0 represents ``*`` in the statement. In ``server`` and
    ``server_port``, it matches any server. In ``host`` and ``port``, it leaves that part of the
    address unchanged.
    """

    __slots__ = ("network", "server", "server_port", "host", "port")

    def __init__(
        self, network: Subnet, server: str, server_port: int, host: str, port: int
    ) -> None:
        self.network = network
        self.server = server  # the IP or host name that the sentinel knows
        self.server_port = server_port
        self.host = host
        self.port = port

    @property
    def words(self) -> list[str]:
        """The arguments of this rule's ``sentinel announce-for`` statement."""
        subject = [self.network.text, self.server or SAME, str(self.server_port or SAME)]
        return [*subject, self.host or SAME, str(self.port or SAME)]

    @property
    def rank(self) -> tuple[int, bool, bool]:
        """The sort key that puts the most specific translation first."""
        return (-self.network.length, not self.server, not self.server_port)

    def applies(self, client: Subnet, hosts: Sequence[str], port: int) -> bool:
        """Return whether this rule matches the client, and the server's host names and port."""
        return (
            self.network.contains(client)
            and self.server_port in (0, port)
            and (not self.server or self.server in hosts)
        )


def parse_translation(words: Sequence[str]) -> Translation:
    """Parse ``CIDR SERVER PORT ENDPOINT PORT``. Raises ValueError."""
    if len(words) != 5:
        raise ValueError(
            "expected CIDR SERVER PORT ENDPOINT PORT, such as "
            "'192.168.0.0/16 10.0.0.5 6379 203.0.113.5 6379'"
        )
    network, server, server_port, host, port = words
    return Translation(
        parse_network(network),
        parse_host(server),
        parse_port(server_port),
        parse_host(host),
        parse_port(port),
    )


def parse_translations(text: str) -> list[Translation]:
    """Parse a space-separated list of translations of five words each. Raises ValueError."""
    words = text.split()
    return [parse_translation(words[at : at + 5]) for at in range(0, len(words), 5)]
