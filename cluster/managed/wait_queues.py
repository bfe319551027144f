"""The queues of the clients that are blocked in routers, and wait for keys of this node.

A key's queue has the clients of all routers in the order of their arrival. When the key has data,
the node *wakes* as many clients as the data can serve: it removes them from their queues, and tells
their routers, which then execute the commands. Until a router reports back, its client's share of
the data is *reserved*, and wakes no other client. A reservation does not lock the key, so a wrong
wake-up costs only a round trip.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

from sentrio.node.engine.engine import Engine
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import Database
from sentrio.node.types.list.value import List
from sentrio.node.types.stream.entry_id import MAX_ID, format_id
from sentrio.node.types.stream.info_commands import find_lag
from sentrio.node.types.stream.value import Stream
from sentrio.node.types.zset.value import SortedSet

# The kinds of data that a client can wait for.
LIST: Final = b"list"
SORTED_SET: Final = b"zset"
STREAM: Final = b"stream"  # entries after an ID
GROUP: Final = b"group"  # entries that a consumer group has not delivered, or that can be claimed
TYPES: Final[dict[bytes, type]] = {LIST: List, SORTED_SET: SortedSet, STREAM: Stream, GROUP: Stream}

MAX_RESERVATION_NS: Final = 250_000_000  # a router may be frozen, or may wait for another shard
MAX_CHECKS_PER_TICK: Final = 500
UNLIMITED: Final = 1 << 200  # a supply that wakes all clients

QueueName = tuple[Database, bytes, bytes, bytes, int]
"""The database, the key, the kind of data, the consumer group, and CLAIM's idle time or -1."""


def report(session: Session, wait_id: int, numbers: list[int]) -> None:
    """Push a message about a wait to its router. Without numbers, it means "register again".

    No data reaches a client this way, so the message does not wait for replicas. The router's next
    request thus overlaps with the replication of the write that has caused it.
    """
    items = b"".join([b":%d\r\n" % number for number in numbers])
    session.out.append(b">%d\r\n+wait\r\n:%d\r\n%b" % (len(numbers) + 2, wait_id, items))
    if session.wake is not None:
        session.wake()


class RemoteWaiter:
    """A router's client that takes at most ``demand`` elements. ``session`` is the router's."""

    def __init__(self, session: Session, wait_id: int, arrived_ns: int, demand: int) -> None:
        self.session = session
        self.id = wait_id
        self.rank = (arrived_ns, session.id, wait_id)
        self.demand = demand
        # For each queue that the client is in: the position of the key in the registration, and the
        # smallest supply that serves the client.
        self.places: dict[WaitQueue, tuple[int, int]] = {}
        self.reserved_in: WaitQueue | None = None


class WaitQueue:
    """The clients that wait for the same kind of data in one key."""

    def __init__(self, table: WaitQueues, name: QueueName) -> None:
        self.name = name
        self.db = name[0]
        self.key = name[1]
        self.waiters: list[tuple[tuple[int, int, int], RemoteWaiter]] = []  # sorted by rank
        self.reservations: dict[RemoteWaiter, int] = {}  # with their monotonic times, oldest first
        self.reserved = 0  # the total demand of `reservations`
        self.observer: Callable[[], None] = partial(table.serve, name, None)

    def find_value(self) -> object:
        """Return the key's value or None, without deleting an expired key."""
        value = self.db.stored(self.key)
        return None if value is None or self.db.is_expired(self.key) else value

    def measure_supply(self) -> int:
        """Return how many elements there are to take, or for STREAM the last entry's ID."""
        value, kind = self.find_value(), self.name[2]
        if kind == LIST:
            return len(value) if isinstance(value, List) else 0
        if kind == SORTED_SET:
            return len(value) if isinstance(value, SortedSet) else 0
        if not isinstance(value, Stream):
            return UNLIMITED if kind == GROUP else 0  # all consumers are due an error
        if kind == STREAM:
            return value.read_reverse(0, MAX_ID, 1)[0].id if value.length else 0
        group = value.groups.get(self.name[3])
        if group is None:
            return UNLIMITED
        if group.last_id < value.last_id and value.read(group.last_id + 1, MAX_ID, 1):
            return max(1, find_lag(group, value) or 1)
        min_idle_ms = self.name[4]
        if min_idle_ms < 0:
            return 0
        oldest = group.ensure_claim_queue().peek()
        return int(oldest is not None and oldest.idle_ms(self.db.keyspace.now) >= min_idle_ms)

    def resolve_id(self, word: bytes) -> bytes:
        """Return an ID for XREAD that means later what ``word`` means now."""
        value = self.find_value()
        if word == b"$":
            return format_id(value.last_id if isinstance(value, Stream) else 0)
        return format_id(0) if word == b"+" and not self.measure_supply() else word


