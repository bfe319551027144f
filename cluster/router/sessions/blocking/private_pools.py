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
        # The pools that no client has borrowed, by identity.
        self._idle: dict[tuple[bytes, bytes, int, int], list[Pool]] = {}

    def borrow(self, client: Client) -> Pool:
        """Return the client's private pool for its current login, protocol and database."""
        identity = client.identity
        if client.blocking_pool is None or client.blocking_pool.identity.key != identity.key:
            self.release(client)
            idle = self._idle.get(identity.key)
            client.blocking_pool = idle.pop() if idle else self._dispatcher.open_pool(identity)
        return client.blocking_pool

    def release(self, client: Client) -> None:
        """Return the client's borrowed connections to the idle list, or close them if busy."""
        pool = client.blocking_pool
        if pool is None:
            return
        client.blocking_pool = None
        idle = self._idle.setdefault(pool.identity.key, [])
        if len(idle) < MAX_IDLE_POOLS and not pool.is_busy:
            idle.append(pool)
        else:
            self._dispatcher.close_pool(pool)

    def discard(self, client: Client) -> None:
        """Close the client's borrowed connections, because one of them cannot be used again."""
        pool, client.blocking_pool = client.blocking_pool, None
        if pool is not None:
            self._dispatcher.close_pool(pool)

    def close_idle(self) -> None:
        """Close the idle pools whose login, protocol and database no client uses any more."""
        for key in self._idle.keys() - self._dispatcher.shared.keys():
            for pool in self._idle.pop(key):
                self._dispatcher.close_pool(pool)
