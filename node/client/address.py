"""The address of a server."""

from __future__ import annotations

from typing import Final, NamedTuple

from sentrio.node.protocol.ports import MAX_PORT
from sentrio.node.protocol.redaction import redact_urls

LOOPBACK: Final = "127.0.0.1"


class Address(NamedTuple):
    """The address at which a server listens. The host may be empty until :meth:`on` fills it in."""

    host: str
    port: int

    def on(self, host: str) -> Address:
        """Return this address, with ``host`` filled in if the address has no host."""
        return self if self.host else Address(host, self.port)

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


class NodeAddress(Address):
    """The address and ID of a known cluster node. It compares equal to the plain address.

    Connecting to this address fails if a server with another ID answers there.
    """

    node_id: str

    def __new__(cls, host: str, port: int, node_id: str = "") -> NodeAddress:
        address = super().__new__(cls, host, port)
        address.node_id = node_id
        return address


def get_node_id(address: Address) -> str:
    """Return the ID of the node that must answer at an address, or "" if any server may."""
    return address.node_id if isinstance(address, NodeAddress) else ""


def parse_address(text: str) -> Address:
    """Parse `host:port`, `[v6]:port` or `v6:port`, optionally followed by `@` and the bus port.

    A port alone gives an address without a host. Raises ValueError.
    """
    host, colon, port = text.partition("@")[0].rpartition(":")
    if bool(colon) != bool(host) or not port.isdecimal() or not 0 < int(port) <= MAX_PORT:
        raise ValueError(
            f"'{redact_urls(text)}' is not an address. Use host:port, or a port alone."
        )
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    return Address(host, int(port))
