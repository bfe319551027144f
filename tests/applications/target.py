"""The server or cluster that an application uses in a test."""

from __future__ import annotations

from collections.abc import Sequence

from sentrio.testing import ServerProcess, wait_until
from tests.support.clients.wire import NULL_BULK, Client


class Target:
    """One server, or the masters of a cluster."""

    def __init__(self, servers: Sequence[ServerProcess], port: int = 0) -> None:
        self.servers = servers
        self.is_cluster = len(servers) > 1
        self.port = port or servers[0].port
        """The first server's port for applications."""

    @property
    def url(self) -> str:
        """The address of the first server, as most libraries for Python take it."""
        return f"redis://127.0.0.1:{self.port}/0"

    def clear(self) -> None:
        """Delete all data and all scripts, so that applications have to load theirs."""
        for server in self.servers:
            with Client(server) as client:
                client("FLUSHALL")
                client("SCRIPT", "FLUSH")

    def wait_for(self, key: str, value: str) -> None:
        """Wait until a key of the first server has this value."""
        with Client(self.servers[0]) as client:
            wait_until(lambda: client("GET", key) == value.encode(), f"{key} = {value}")

    def lacks(self, command: str) -> bool:
        """Return whether the server does not know this command."""
        with Client(self.servers[0]) as client:
            return client("COMMAND", "INFO", command) == [NULL_BULK]
