"""Routes the keyless commands of modules, such as FT.SEARCH.

Such a command may block at its node while it waits for all shards, and would hold up the requests
behind it on a shared connection. So these commands have a few connections of their own.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.router.call import Call
from sentrio.cluster.router.client import Client
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.pool import Pool
from sentrio.cluster.router.upstream.request import Request
from sentrio.node.engine.command import READONLY
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import NO_REPLY, Reply

MAX_POOLS: Final = 32  # further commands queue behind the running ones


class KeylessModuleRouter:
    """Sends each keyless module command over the least busy of a bounded number of pools."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        self._pools: list[Pool] = []

    def route(self, client: Client, call: Call) -> Reply:
        """Route a command once the client's earlier requests are answered."""
        if client.try_fence(call, False):
            is_read = bool(call.command.flags & READONLY)
            argv = call.argv
            if call.command.traits & traits.TAKES_TOKEN:
                # A read is resent if its reply is lost. The token keeps it from skipping a page.
                token = self._dispatcher.engine.keyspace.random.getrandbits(62) + 1
                argv = [*argv, b"TOKEN", b"%d" % token]
            request = self._dispatcher.make(argv, client.home_slot, is_read, client)
            request.any_node = True
            request.batch, request.index = client.add()
            self._dispatcher.send(self._choose_pool(), request)
        return NO_REPLY

    def _choose_pool(self) -> Pool:
        pools = self._pools
        for pool in pools:
            if not pool.is_busy:
                return pool
        if len(pools) < MAX_POOLS:
            pools.append(self._dispatcher.open_pool())
            return pools[-1]
        return min(pools, key=lambda each: len(_list_requests(each)))

    def tick(self) -> None:
        """End the commands of clients that have left, if no other client uses their pool."""
        for pool in list(self._pools):
            requests = _list_requests(pool)
            if requests and not pool.holds and all(map(_has_left, requests)):
                self._pools.remove(pool)
                self._dispatcher.close_pool(pool)


def _list_requests(pool: Pool) -> list[Request]:
    """Return the clients' unanswered requests on a pool's connections."""
    links = pool.upstreams.values()
    return [each for link in links for each in link.list_unexecuted() if each.sender is not None]


def _has_left(request: Request) -> bool:
    return request.sender is not None and request.sender.connection.closed
