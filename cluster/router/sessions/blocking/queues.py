"""The clients that wait in the router because their keys are on several shards.

Each awaited key has a queue, in the order of the clients' arrival. Once for the whole queue, the
router takes a *reading* of the key, such as its LLEN. The result is the key's *offer*: how much
there is to take. Readings use a connection with CLIENT TRACKING, so the node reports the key's next
change, and the router then reads again. It wakes only as many clients as the offer can serve, from
the head of the queue. A woken client makes an *attempt*, a non-blocking run of its command, which
decides what it gets. A reading is only a hint.

Other routers may have clients that wait for the key, too. With each reading, the router learns how
many routers have a client that has waited longer. For a short time, it leaves one element in the
key for each of these routers (`cluster/managed/commands/waiters.py`).

Nodes do not report changes of consumer groups, or that the slot of a missing key has moved away. So
a reading is also repeated when it is a second old, at a bounded rate.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Final

from sentrio.cluster.router.encoded import NULLS, read_items, read_number, read_pairs, read_text
from sentrio.cluster.router.sessions.blocking.arguments import (
    CLAIM,
    GROUP,
    LIST,
    SORTED_SET,
    STREAM,
)
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.pool import Pool
from sentrio.node.protocol import refusals, retries
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import encode_error
from sentrio.node.protocol.slots import key_slot
from sentrio.node.types.stream.entry_id import parse_id

MAX_READING_AGE_NS: Final = 1_000_000_000
# How many keys one tick may read again because their last known state is too old.
MAX_REPEATED_READINGS: Final = 10
MAX_UNUSED_NS: Final = 10_000_000_000  # the tracking connections are closed after this idle time
# Once no command with keys on several shards has waited in a key's queue for this long, new
# commands whose keys are on one node skip the queue and block at that node again.
MAX_SPANNING_AGE_NS: Final = 5_000_000_000
# How long this router leaves elements in a key for other routers whose clients have waited longer.
# The time is rounded up to the next tick. The limit is needed because those routers may be frozen.
MAX_DEFERRAL_NS: Final = 50_000_000
UNLIMITED: Final = 1 << 200  # an element count so large that all commands in a queue are woken
TRACKING: Final = [b"CLIENT", b"TRACKING", b"ON"]
WAIT_RANK: Final = [b"CLUSTER", b"WAIT_RANK"]
WRONG_TYPE: Final = b"-WRONGTYPE "

QueueName = tuple[int, bytes, int, bytes]
"""The database, the key, the kind of data awaited (LIST, STREAM, ...), and the consumer group."""


class QueueMember:
    """A blocked command that waits in the :class:`KeyQueue` of each of its keys.

    - ``serial``: a sequence number, in the order of arrival.
    - ``began_ns``: the time of arrival, in monotonic nanoseconds.
    - ``demand``: the maximum number of elements that the command takes.
    - ``is_idle``: the command is in its queues, and is not making an attempt.
    - ``spans_shards``: its keys are on several shards. Other commands are queued only so that they
      do not overtake the commands that wait here.
    """

    __slots__ = ("serial", "began_ns", "demand", "is_idle", "spans_shards")

    def __init__(self, serial: int, began_ns: int, demand: int) -> None:
        self.serial = serial
        self.began_ns = began_ns
        self.demand = demand
        self.is_idle = False
        self.spans_shards = False

    def wake(self, queue: KeyQueue) -> None:
        """Try the command without blocking, and call :meth:`KeyQueue.end_attempt` afterwards."""
        raise NotImplementedError

    def note_reading(self, queue: KeyQueue) -> None:
        """Continue once the key has been read, as requested with :meth:`KeyQueue.read_for`."""
        raise NotImplementedError

    def finish(self, wire: bytes) -> None:
        """Leave all queues, and reply to the client."""
        raise NotImplementedError


class KeyQueue:
    """The blocked commands that wait for the same kind of data in one key.

    The commands are the queue's *members*. A *reading* is a request, such as LLEN, that finds out
    how much data the key has available. That amount is the key's *offer*.

    - ``members``: the commands in order of arrival, each with the smallest offer that can serve it.
    - ``is_current``: the last reading has arrived, and the key is not known to have changed since.
    - ``is_wrong_type``: the last reading has found a value of another type.
    - ``is_polled``: a failed attempt may succeed later although the key has not changed, because
      pending entries become claimable, or a busy script releases the command's other keys.
    - ``covered``: the serial of the newest command at the time when the last reading was sent. It
      is not advanced if the reading found elements that are left for other routers.
    - ``version``: increases whenever the key may have changed.
    - ``read_ns``: when the last reading was sent, in monotonic nanoseconds.
    """

    def __init__(self, table: QueueTable, name: QueueName) -> None:
        self.name = name
        self.key = name[1]
        self.members: dict[QueueMember, int] = {}
        self.is_current = False
        self.is_wrong_type = False
        self.is_polled = name[2] == CLAIM
        self.covered = 0
        self.version = 0
        self.read_ns = 0
        self._table = table
        self._last_serial = 0  # the highest serial of any queued command so far
        self._spanning = 0  # the number of queued commands with keys on several shards
        self._spanned_ns = 0  # when a command with keys on several shards last left
        # The result of the last reading: the key's number of elements, or a stream's last ID. When
        # a command's attempt ends, this is 0 until the key has been read again, because the attempt
        # may have taken the elements.
        self._offer = 0
        # The number of other routers with a client that has waited longer than any in this queue.
        self._earlier_routers = 0
        # Whether this queue is registered at the key's node by CLUSTER WAIT_RANK, which ranks the
        # routers by how long their clients have waited. The entry must be removed when the queue
        # ends.
        self._has_entry = False
        # How many elements the queued commands' attempts in progress may take in total.
        self._claimed = 0
        # The last `version` at which a woken command found nothing, although the key seemed to have
        # elements. No command is woken again until the version changes.
        self._futile_version = -1
        self._last_wire = b""
        self._is_reading = False
        self._must_read = False  # another reading follows the one in flight
        # A command's attempt has ended since the key's current reading (such as LLEN) was sent.
        self._is_outdated = False
        self._reading_serial = 0  # becomes `covered` when the reading in flight arrives
        # The commands that have called `read_for`. Those in the first list wait for the reading in
        # flight, and those in the second list for the next reading.
        self._notified: list[QueueMember] = []
        self._notified_next: list[QueueMember] = []

    @property
    def has_idle_member(self) -> bool:
        return any(member.is_idle for member in self.members)

    def takes_all_commands(self) -> bool:
        """Return whether even a command whose keys are on one node has to wait in this queue.

        If such a command blocked at the node, it would be served first and could starve the queued
        commands. But blocking at the node is cheaper, so it has to wait here only while the queue
        holds a command with keys on several shards, or has held one recently.
        """
        is_recent = self._table.now_ns - self._spanned_ns < MAX_SPANNING_AGE_NS
        return (self._spanning > 0 or is_recent) and self.has_idle_member

    def add(self, member: QueueMember, minimum: int) -> None:
        """Insert a command in order of arrival.

        Commands may be added out of order, since a later one may finish its first attempt sooner.
        """
        if member.spans_shards and member not in self.members:
            self._spanning += 1
        self.members[member] = min(minimum, self.members.get(member, minimum))
        if member.serial < self._last_serial:
            self.members = dict(sorted(self.members.items(), key=lambda item: item[0].serial))
        self._last_serial = max(self._last_serial, member.serial)

    def remove(self, member: QueueMember) -> None:
        """Remove a command. An empty queue is discarded once no read of its key is in flight."""
        del self.members[member]
        if member.spans_shards:
            self._spanning -= 1
            self._spanned_ns = self._table.now_ns
        if member in self._notified_next:
            self._notified_next = [each for each in self._notified_next if each is not member]
        if not self.members and not self._is_reading:
            self._end()

    def _end(self) -> None:
        self._table.discard(self)
        if self._has_entry:
            self._announce(0)

    # Waking the queued commands.

    def wake_members(self) -> None:
        """Wake as many idle commands as the key's elements can serve, in order of arrival."""
        if self._futile_version == self.version:
            return
        offer = self._offer - self._claimed
        if offer > 0 and self._earlier_routers:
            offer -= self._earlier_routers
            self._table.deferring.setdefault(self, self._table.now_ns)
        else:
            self._table.deferring.pop(self, None)
        chosen: list[QueueMember] = []
        for member, minimum in self.members.items():
            if offer <= 0:
                break
            if member.is_idle and minimum <= offer:
                offer -= member.demand
                chosen.append(member)
        for member in chosen:
            if member.is_idle:  # a nested call may have woken it, if an attempt ended at once
                self.wake(member)

    def stop_deferring(self) -> None:
        """Wake this queue's commands to take the elements that were left for other routers.

        Elements are left for a short time if other routers have clients that have waited longer.
        """
        self._earlier_routers = 0
        self._table.deferring.pop(self, None)
        self.wake_members()

    def wake(self, member: QueueMember) -> None:
        """Wake an idle command, and reserve the elements that its attempt may take."""
        self._claimed += member.demand
        member.wake(self)

    def end_attempt(self, member: QueueMember, futile_version: int) -> None:
        """Note that a woken command has finished its non-blocking attempt.

        If the attempt found nothing, ``futile_version`` is the queue's version at the time when the
        command was woken. Otherwise it is -1.
        """
        self._claimed -= member.demand
        assert self._claimed >= 0
        self._futile_version = max(self._futile_version, futile_version)
        self._offer = 0
        self._is_outdated = True
        self.refresh()

    # Reading how much data the key has available.

    def note_change(self) -> None:
        """Read the key again, because it may have changed."""
        self.version += 1
        self.refresh()

    def refresh(self) -> None:
        """Mark the key's known state as stale, and read it again if a queued command is idle.

        Otherwise the key is read when a command next becomes idle.
        """
        self.is_current = False
        if self.has_idle_member:
            self.read()

    def read_for(self, member: QueueMember) -> None:
        """Read the key, and call ``member.note_reading`` when the reply has arrived."""
        self._notified_next.append(member)
        self.read()

    def read(self) -> None:
        """Ask the node how much data the key has, now or after the request that is in flight."""
        self.is_current = False
        if self._is_reading:
            self._must_read = True
            return
        self._is_reading = True
        self._must_read = self._is_outdated = False
        self._notified, self._notified_next = self._notified_next, []
        self._reading_serial = self._table.serial
        if self.name[2] in (LIST, SORTED_SET, GROUP):  # for these, each element goes to one client
            self._announce(self._find_max_wait())
        self._table.send_reading(self, _make_reading(self.key, self.name[2]), self._take_reading)

    def _find_max_wait(self) -> int:
        """Return the longest wait, in microseconds, among commands that need only one element.

        Return 0 if there is no such command.
        """
        for member, minimum in self.members.items():
            if minimum == 1:
                return (self._table.now_ns - member.began_ns) // 1000 + 1
        return 0

    def _announce(self, waited_us: int) -> None:
        argv = [*WAIT_RANK, self.key, self.name[3], b"%d" % waited_us]
        self._table.send(self, argv, self._take_rank)

    def _take_rank(self, wire: bytes) -> None:
        """Handle the reply to CLUSTER WAIT_RANK: how many routers have a longer-waiting client.

        An error counts as 0, so no elements are then left in the key for other routers.
        """
        self._has_entry = wire[0] != ERROR and wire not in NULLS
        self._earlier_routers = read_number(wire) if self._has_entry else 0

    def _take_reading(self, wire: bytes) -> None:
        self._is_reading = False
        notified, self._notified = self._notified, []
        if not self.members:
            self._end()
            return
        offer = _read_offer(wire, self.name[2], self.name[3])
        if offer < 0:
            self._notified_next += [member for member in notified if member in self.members]
            self._fail(wire)
            return
        if wire != self._last_wire:
            self.version += 1  # this also catches changes that the node has not reported
        self._last_wire = wire
        self._offer = 0 if self._is_outdated else offer
        self.is_wrong_type = wire.startswith(WRONG_TYPE)
        # Commands whose serial is at most `covered` may time out without another read of the key.
        # Do not advance `covered` if the key has elements that are left for other routers, since
        # their clients may never take the elements.
        if not (offer and self._earlier_routers):
            self.covered = self._reading_serial
        self.is_current = not (self._must_read or self._is_outdated)
        if self._is_outdated:
            self._notified_next += [member for member in notified if member in self.members]
            notified = []
        self.wake_members()
        for member in notified:
            member.note_reading(self)
        if not self.is_current and not self._is_reading:
            if self._notified_next or self.has_idle_member:
                self.read()

    def _fail(self, wire: bytes) -> None:
        """Fail the idle commands with an error from reading the key, unless it is transient."""
        if wire.startswith((retries.BUSY, retries.UNCONFIRMED)):
            return
        for member in list(self.members):
            if member.is_idle:
                member.finish(explain_denial(wire))


