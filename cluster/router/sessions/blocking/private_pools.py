"""Connections that belong to one client, so that its commands can block at a node."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.router.client import Client
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.pool import Pool

MAX_IDLE_POOLS: Final = 64  # the limit for each identity (login, protocol and database)


class PrivatePools:
    """Lends clients pools of private connections, on which their commands can block at a node.

    A client keeps its pool until it disconnects, or changes its login, protocol or database.
    """

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher

    def borrow(self, client: Client) -> Pool:
        """Return the client's private pool."""
        client.blocking_pool = client.blocking_pool or self._dispatcher.open_pool()
        return client.blocking_pool

    def release(self, client: Client) -> None:
        """Close the client's borrowed connections."""
        self.discard(client)

    def discard(self, client: Client) -> None:
        """Close the client's borrowed connections, because one of them cannot be used again."""
        pool, client.blocking_pool = client.blocking_pool, None
        if pool is not None:
            self._dispatcher.close_pool(pool)
