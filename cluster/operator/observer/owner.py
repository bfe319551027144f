"""The interface to a program that started the observed servers, such as `sentrio up`."""

from __future__ import annotations

from typing import Protocol

from sentrio.node.client.address import Address


class ProcessOwner(Protocol):
    """A program that starts and kills servers. Calls for other programs' servers have no effect."""

    def owns(self, address: Address) -> bool:
        """Return whether the server at an address was started by this program."""
        ...

    def describe_end(self, address: Address) -> str:
        """Return how the process at an address has ended; empty while it runs."""
        ...

    async def kill(self, address: Address) -> None:
        """Kill the process at an address with SIGKILL."""
        ...

    async def start(self, address: Address) -> None:
        """Start the server at an address again. Raises Failed."""
        ...
