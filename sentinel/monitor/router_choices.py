"""Spreads a sentinel's clients over the routers of a cluster.

Clients ask again for each new connection, and redis-py drops its pool if the answer has changed. So
all clients with one IP address get the same router for as long as it is up, even if more routers
appear. The first choice is made by rendezvous hashing, on which all sentinels agree.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256
from typing import Final

from sentrio.node.client.address import Address

# Beyond this number, the host that has not asked for the longest time is forgotten.
MAX_CLIENT_HOSTS: Final = 65_536


class RouterChoices:
    """A set of ``live`` routers, and the one that each client host has been given."""

    def __init__(self, live: Sequence[Address] = ()) -> None:
        self.live = live
        self._chosen: dict[bytes, Address] = {}

    def choose(self, client: bytes) -> Address:
        """Return the router for a client (``ip:port``). There must be a live one."""
        host = client.rpartition(b":")[0]
        router = self._chosen.pop(host, None) or max(
            self.live, key=lambda each: sha256(b"%b %b" % (host, str(each).encode())).digest()
        )
        self._chosen[host] = router
        if len(self._chosen) > MAX_CLIENT_HOSTS:
            del self._chosen[next(iter(self._chosen))]
        return router

    def with_routers(self, live: Sequence[Address]) -> RouterChoices:
        """Return the choices for another set, in which only the clients of lost routers move."""
        choices = RouterChoices(live)
        choices._chosen = {host: each for host, each in self._chosen.items() if each in live}
        return choices
