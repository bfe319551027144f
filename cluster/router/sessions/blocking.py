"""Blocking commands of the router's clients.

A client borrows private connections for its blocking commands. It keeps them until it disconnects.
If the node fails, its shard's records tell whether the
command was served. Without records it is resent: it may have been served at the
last moment, but most likely it was still blocked.

A node cannot block on keys in several slots, which Celery's BRPOP needs. The router tracks such
keys (CLIENT TRACKING), and tries the command as a transaction whenever one of them changes.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.machine.transactions.steps import Execution, Plan, reply_with
from sentrio.cluster.router.call import MULTI_SLOT, NO_SLOT, Call
from sentrio.cluster.router.client import Client, Handlers
from sentrio.cluster.router.encoded import NULLS, read_items, read_number, read_text
from sentrio.cluster.router.execution.job import Job
from sentrio.cluster.router.planning.elements import LIST_MOVES, find_ready
from sentrio.cluster.router.planning.merging import merge_logical_and
from sentrio.cluster.router.planning.planner import lock_keys
from sentrio.cluster.router.sessions.cross_slot import CrossSlotRequests
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.errors import SKIPPED, UNBOUND
from sentrio.cluster.router.upstream.identity import Identity
from sentrio.cluster.router.upstream.pool import Pool
from sentrio.cluster.router.upstream.request import Callback, Request
from sentrio.node.engine.arguments import timeout_ms
from sentrio.node.engine.command import BLOCKING, READONLY, WRITE, Command
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.protocol import refusals
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import (
    NO_REPLY,
    NULL_ARRAY,
    Encoded,
    Error,
    Reply,
    ReplyError,
    encode,
    encode_error,
)
from sentrio.node.protocol.retries import NOT_EXECUTED
from sentrio.node.protocol.slots import key_slot

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sentrio.node.engine.blocking import Wait

# The position of the timeout in seconds.
TIMEOUT_POSITIONS: Final = {
    b"blpop": -1,
    b"brpop": -1,
    b"bzpopmin": -1,
    b"bzpopmax": -1,
    b"brpoplpush": -1,
    b"blmove": -1,
    b"blmovem": 5,
    b"blmpop": 1,
    b"bzmpop": 1,
}
# Added to a client's timeout, so that the node's timeout normally fires first.
GRACE_MS: Final = 1000
MAX_IDLE_POOLS: Final = 64
REPLICA_POLL_INTERVAL_SECONDS: Final = 0.01
LOSS_POLL_INTERVAL_SECONDS: Final = 0.1  # how often a WAIT checks whether a master was lost
GROUP_POLL_INTERVAL_SECONDS: Final = 1.0
KEY_POLL_INTERVAL_SECONDS: Final = 0.1  # used if key tracking is unavailable
# WAIT fails if a master that acknowledged a write of the client within this time is lost.
RECENT_WRITE_NS: Final = 60_000_000_000
UNCONFIRMED: Final = encode_error(refusals.WAIT_LOST_MASTER)
IS_REPLICA: Final = b"cannot be used with replica instances"  # in the errors of WAIT and WAITAOF


class BlockingRouter:
    """Routes blocking commands. ``start`` begins a task."""

    def __init__(
        self,
        handlers: Handlers,
        cross_slot: CrossSlotRequests,
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self._cross_slot = cross_slot
        self._dispatcher = cross_slot.coordination.dispatcher
        self._start = start
        # Connections that no client has borrowed, by identity.
        self._idle: dict[tuple[bytes, bytes, int, int], list[Pool]] = {}
        # The commands with a timeout: when the router ends them, in monotonic nanoseconds, and
        # their requests once they are sent.
        self._deadlines: dict[Wait, int] = {}
        self._requests: dict[Wait, Request] = {}
        handlers |= {
            b"wait": self.wait_for_replicas,
            b"waitaof": self.wait_for_replicas,
        }

    def route(self, client: Client, call: Call) -> Reply:
        """Route a command that may block."""
        slot = call.slot
        if slot == NO_SLOT or not may_block(call.command, call.argv):
            if slot == MULTI_SLOT:
                return self._cross_slot.route(client, call)
            return client.forward(call, slot)
        if client.count:
            return client.wait_for_replies(call)
        try:
            timeout = _read_timeout(
                call.command, call.argv, self._dispatcher.engine.keyspace.now + GRACE_MS
            )
        except ReplyError as error:
            return Error(error.text)
        if slot == MULTI_SLOT:
            return self._wait_for_several(client, call, timeout / 1000)
        self._wait_for_one(client, call, slot, timeout)
        return NO_REPLY

    def forward_alone(self, client: Client, call: Call) -> Reply:
        """Route a module's command without keys, which may use any key and wait for all shards."""
        if client.try_fence(call, False):
            is_read = bool(call.command.flags & READONLY)
            request = self._dispatcher.make(call.argv, client.home_slot, is_read, client)
            request.any_node = True
            request.batch, request.index = client.add()
            self._dispatcher.send(self._borrow(client), request)
        return NO_REPLY

    # Keys in one slot.

    def _wait_for_one(self, client: Client, call: Call, slot: int, timeout: int) -> None:
        wait = client.block(call, 0, NULL_ARRAY)
        if timeout:
            now_ns = self._dispatcher.engine.clock.monotonic_ns()
            self._deadlines[wait] = now_ns + (timeout + GRACE_MS) * 1_000_000
        wait.on_end = partial(self._forget, client)
        self._resolve_ids_and_send(
            client, wait, slot, list(call.argv), _find_relative_ids(call.command, call.argv)
        )

    def _resolve_ids_and_send(
        self, client: Client, wait: Wait, slot: int, argv: list[bytes], ids: list[tuple[int, int]]
    ) -> None:
        """Send a blocking command, after resolving XREAD's relative IDs to absolute ones.

        Repeated after a failover, ``$`` would skip the entries that were added in between. ``ids``
        has the positions of the keys and IDs that are yet to be replaced.
        """
        pool = self._borrow(client)
        if not ids:
            end = partial(self._end, client, wait)
            request = self._dispatcher.ask(pool, argv, slot, end, False, client)
            if wait in self._deadlines:
                self._requests[wait] = request
            return
        key_at, id_at = ids[0]

        def take(wire: bytes) -> None:
            if client.session.blocked is not wait:
                return
            argv[id_at] = _resolve_id(argv[id_at], wire)
            self._resolve_ids_and_send(client, wait, slot, argv, ids[1:])

        self._dispatcher.ask(pool, _make_last_entry_request(argv[key_at]), slot, take)

    def _end(self, client: Client, wait: Wait, wire: bytes) -> None:
        request = self._requests.pop(wait, None)
        self._deadlines.pop(wait, None)
        if client.session.blocked is wait:
            wait.on_end = None
            is_expired = request is not None and request.pinned and wire == UNBOUND
            client.session.engine.blocking.end(wait, NULL_ARRAY if is_expired else Encoded(wire))

    def tick(self, now_ns: int) -> None:
        """End the commands whose timeout has passed, although no node has said so."""
        for wait in [wait for wait, due_ns in self._deadlines.items() if now_ns >= due_ns]:
            if self._deadlines.pop(wait, 0):
                self._expire(wait)

    def _expire(self, wait: Wait) -> None:
        """End a command with null, unless a node may have taken an element for it.

        In that case its connection is given up, and the shard's records decide.
        """
        client = wait.session.promises
        request = self._requests.get(wait)
        pool = client.blocking_pool if isinstance(client, Client) else None
        if request is not None and pool is not None and wait.command.flags & WRITE:
            for upstream in list(pool.upstreams.values()):
                if upstream.stream and upstream.is_busy:
                    upstream.fail()
            hold = pool.holds.get(request.slot)
            if hold is not None and hold.recoveries:
                request.pinned = True  # so that it is not sent again
                return
        if wait.session.blocked is wait:
            wait.session.engine.blocking.unblock(wait.session, None)

    def _forget(self, client: Client, wait: Wait) -> None:
        self._deadlines.pop(wait, None)
        self._requests.pop(wait, None)
        self.release_pool(client)  # so the node forgets the command

    def _borrow(self, client: Client) -> Pool:
        identity = client.identity
        if client.blocking_pool is None or client.blocking_pool.identity.key != identity.key:
            self.release_pool(client)
            idle = self._idle.get(identity.key)
            client.blocking_pool = idle.pop() if idle else self._dispatcher.open_pool(identity)
        return client.blocking_pool

    def release_pool(self, client: Client) -> None:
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

    def close_idle(self) -> None:
        """Close the connections that no client has borrowed, unless their identity has clients."""
        for key in self._idle.keys() - self._dispatcher.shared.keys():
            for pool in self._idle.pop(key):
                self._dispatcher.close_pool(pool)

    def wait_for_replicas(self, client: Client, call: Call) -> Reply:
        """Wait until replicas of all masters have the client's writes (WAIT, WAITAOF).

        A node waits for all its writes so far, so any private connection can ask it.
        """
        if not client.try_fence(call):
            return NO_REPLY
        masters = self._dispatcher.masters()
        if not masters or not all(map(_is_count, call.argv[1:])):
            client.forward(call, NO_SLOT)
        else:
            wait = client.block(call, 0, 0 if len(call.argv) == 3 else [0, 0])
            pool, slots = self._borrow(client), [slot for slot, _ in masters]
            poll = _ReplicaPoll(self._dispatcher, client, wait, pool, slots, self.release_pool)
            wait.on_end = poll.cancel
            self._start(poll.run)
        return NO_REPLY

    # Keys in several slots.

    def _wait_for_several(self, client: Client, call: Call, timeout: float) -> Reply:
        """Try until one of the keys has an element."""
        wait = client.block(call, 0, NULL_ARRAY)
        attempt = _CrossSlotWait(self._cross_slot, client, wait, timeout)
        wait.on_end = attempt.cancel
        self._start(attempt.run)
        return NO_REPLY


