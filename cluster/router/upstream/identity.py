"""The login and the settings of a connection to a node."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.node.engine.proxies import ROUTER_NAME


class Identity:
    """The credentials, protocol and database that requests sharing a connection must match."""

    __slots__ = ("user", "password", "protocol", "db")

    def __init__(self, user: bytes, password: bytes, protocol: int, db: int) -> None:
        self.user = user
        self.password = password
        self.protocol = protocol
        self.db = db

    @property
    def key(self) -> tuple[bytes, bytes, int, int]:
        return self.user, self.password, self.protocol, self.db

    def make_hello(self) -> list[bytes]:
        """Return the HELLO request that marks a connection as a router's.

        After a node has refused a request on such a connection, it also refuses the following ones,
        until it gets this HELLO again.
        """
        return [b"HELLO", b"%d" % self.protocol, b"SETNAME", ROUTER_NAME, b"PROXY"]

    def handshake_requests(self) -> list[list[bytes]]:
        """Return the requests that begin a connection."""
        requests: list[list[bytes]] = []
        if self.user or self.password:
            # Always send a user name, so that AUTH still succeeds after the nodes' password has
            # been removed.
            requests.append([b"AUTH", self.user or b"default", self.password])
        requests.append(self.make_hello())
        if self.db:
            requests.append([b"SELECT", b"%d" % self.db])
        return requests