class QueueTable:
    """All queues, and the connections on which the router reads their keys with its own login."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self.serial = 0  # the serial of the newest blocking command
        self.queues: dict[QueueName, KeyQueue] = {}  # in the order of their last readings
        # The queues that are leaving elements to other routers, with the time when each began to do
        # so.
        self.deferring: dict[KeyQueue, int] = {}
        self._dispatcher = dispatcher
        self._by_key: dict[bytes, list[KeyQueue]] = {}  # invalidations do not name a database
        self._pools: dict[int, Pool] = {}  # by database
        self._user = self._password = b""
        self._used_ns = 0  # when a request was last sent over a tracking connection
        self._moved_ns = -1

    @property
    def now_ns(self) -> int:
        return self._dispatcher.engine.ended_ns

    def find(self, name: QueueName) -> KeyQueue:
        """Return the named queue, creating it if needed. The caller must then add a command."""
        queue = self.queues.get(name)
        if queue is None:
            queue = self.queues[name] = KeyQueue(self, name)
            self._by_key.setdefault(queue.key, []).append(queue)
        return queue

    def discard(self, queue: KeyQueue) -> None:
        """Forget an empty queue."""
        assert not queue.members
        del self.queues[queue.name]
        self.deferring.pop(queue, None)
        same_key = self._by_key[queue.key]
        same_key.remove(queue)
        if not same_key:
            del self._by_key[queue.key]

    def send_reading(
        self, queue: KeyQueue, argv: list[bytes], on_reply: Callable[[bytes], None]
    ) -> None:
        """Send a request for a queue's key, after which the node reports the key's next change."""
        self._note_reading(queue)
        self.send(queue, argv, on_reply)

    def send(self, queue: KeyQueue, argv: list[bytes], on_reply: Callable[[bytes], None]) -> None:
        """Send a request to the node that has a queue's key."""
        self._dispatcher.ask(self.find_pool(queue.name[0]), argv, key_slot(queue.key), on_reply)

    def _note_reading(self, queue: KeyQueue) -> None:
        queue.read_ns = self._dispatcher.engine.ended_ns
        self.queues[queue.name] = self.queues.pop(queue.name)

    def find_pool(self, db: int) -> Pool:
        """Return the router's own connections for a database, which have CLIENT TRACKING on."""
        self._used_ns = self._dispatcher.engine.ended_ns
        pool = self._pools.get(db)
        if pool is None:
            pool = self._pools[db] = self._dispatcher.open_pool(
                self._invalidate, self._note_loss, self._note_move
            )
            pool.setup_requests = [[b"SELECT", b"%d" % db], TRACKING]
        return pool

    def tick(self, now_ns: int) -> None:
        """Stop overdue waits for other routers, reread stale keys, and close unused connections."""
        for queue, since_ns in list(self.deferring.items()):
            if now_ns - since_ns >= MAX_DEFERRAL_NS:
                queue.stop_deferring()
        for queue in list(islice(self.queues.values(), MAX_REPEATED_READINGS)):
            if now_ns - queue.read_ns >= MAX_READING_AGE_NS and queue.name in self.queues:
                self._note_reading(queue)
                if queue.is_polled:
                    queue.version += 1
                queue.refresh()
        if self._pools and not self.queues and now_ns - self._used_ns > MAX_UNUSED_NS:
            if not any(pool.is_busy for pool in self._pools.values()):
                while self._pools:
                    self._dispatcher.close_pool(self._pools.popitem()[1])

    def _invalidate(self, wire: bytes) -> None:
        keys = read_items(wire)[1]
        if keys in NULLS:
            self._invalidate_all()
            return
        for item in read_items(keys):
            for queue in list(self._by_key.get(read_text(item), [])):
                queue.note_change()

    def _invalidate_all(self) -> None:
        for queue in list(self.queues.values()):
            queue.note_change()

    def _note_loss(self, node: UpstreamNode) -> None:
        self._invalidate_all()

    def _note_move(self, slot: int) -> None:
        now_ns = self._dispatcher.engine.ended_ns
        if now_ns != self._moved_ns:  # invalidate only once if thousands of slots move together
            self._moved_ns = now_ns
            self._invalidate_all()