class _BlockedTask(ABC):
    """Several requests to nodes, on behalf of a client that waits."""

    def __init__(self, dispatcher: Dispatcher, client: Client, wait: Wait) -> None:
        self._dispatcher = dispatcher
        self._client = client
        self._wait = wait
        self._pool = client.pool
        self._scope = trio.CancelScope()

    def cancel(self, wait: Wait) -> None:
        """Stop, because the client does not wait any more."""
        self._scope.cancel()

    async def run(self) -> None:
        """Send the requests, until the client has its reply or does not wait any more."""
        with self._scope:
            await self._execute()

    @abstractmethod
    async def _execute(self) -> None:
        """Send the requests, and call :meth:`_finish`."""

    def _finish(self, reply: bytes) -> None:
        """End the wait with a reply."""
        session = self._client.session
        if session.blocked is self._wait:
            self._wait.on_end = None
            session.engine.blocking.end(self._wait, Encoded(reply))

    async def _await(self, pool: Pool, request: Request) -> bytes:
        await trio.lowlevel.checkpoint_if_cancelled()  # nothing is taken for a client that has left
        answered = trio.Event()
        replies: list[bytes] = []

        def take(wire: bytes) -> None:
            replies.append(wire)
            answered.set()

        request.receiver = Callback(take)
        self._dispatcher.send(pool, request)
        self._dispatcher.flush()
        await answered.wait()
        return replies[0]