class WaitQueues:
    """All queues of a node. ``is_served`` tells whether writes to a key still arrive here."""

    def __init__(self, engine: Engine, is_served: Callable[[Database, bytes], bool]) -> None:
        self.queues: dict[QueueName, WaitQueue] = {}  # the least recently checked comes first
        self.count = 0  # the clients that are in a queue
        self._engine = engine
        self._is_served = is_served
        # The clients that are in a queue or have a reservation, by session ID and wait ID.
        self._waiters: dict[int, dict[int, RemoteWaiter]] = {}

    def find(self, name: QueueName) -> WaitQueue:
        """Return a queue, creating it if needed. The caller must pass it to :meth:`add`."""
        queue = self.queues.get(name)
        if queue is None:
            queue = self.queues[name] = WaitQueue(self, name)
            self._engine.blocking.observe(queue.db, queue.key, queue.observer)
        return queue

    def add(self, waiter: RemoteWaiter, needs: list[tuple[WaitQueue, int]], is_new: bool) -> bool:
        """Queue a client, and wake it if it is its turn. Its ID must not be in use.

        ``needs`` has each key's queue, with the smallest supply that serves the client. Return
        whether the client has to wait although a key has enough data.
        """
        self._waiters.setdefault(waiter.session.id, {})[waiter.id] = waiter
        self.count += 1
        for position, (queue, minimum) in enumerate(needs):
            place = waiter.places.get(queue)
            if place is None:
                insort(queue.waiters, (waiter.rank, waiter))
            if place is None or minimum < place[1]:
                waiter.places[queue] = position, minimum
        is_outranked = False
        for queue, minimum in needs:
            value = queue.find_value()
            if is_new and value is not None and not isinstance(value, TYPES[queue.name[2]]):
                self._wake(waiter, queue, False)  # as in Redis, only a new command gets WRONGTYPE
            elif queue.measure_supply() >= minimum:
                is_outranked = True
                if waiter.demand:
                    self.serve(queue.name, None)
                else:
                    self._wake(waiter, queue, False)
            if not waiter.places:
                return False
        return is_outranked

    def remove(self, session: Session, wait_id: int) -> WaitQueue | None:
        """Forget a client, if it is known. Return the queue in which it had a reservation."""
        waiter = self._waiters.get(session.id, {}).pop(wait_id, None)
        if waiter is None:
            return None
        self._dequeue(waiter)
        queue = waiter.reserved_in
        if queue is not None:
            del queue.reservations[waiter]
            queue.reserved -= waiter.demand
            self._discard_if_empty(queue)
        return queue

    def remove_all(self, session: Session) -> None:
        """Forget a router's clients. The periodic check passes their reservations on."""
        if session.id in self._waiters:
            for wait_id in list(self._waiters[session.id]):
                self.remove(session, wait_id)
            del self._waiters[session.id]

    def serve(self, name: QueueName, overdue: Session | None) -> None:
        """Wake as many of a queue's first clients as its unreserved data can serve.

        The clients of the router ``overdue`` reserve nothing. Otherwise each client of a frozen
        router would delay the data in turn.
        """
        queue = self.queues.get(name)
        if queue is None or not queue.waiters:
            return
        supply = queue.measure_supply() - queue.reserved
        chosen: list[RemoteWaiter] = []
        for _, waiter in queue.waiters:
            if supply <= 0:
                break
            if waiter.places[queue][1] <= supply:
                chosen.append(waiter)
                supply -= 0 if waiter.session is overdue else waiter.demand
        for waiter in chosen:
            self._wake(waiter, queue, waiter.demand > 0 and waiter.session is not overdue)

    def check(self, now_ns: int) -> None:
        """Check some queues for changes that no command signals.

        Slots move away, reservations run out, pending entries become idle, and transactions that
        have taken elements are rolled back.
        """
        for queue in list(islice(self.queues.values(), MAX_CHECKS_PER_TICK)):
            if self.queues.pop(queue.name, None) is None:
                continue
            self.queues[queue.name] = queue
            if not self._is_served(queue.db, queue.key):
                for _, waiter in list(queue.waiters):
                    self.remove(waiter.session, waiter.id)
                    report(waiter.session, waiter.id, [])
            overdue: Session | None = None
            for waiter, since_ns in list(queue.reservations.items()):
                if now_ns - since_ns > MAX_RESERVATION_NS:
                    overdue = waiter.session
                    self.remove(overdue, waiter.id)
            self.serve(queue.name, overdue)

    def _wake(self, waiter: RemoteWaiter, queue: WaitQueue, reserves: bool) -> None:
        report(waiter.session, waiter.id, [waiter.places[queue][0]])
        if reserves:
            waiter.reserved_in = queue
            queue.reservations[waiter] = self._engine.ended_ns
            queue.reserved += waiter.demand
            self._dequeue(waiter)
        else:
            self.remove(waiter.session, waiter.id)

    def _dequeue(self, waiter: RemoteWaiter) -> None:
        if waiter.places:
            self.count -= 1
            for queue in waiter.places:
                del queue.waiters[bisect_left(queue.waiters, (waiter.rank, waiter))]
                self._discard_if_empty(queue)
            waiter.places = {}

    def _discard_if_empty(self, queue: WaitQueue) -> None:
        if not queue.waiters and not queue.reservations:
            del self.queues[queue.name]
            self._engine.blocking.stop_observing(queue.db, queue.key, queue.observer)
