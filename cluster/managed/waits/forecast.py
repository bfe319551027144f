"""Works out which blocked clients the commit of an open transaction is going to serve.

The forecast binds no client. If one leaves, the commit serves the next one in the queue.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.cluster.managed.waits.queues import WaitQueue, WaitQueues
from sentrio.cluster.managed.waits.waiter import RemoteWaiter
from sentrio.node.keyspace.database import Database
from sentrio.node.types.list.value import List


class Forecast:
    """What the requests of a batch so far mean for blocked clients.

    - ``request``: the position in the batch of the last request that has used a client's key.
    - ``is_out_of_order``: an earlier request has used such a key after a later one.
    - ``is_vague``: a client may take from another key than the one that woke it, or may fail.
    - ``has_boundary``: the commit must serve clients between two requests.
    - ``waiters``: the clients that will be served.
    - ``popped``: the keys that they will take elements from. Later requests may only push to these.
    - ``taken``: how many elements they will take, by database and key.
    - ``closed``: the keys that later requests may not use at all.
    """

    def __init__(self, queues: WaitQueues) -> None:
        self.request = 0
        self.is_out_of_order = False
        self.is_vague = False
        self.has_boundary = False
        self.waiters: dict[RemoteWaiter, None] = {}
        self.popped: set[bytes] = set()
        self.taken: dict[tuple[Database, bytes], int] = {}
        self.closed: set[bytes] = set()
        self._queues = queues
        self._ready: list[tuple[Database, bytes]] = []
        # For each queue: the last client that has had its turn, and how many elements the key has
        # now that it would not have in Redis.
        self._last: dict[WaitQueue, RemoteWaiter] = {}
        self._surplus: dict[WaitQueue, int] = {}

    def add_elements(self, db: Database, key: bytes, count: int) -> None:
        """Note that the commit will add ``count`` elements that the key does not show yet."""
        self._ready.append((db, key))
        for queue in self._queues.by_key.get((db, key), []):
            self._surplus[queue] = self._surplus.get(queue, 0) - count

    def end_request(self, ready: list[tuple[Database, bytes]]) -> None:
        """Add the clients for which a request has left data in the keys ``ready``."""
        self._ready += ready
        while self._ready:
            names, self._ready = dict.fromkeys(self._ready), []
            for name in names:
                for queue in self._queues.by_key.get(name, []):
                    self._walk(queue)

    def _walk(self, queue: WaitQueue) -> None:
        while True:
            surplus = self._surplus.get(queue, 0)
            waiter = queue.find_next(self._last.get(queue), surplus)
            if waiter is None:
                return
            self._last[queue] = waiter
            if waiter in self.waiters or waiter.link.is_silent:
                continue
            count = 0
            if waiter.is_write:
                count = min(waiter.arguments.demand, queue.measure_supply() - surplus)
                self._surplus[queue] = surplus + count
            if waiter.may_run_here:
                self.is_vague |= waiter.is_write and not self._is_simple(waiter, queue)
                self._add(waiter, queue.key, count)

    def _is_simple(self, waiter: RemoteWaiter, queue: WaitQueue) -> bool:
        """Return whether a write is certain to take its elements from this queue alone."""
        for name in waiter.places:
            other = self._queues.queues[name]
            if other is not queue and other.measure_supply() > self._surplus.get(other, 0):
                return False
        values = [waiter.db.stored(key) for key in waiter.destinations]
        return all(value is None or isinstance(value, List) for value in values)

    def _add(self, waiter: RemoteWaiter, key: bytes, count: int) -> None:
        self.waiters[waiter] = None
        if waiter.is_write:
            self.popped.add(key)
            self.taken[waiter.db, key] = self.taken.get((waiter.db, key), 0) + count
        elif waiter.is_cached:
            self.closed.update(waiter.arguments.keys)  # an invalidation would overtake the reply
        for destination in waiter.destinations:
            self.closed.add(destination)
            self.add_elements(waiter.db, destination, count)