class _ReplicaPoll(_BlockedTask):
    """Polls the masters until enough replicas have acknowledged all writes.

    ``slots`` has one slot of each master, and ``pool`` is borrowed by the client. ``release`` gives
    that pool up.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        client: Client,
        wait: Wait,
        pool: Pool,
        slots: list[int],
        release: Callable[[Client], None],
    ) -> None:
        super().__init__(dispatcher, client, wait)
        self._pool = pool
        self._slots = slots
        self._release = release
        since_ns = dispatcher.engine.ended_ns - RECENT_WRITE_NS
        self._wrote = {target: ns for target, ns in client.wrote.items() if ns > since_ns}

    def cancel(self, wait: Wait) -> None:
        super().cancel(wait)
        self._abandon_questions()

    def _finish(self, reply: bytes) -> None:
        self._abandon_questions()
        super()._finish(reply)

    def _abandon_questions(self) -> None:
        """End unanswered WAITs, so that the client's next blocking command need not follow them."""
        pool = self._client.blocking_pool
        if pool is not None and pool.is_busy:
            self._release(self._client)

    def _is_lost(self) -> bool:
        """Return whether a master that has acknowledged writes may have been replaced since."""
        return any(target.broken_ns >= ns for target, ns in self._wrote.items())

    async def _ask_all(self, seconds: float, replies: list[bytes], done: trio.CancelScope) -> None:
        async with trio.open_nursery() as nursery:
            for slot in self._slots:
                nursery.start_soon(self._ask, slot, seconds, replies)
        done.cancel()

    async def _collect(self, seconds: float) -> list[bytes]:
        """Return the masters' replies. Stop early once the missing ones no longer matter."""
        replies: list[bytes] = []
        with trio.move_on_after(max(seconds, 0) + GRACE_MS / 1000) as scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._ask_all, seconds, replies, scope)
                while not scope.cancel_called:
                    await trio.sleep(LOSS_POLL_INTERVAL_SECONDS)
                    if self._is_lost() or any(reply[0] == ERROR for reply in replies):
                        scope.cancel()
        return replies

    async def _ask(self, slot: int, seconds: float, replies: list[bytes]) -> None:
        """Append a master's encoded reply, unless that master has failed."""
        words = [*self._wait.argv[:-1], b"%d" % max(1, seconds * 1000)]
        request = self._dispatcher.make(words, slot, True)
        request.is_optional = True
        wire = await self._await(self._pool, request)
        if IS_REPLICA in wire:
            self._dispatcher.refresh_soon()  # the next round asks its successor
        elif wire != SKIPPED:
            replies.append(wire)

    async def _execute(self) -> None:
        """Poll until every master reports enough replicas, or the timeout expires."""
        argv = self._wait.argv
        deadline = trio.current_time() + min(int(argv[-1]) / 1000 or 1e9, 1e9)
        counts = [0] * (len(argv) - 2)
        while True:
            replies = await self._collect(deadline - trio.current_time())
            if len(replies) < len(self._slots):
                # A master that does not answer counts as having no up-to-date replicas.
                replies.append(encode(self._wait.timeout_reply, 2))
            errors = [reply for reply in replies if reply[0] == ERROR]
            if errors:
                self._finish(errors[0])
                return
            least = merge_logical_and(replies)
            found = map(read_number, [least] if len(argv) == 3 else read_items(least))
            # A later round also waits for later writes, so it may count fewer replicas.
            counts = [max(pair) for pair in zip(counts, found, strict=True)]
            enough = all(count >= int(word) for count, word in zip(counts, argv[1:-1], strict=True))
            reply = encode(counts[0] if len(argv) == 3 else counts, 2)
            # A new connection or a new master knows nothing of these writes, and would confirm.
            is_lost = self._is_lost()
            if is_lost and any(map(int, argv[1:-1])):
                reply = UNCONFIRMED
            if is_lost or enough:
                self._client.wrote.clear()
            if is_lost or enough or trio.current_time() > deadline:
                self._finish(reply)
                return
            await trio.sleep(REPLICA_POLL_INTERVAL_SECONDS)


