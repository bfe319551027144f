"""The interface to a program that started the observed servers, such as `sentrio up`."""

from __future__ import annotations

from typing import Protocol

from sentrio.node.client.address import Address


class ProcessOwner(Protocol):
    """A program that starts and kills servers. Calls for other programs' servers have no effect."""

    async def kill(self, address: Address) -> None:
        """Kill the process at an address with SIGKILL."""
        ...

    async def start(self, address: Address) -> None:
        """Start the server at an address again. Raises Failed."""
        ...
