"""The queues of the clients that are blocked in routers, and wait for keys of this node.

A key's queue has the clients of all routers in the order of their arrival. When the key has data,
the node executes their commands in that order, before its next request, as Redis does.

If a command cannot run here and now, the node *wakes* its client instead: it removes the client
from its queues, and tells the router, which then executes the command. Until the router reports
back, the client's share of the data is *reserved*, and serves no other client. A reservation does
not lock the key, so a wrong wake-up costs only a round trip.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

from sentrio.cluster.managed.waits.execution import WaitExecutor
from sentrio.cluster.managed.waits.messages import MAX_SILENCE_NS, report
from sentrio.cluster.managed.waits.pushes import RemainingChanges
from sentrio.cluster.managed.waits.waiter import QueueName, RemoteWaiter, RouterLink
from sentrio.cluster.protocol.state import State
from sentrio.node.engine.blocking_arguments import CONSUMER_GROUP, LIST, SORTED_SET, STREAM
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import Database
from sentrio.node.protocol.slots import key_slot
from sentrio.node.types.list.value import List
from sentrio.node.types.stream.entry_id import MAX_ID, format_id, parse_id
from sentrio.node.types.stream.info_commands import find_lag
from sentrio.node.types.stream.value import Stream
from sentrio.node.types.zset.value import SortedSet

TYPES: Final[dict[int, type]] = {
    LIST: List,
    SORTED_SET: SortedSet,
    STREAM: Stream,
    CONSUMER_GROUP: Stream,
}
MAX_RESERVATION_NS: Final = 250_000_000  # a router may be frozen, or may wait for another shard
MAX_CHECKS_PER_TICK: Final = 500
UNLIMITED: Final = 1 << 200  # a supply that serves all clients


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

    def measure_supply(self) -> int:
        """Return how many elements there are to take, or for STREAM the last entry's ID."""
        value, kind = _find_value(self.db, self.key), self.name[2]
        if kind == LIST:
            return len(value) if isinstance(value, List) else 0
        if kind == SORTED_SET:
            return len(value) if isinstance(value, SortedSet) else 0
        if not isinstance(value, Stream):
            return UNLIMITED if kind == CONSUMER_GROUP else 0  # all consumers are due an error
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

    def find_next(self, previous: RemoteWaiter | None, withheld: int = 0) -> RemoteWaiter | None:
        """Return the first client behind ``previous`` that the key's data can serve.

        Neither the reserved elements count, nor ``withheld`` further ones.
        """
        waiters = self.waiters
        at = 0 if previous is None else bisect_right(waiters, (previous.rank, previous))
        supply = self.measure_supply() - self.reserved - withheld if at < len(waiters) else 0
        while supply > 0 and at < len(waiters):
            waiter = waiters[at][1]
            if waiter.places[self.name][1] <= supply:
                if not (waiter.is_running or waiter.is_abandoned):
                    return waiter
            at += 1
        return None