class _CrossSlotWait(_BlockedTask):
    """Executes a blocking command with keys in several slots. Between tries it has no locks."""

    def __init__(
        self, cross_slot: CrossSlotRequests, client: Client, wait: Wait, timeout: float
    ) -> None:
        super().__init__(cross_slot.coordination.dispatcher, client, wait)
        self._cross_slot = cross_slot
        self._timeout = timeout
        self._changed = trio.Event()
        self._job: Job | None = None  # the last try
        self._job_ended = trio.Event()
        self._job_reply = b""

    def cancel(self, wait: Wait) -> None:
        super().cancel(wait)
        if self._job is not None:
            self._job.cancel()

    async def _execute(self) -> None:
        """Reply in time, even if a shard has no master, unless it may have taken an element."""
        deadline = trio.current_time() + (self._timeout or 1e9)
        reply = b""
        try:
            with trio.move_on_at(deadline + GRACE_MS / 1000) as grace:
                reply = await self._repeat(deadline)
            if grace.cancelled_caught and self._job is not None and not self._job.cancel():
                await self._job_ended.wait()
                if not self._job_reply.startswith((*NOT_EXECUTED, *NULLS)):
                    reply = self._job_reply
        finally:
            self._job = None  # the job's callbacks refer back to this wait
        self._finish(reply or encode(NULL_ARRAY, self._client.session.protocol))

    async def _repeat(self, deadline: float) -> bytes:
        """Try, and wait for a change, until there is a reply. Return b"" after the deadline."""
        command = self._wait.command
        argv = await self._resolve_ids(command, list(self._wait.argv))
        reply = await self._try(self._cross_slot.planner.bind(command, argv))
        if reply not in NULLS:
            return reply
        identity = self._client.identity
        observer = self._dispatcher.open_pool(
            Identity(identity.user, identity.password, 3, identity.db),
            on_push=self._wake,
            on_loss=self._wake,
            on_move=self._wake,
        )
        observer.setup_requests = [[b"CLIENT", b"TRACKING", b"ON"]]
        is_observed = True  # False: tracking was denied, so the keys are polled
        try:
            while trio.current_time() < deadline:
                self._changed = trio.Event()
                is_observed = is_observed and await self._observe(observer, command, argv)
                reply = await self._try(partial(self._plan_if_ready, command, argv))
                if reply not in NULLS:
                    return reply
                until = deadline if is_observed else trio.current_time() + KEY_POLL_INTERVAL_SECONDS
                if command.name == b"xreadgroup":  # changes of groups are not tracked
                    until = min(until, trio.current_time() + GROUP_POLL_INTERVAL_SECONDS)
                with trio.move_on_at(min(until, deadline)):
                    await self._changed.wait()
            return b""
        finally:
            self._dispatcher.close_pool(observer)

    def _wake(self, cause: object) -> None:
        """Retry, because a key has changed or its tracking may have been lost."""
        self._changed.set()

    async def _resolve_ids(self, command: Command, argv: list[bytes]) -> list[bytes]:
        for key_at, id_at in _find_relative_ids(command, argv):
            words = _make_last_entry_request(argv[key_at])
            request = self._dispatcher.make(words, key_slot(argv[key_at]), True)
            argv[id_at] = _resolve_id(argv[id_at], await self._await(self._pool, request))
        return argv

    async def _observe(self, observer: Pool, command: Command, argv: list[bytes]) -> bool:
        """Enable tracking of the keys at their owners. Return whether that succeeded."""
        for at in [1] if command.name in LIST_MOVES else command.key_positions(argv):
            request = self._dispatcher.make([b"EXISTS", argv[at]], key_slot(argv[at]), True)
            if (await self._await(observer, request))[0] == ERROR:
                return False
        return True

    def _plan_if_ready(self, command: Command, argv: list[bytes], execution: Execution) -> Plan:
        positions = lock_keys(execution, command, argv)
        if (yield from find_ready(execution, command, argv, positions)):
            return (yield from self._cross_slot.planner.plan(execution, command, argv))
        return reply_with(encode(NULL_ARRAY, 2))

    async def _try(self, make_plan: Callable[[Execution], Plan]) -> bytes:
        """Execute the command as if it were in a transaction, where it does not block."""
        await trio.lowlevel.checkpoint_if_cancelled()  # nothing is taken for a client that has left
        cross_slot = self._cross_slot
        self._job_ended = trio.Event()
        self._job = cross_slot.coordination.submit(self._client, make_plan, self._end_job)
        self._dispatcher.flush()
        await self._job_ended.wait()
        return self._job_reply

    def _end_job(self, wire: bytes) -> None:
        self._job_reply = wire
        self._job_ended.set()