def explain_denial(wire: bytes) -> bytes:
    """Translate an error for a request that used the router's own login, for the client.

    An ACL denial is reworded to say that the router lacks the right. Other errors are unchanged.
    """
    if wire.startswith(retries.DENIALS):
        return encode_error(refusals.ROUTER_LACKS_RIGHTS % wire[1:-2])
    return wire


def make_last_entry_request(key: bytes) -> list[bytes]:
    """Return the request for a stream's last entry. :func:`read_last_id` parses its reply."""
    return [b"XREVRANGE", key, b"+", b"-", b"COUNT", b"1"]


def read_last_id(wire: bytes) -> bytes:
    """Return the ID of a stream's last entry, or b"" if it has none."""
    entries = read_items(wire)
    return read_text(read_items(entries[0])[0]) if entries else b""


def _make_reading(key: bytes, kind: int) -> list[bytes]:
    if kind == LIST:
        return [b"LLEN", key]
    if kind == SORTED_SET:
        return [b"ZCARD", key]
    return make_last_entry_request(key) if kind == STREAM else [b"XINFO", b"GROUPS", key]


def _read_offer(wire: bytes, kind: int, group: bytes) -> int:
    """Return how much data a key offers, from the reply to :func:`_make_reading`; -1 on failure.

    The offer is the number of available elements, or the last ID for a plain stream read. If a
    consumer group no longer exists, the offer is UNLIMITED, so that all queued commands wake up and
    get the error.
    """
    has_group = kind in (GROUP, CLAIM)
    if wire[0] == ERROR:
        if not wire.startswith((WRONG_TYPE, b"-ERR no such key")):
            return -1
        return UNLIMITED if has_group else 0
    if kind == STREAM:
        return parse_id(read_last_id(wire), 0) or 0
    if not has_group:
        return read_number(wire)
    for item in read_items(wire):
        fields = read_pairs(item)
        if read_text(fields[b"name"]) == group:
            # The lag is null after deletions, and does not count the entries that can be claimed.
            # In both cases, offer at least one entry.
            lag = fields[b"lag"]
            return 1 if lag in NULLS else max(read_number(lag), int(kind == CLAIM))
    return UNLIMITED