class WaitQueues:
    """All queues of a node."""

    def __init__(self, engine: Engine, state: State, executor: WaitExecutor) -> None:
        self.queues: dict[QueueName, WaitQueue] = {}  # the least recently checked comes first
        self.by_key: dict[tuple[Database, bytes], list[WaitQueue]] = {}
        self.count = 0  # the clients that are in a queue
        # How many of the commands that this node may execute use each key, in any database.
        self.used_keys: dict[bytes, int] = {}
        # The IDs of the previous master's waits that a commit needs, until their routers name them.
        self.expected: set[int] = set()
        self.on_link: list[Callable[[RouterLink], None]] = []  # called with each new link
        self._engine = engine
        self._executor = executor
        self._state = state
        self._links: dict[Session, RouterLink] = {}
        self._locked: dict[QueueName, None] = {}
        self._served_keys: dict[tuple[Database, bytes], None] = {}  # by the running commit
        self._checked_ns = 0

    # The routers' requests.

    def ensure_link(self, session: Session) -> RouterLink:
        """Return the link for a router's connection."""
        link = self._links.get(session)
        if link is None:
            link = self._links[session] = RouterLink(session)
            for notify in self.on_link:
                notify(link)
        return link

    def hear_from(self, session: Session) -> RouterLink:
        """Note that a router is alive, and return its link."""
        link = self.ensure_link(session)
        link.silent_ns = 0
        return link

    def add(self, waiter: RemoteWaiter, is_new: bool) -> bool:
        """Serve or queue a client, which replaces any with the same ID. Resolves XREAD's IDs.

        ``is_new`` means that the command has never run. Return whether the client has to wait
        although a key has enough data.
        """
        waiter.link.forget_abandoned(waiter.id)
        # An expected command has run at the previous master, even if its router does not know that.
        is_new = is_new and waiter.id not in self.expected and not waiter.is_abandoned
        self.expected.discard(waiter.id)
        earlier = waiter.link.waiters.get(waiter.id)
        if earlier is not None:
            self.remove(earlier)
        if waiter.arguments.kind == STREAM:
            _resolve_ids(waiter)
        is_outranked = False
        if not (is_new and self._try_to_end(waiter)):
            is_outranked = self._serve_added(waiter, self._enqueue(waiter), is_new)
        if earlier is not None and earlier.reserved_in is not None:
            self.serve(earlier.reserved_in, None)
        return is_outranked

    def _try_to_end(self, waiter: RemoteWaiter) -> bool:
        """Execute a new command, or leave it to its router. Return False if it has to wait."""
        arguments, executor = waiter.arguments, self._executor
        # XREADGROUP cannot wait unexecuted: it checks its IDs, and may only want pending entries.
        must_run = arguments.kind == CONSUMER_GROUP and len(waiter.identity) > 0
        wire: bytes | None = None
        if waiter.may_run_here and (must_run or not self._has_reservations(waiter)):
            if not executor.list_locked(arguments.keys, waiter.is_write):
                wire = executor.run(waiter, arguments.argv)
        if wire is None and (must_run or executor.is_refused(waiter)):
            report(waiter.link.session, waiter.id, [0])
            return True
        return bool(wire)

    def _has_reservations(self, waiter: RemoteWaiter) -> bool:
        queues = [self.queues.get(waiter.name_queue(key)) for key in waiter.arguments.awaited]
        return any(queue is not None and queue.reserved > 0 for queue in queues)

    def _serve_added(self, waiter: RemoteWaiter, queues: list[WaitQueue], is_new: bool) -> bool:
        is_outranked = False
        for queue in queues:
            value = _find_value(queue.db, queue.key)
            if self._executor.list_locked([queue.key], False):
                self._locked[queue.name] = None
            elif is_new and value is not None and not isinstance(value, TYPES[queue.name[2]]):
                self._wake(waiter, queue, False)  # as in Redis, only a new command gets WRONGTYPE
            elif queue.measure_supply() >= waiter.places[queue.name][1]:
                is_outranked = True
                if waiter.is_write:
                    self.serve(queue.name, None)
                else:
                    self._serve_waiter(waiter, queue, None, None)
            if not waiter.places:
                return False
        return is_outranked

    def cancel(self, waiter: RemoteWaiter) -> None:
        """Give a wait back to its router."""
        if waiter.places:
            report(waiter.link.session, waiter.id, [])
        self.remove(waiter)
        if waiter.reserved_in is not None and not self._engine.suspension.is_active:
            self.serve(waiter.reserved_in, None)

    def remove_all(self, session: Session) -> None:
        """Forget a router's clients. The periodic check passes their reservations on."""
        link = self._links.pop(session, None)
        if link is not None:
            for waiter in list(link.waiters.values()):
                self.remove(waiter)

    # Serving clients.

    def serve(
        self, name: QueueName, overdue: RouterLink | None, remaining: RemainingChanges | None = None
    ) -> None:
        """Serve as many of a queue's first clients as its unreserved data allow.

        The clients of the router ``overdue`` reserve nothing. Otherwise each client of a frozen
        router would delay the data in turn. ``remaining`` is given in the middle of a commit.
        """
        queue = self.queues.get(name)
        if queue is None:
            return
        if self._executor.list_locked([queue.key], False):
            self._locked[name] = None  # the key's data may be uncommitted
            return
        waiter = queue.find_next(None)
        while waiter is not None:
            self._serve_waiter(waiter, queue, overdue, remaining)
            waiter = queue.find_next(waiter)

    def note_commit(self) -> None:
        """Mark the queues whose keys were locked as ready."""
        while self._locked:
            name = self._locked.popitem()[0]
            name[0].signal_ready(name[1])

    def serve_ready(self, remaining: RemainingChanges | None) -> None:
        """Serve the queues for which the running commit has brought data so far.

        Their keys stay ready for the clients that block directly, which the engine serves later.
        """
        keyspace = self._engine.keyspace
        while keyspace.ready:
            ready, keyspace.ready = dict.fromkeys(keyspace.ready), []
            self._served_keys.update(ready)
            for name in ready:
                for queue in list(self.by_key.get(name, [])):
                    self.serve(queue.name, None, remaining)
        if remaining is None and self._served_keys:
            keyspace.ready, self._served_keys = list(self._served_keys), {}

    def _serve_waiter(
        self,
        waiter: RemoteWaiter,
        queue: WaitQueue,
        overdue: RouterLink | None,
        remaining: RemainingChanges | None,
    ) -> None:
        executor, link = self._executor, waiter.link
        wire: bytes | None = None
        if waiter.may_run_here:
            locked = executor.list_locked(waiter.arguments.keys, waiter.is_write)
            if remaining is not None and waiter.is_write:
                locked += remaining.list_conflicts(waiter)
            if queue.key not in locked and (argv := waiter.omit_keys(locked)):
                wire = executor.run(waiter, argv)
        if wire:
            self.remove(waiter)
        elif wire is None and waiter.places:
            is_alive = link is not overdue and not link.is_silent
            self._wake(waiter, queue, waiter.is_write and is_alive)

    def _wake(self, waiter: RemoteWaiter, queue: WaitQueue, reserves: bool) -> None:
        report(waiter.link.session, waiter.id, [waiter.places[queue.name][0]])
        if reserves:
            waiter.reserved_in = queue.name
            queue.reservations[waiter] = self._engine.ended_ns
            queue.reserved += waiter.arguments.demand
            self._dequeue(waiter)
        else:
            self.remove(waiter)

    def check(self, now_ns: int) -> None:
        """Check some queues for changes that no command signals.

        Routers fall silent, slots move away, reservations run out, pending entries become idle,
        and transactions that have taken elements are rolled back.
        """
        # After a stall of this node, a router's heartbeats may simply be unread.
        elapsed_ns = min(now_ns - self._checked_ns, MAX_SILENCE_NS // 2)
        self._checked_ns = now_ns
        if self._engine.suspension.is_active:
            return
        for link in self._links.values():
            if link.session.blocked is None:  # a pause of this node postpones heartbeats, too
                link.silent_ns += elapsed_ns
        for name in list(islice(self.queues, MAX_CHECKS_PER_TICK)):
            queue = self.queues.pop(name, None)
            if queue is not None:
                self.queues[name] = queue
                self._check_queue(queue, now_ns)

    def _check_queue(self, queue: WaitQueue, now_ns: int) -> None:
        if not self._is_served(queue.db, queue.key):
            for _, waiter in list(queue.waiters):
                self.cancel(waiter)
        overdue: RouterLink | None = None
        for waiter, since_ns in list(queue.reservations.items()):
            if now_ns - since_ns > MAX_RESERVATION_NS:
                overdue = waiter.link
                self.remove(waiter)
        self.serve(queue.name, overdue)

    def _is_served(self, db: Database, key: bytes) -> bool:
        """Return whether writes to a key still arrive here."""
        state, slot = self._state, key_slot(key)
        if state.owners[slot] is not state.myself:
            return slot in state.importing
        return slot not in state.migrating or key in db.table

    # Joining and leaving queues.

    def _enqueue(self, waiter: RemoteWaiter) -> list[WaitQueue]:
        waiter.link.waiters[waiter.id] = waiter
        self._count(waiter, 1)
        queues: list[WaitQueue] = []
        for position, key in enumerate(waiter.arguments.awaited):
            queue, minimum = (
                self._ensure_queue(waiter.name_queue(key)),
                _find_minimum(waiter, position),
            )
            place = waiter.places.get(queue.name)
            if place is None:
                insort(queue.waiters, (waiter.rank, waiter))
                queues.append(queue)
            if place is None or minimum < place[1]:
                waiter.places[queue.name] = position, minimum
        return queues

    def remove(self, waiter: RemoteWaiter) -> None:
        """Forget a client, if it is known."""
        if waiter.link.waiters.get(waiter.id) is not waiter:
            return
        del waiter.link.waiters[waiter.id]
        self._dequeue(waiter)
        if waiter.reserved_in is not None:
            queue = self.queues[waiter.reserved_in]
            del queue.reservations[waiter]
            queue.reserved -= waiter.arguments.demand
            self._discard_if_empty(queue)

    def _dequeue(self, waiter: RemoteWaiter) -> None:
        if waiter.places:
            self._count(waiter, -1)
            for name in waiter.places:
                queue = self.queues[name]
                del queue.waiters[bisect_left(queue.waiters, (waiter.rank, waiter))]
                self._discard_if_empty(queue)
            waiter.places = {}

    def _count(self, waiter: RemoteWaiter, change: int) -> None:
        self.count += change
        if waiter.identity:
            for key in waiter.arguments.keys:
                count = self.used_keys.pop(key, 0) + change
                if count:
                    self.used_keys[key] = count

    def _ensure_queue(self, name: QueueName) -> WaitQueue:
        queue = self.queues.get(name)
        if queue is None:
            queue = self.queues[name] = WaitQueue(self, name)
            self.by_key.setdefault((queue.db, queue.key), []).append(queue)
            self._engine.blocking.observe(queue.db, queue.key, queue.observer)
        return queue

    def _discard_if_empty(self, queue: WaitQueue) -> None:
        if not queue.waiters and not queue.reservations:
            del self.queues[queue.name]
            self._locked.pop(queue.name, None)
            siblings = self.by_key[queue.db, queue.key]
            siblings.remove(queue)
            if not siblings:
                del self.by_key[queue.db, queue.key]
            self._engine.blocking.stop_observing(queue.db, queue.key, queue.observer)


def _find_value(db: Database, key: bytes) -> object:
    """Return a key's value or None, without deleting an expired key."""
    value = db.stored(key)
    return None if value is None or db.is_expired(key) else value


def _resolve_ids(waiter: RemoteWaiter) -> None:
    """Give XREAD the IDs that will mean later what its ``$`` means now."""
    arguments = waiter.arguments
    for position, key in enumerate(arguments.awaited):
        word, value = arguments.argv[arguments.ids_at + position], _find_value(waiter.db, key)
        if word == b"$":
            last_id = value.last_id if isinstance(value, Stream) else 0
            arguments.resolve_id(position, format_id(last_id))


def _find_minimum(waiter: RemoteWaiter, position: int) -> int:
    arguments = waiter.arguments
    if arguments.kind != STREAM:
        return arguments.minimum
    word = arguments.argv[arguments.ids_at + position]
    last_id = 0 if word == b"+" else parse_id(word, 0)
    # An invalid ID needs nothing, since the command has its reply at once.
    return 0 if last_id is None else last_id + 1