def _make_last_entry_request(key: bytes) -> list[bytes]:
    return [b"XREVRANGE", key, b"+", b"-", b"COUNT", b"1"]


def _resolve_id(id: bytes, wire: bytes) -> bytes:
    """Return what stands for ``$`` or ``+``, given the reply that has the stream's last entry."""
    if wire[0] == ERROR:
        return id  # on an ACL or type error, send XREAD unchanged
    entries = read_items(wire)
    if not entries:
        return b"0-0"
    return read_text(read_items(entries[0])[0]) if id == b"$" else id


def _is_count(word: bytes) -> bool:
    number = parse_integer(word)
    return number is not None and number >= 0


def _read_timeout(command: Command, argv: list[bytes], now: int) -> int:
    """Return a blocking command's timeout in milliseconds, or 0 for none. Raises ReplyError."""
    position = TIMEOUT_POSITIONS.get(command.name)
    if position is not None:
        return timeout_ms(argv[position], now)
    at = _find_block(argv)
    timeout = parse_integer(argv[at + 1]) if at else None
    return timeout if timeout is not None and 0 < timeout < 1 << 40 else 0  # the node validates it


def _find_relative_ids(command: Command, argv: list[bytes]) -> list[tuple[int, int]]:
    """Return the positions of XREAD's keys whose IDs are ``$`` or ``+``, each with the ID's."""
    if command.name != b"xread":
        return []
    keys = command.key_positions(argv)
    return [(at, at + len(keys)) for at in keys if argv[at + len(keys)] in (b"$", b"+")]


def _find_block(argv: list[bytes]) -> int:
    """Return the position of the option BLOCK of XREAD or XREADGROUP, or 0."""
    args = ArgumentCursor(argv, 1)
    while args.remaining() >= 2:
        option = args.take_keyword()
        if option == b"block":
            return args.position - 1
        if option == b"streams":
            break
        if option == b"group":
            args.skip(2)  # the names of a group and a consumer may be keywords
    return 0


def may_block(command: Command, argv: list[bytes]) -> bool:
    """Return whether a request may block the connection over which it is sent."""
    if command.name not in (b"xread", b"xreadgroup"):
        return bool(command.flags & BLOCKING)
    return _find_block(argv) > 0
