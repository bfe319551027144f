"""One blocking command of a client, from its first attempt to its reply.

An *attempt* executes the command without waiting: over the shared connection if one node has all
keys of the attempt, and otherwise as a transaction. A pop attempts only its leading keys, up to the
key that probably has an element.

If there is nothing to take and **one node has all keys**, the command blocks at that node, on a
private connection. If the node fails, its shard's completion records tell whether the command was
served.

With **keys on several shards**, the command waits in the router's queues (:mod:`.queues`), and
holds no lock and no connection meanwhile. A pop or move whose keys are on one node also waits there
if cross-shard commands are queued for the same key.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.cluster.router.call import Call
from sentrio.cluster.router.client import Client
from sentrio.cluster.router.encoded import NULLS
from sentrio.cluster.router.execution.job import Job
from sentrio.cluster.router.sessions.blocking.arguments import GRACE_MS, STREAM, BlockingArguments
from sentrio.cluster.router.sessions.blocking.private_pools import PrivatePools
from sentrio.cluster.router.sessions.blocking.queues import (
    KeyQueue,
    QueueMember,
    QueueName,
    QueueTable,
    explain_denial,
    make_last_entry_request,
    read_last_id,
)
from sentrio.cluster.router.sessions.cross_slot import CrossSlotRequests
from sentrio.cluster.router.upstream.errors import NEEDS_TRANSACTION
from sentrio.cluster.router.upstream.request import Callback, Request
from sentrio.node.engine.blocking import Wait
from sentrio.node.engine.command import WRITE
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NULL_ARRAY, Encoded, encode
from sentrio.node.protocol.retries import BUSY, NOT_EXECUTED
from sentrio.node.protocol.slots import key_slot
from sentrio.node.types.stream.entry_id import parse_id

# After a client's non-blocking attempt at a node has found nothing, this many of its next commands
# skip the attempt and block at the node at once.
SKIPPED_ATTEMPTS: Final = 7

# The states of a Waiter.
STARTING: Final = 0  # XREAD's relative IDs are being resolved, or the next state is being chosen
ATTEMPTING: Final = 1
AT_NODE: Final = 2  # `_request` is blocked at a node, or on its way there
QUEUED: Final = 3  # the command is idle in the router's queues
ENDED: Final = 4


class BlockingContext:
    """The router components that all waiters share."""

    __slots__ = ("cross_slot", "pools", "table")

    def __init__(
        self, cross_slot: CrossSlotRequests, pools: PrivatePools, table: QueueTable
    ) -> None:
        self.cross_slot = cross_slot
        self.pools = pools
        self.table = table


class Waiter(QueueMember):
    """Blocks a client until its command has a reply. The client must have no unanswered request."""

    def __init__(
        self, context: BlockingContext, client: Client, call: Call, arguments: BlockingArguments
    ) -> None:
        context.table.serial += 1
        super().__init__(context.table.serial, context.table.now_ns, arguments.demand)
        self._context = context
        self._client = client
        self._command = call.command
        self._arguments = arguments
        self._wait = client.block(call, 0, NULL_ARRAY)
        self._state = STARTING
        # The command waits in the router's queues instead of blocking at a node.
        self._is_distributed = False
        self._is_expired = False  # the timeout has passed, but a node has yet to answer
        self._is_withdrawn = False  # the node has been told to end the blocked command
        self._depth = 0  # how many keys the last attempt had
        self._request: Request | None = None
        self._job: Job | None = None  # the attempt in progress, if it is a transaction
        self._queues: list[KeyQueue] = []  # empty until the command has joined its queues
        self._woken_by: KeyQueue | None = None  # the queue that caused the current attempt
        self._woken_version = 0
        self._missing_readings = 0

    def start(self) -> None:
        """Begin to execute the command."""
        self._wait.on_end = self._abandon
        self._client.withdraw = self._withdraw
        client, count = self._client, len(self._arguments.keys)
        if self._count_keys_at_first_node() < count:
            self._wait_in_router()
        elif self._arguments.ids_at:
            self._set_alarm(GRACE_MS)
            self._resolve_ids(0)
        elif self._must_join_others():
            self._is_distributed = True
            self._set_alarm(0)
            self._attempt_at_node(count)  # the attempt also checks the user's rights
        elif client.skipped_attempts:
            client.skipped_attempts -= 1
            self._block_at_node()
        else:
            self._attempt_at_node(count)

    def _count_keys_at_first_node(self) -> int:
        """Return how many of the leading keys have the same owner."""
        owners, keys = self._client.dispatcher.slots.owners, self._arguments.keys
        first = owners[key_slot(keys[0])]
        count = 1
        while count < len(keys) and owners[key_slot(keys[count])] is first:
            count += 1
        return count

    def _resolve_ids(self, start: int) -> None:
        """Replace XREAD's relative IDs, from key number ``start`` on, then attempt or block.

        A ``$`` that stayed in the request would skip the entries that are added before a later
        attempt or during a failover.
        """
        arguments, client = self._arguments, self._client
        for number in range(start, len(arguments.keys) if arguments.kind == STREAM else 0):
            if arguments.argv[arguments.ids_at + number] in (b"$", b"+"):
                key = arguments.keys[number]
                # Look up the stream's last ID. If the command will block at a node, use the
                # client's login: should the lookup be denied, the node resolves the ID itself. A
                # command that waits in the router has no such fallback, so use the router's login.
                table = self._context.table
                pool = table.find_pool(self._wait.db.index) if self._is_distributed else client.pool
                take = partial(self._take_last_entry, number)
                client.dispatcher.ask(pool, make_last_entry_request(key), key_slot(key), take)
                return
        if self._is_distributed:
            self._attempt(len(arguments.keys))
        else:
            self._block_at_node()

    def _take_last_entry(self, number: int, wire: bytes) -> None:
        if self._state == ENDED:
            return
        argv, at = self._arguments.argv, self._arguments.ids_at + number
        if wire[0] != ERROR:
            last_id = read_last_id(wire)
            if not last_id or argv[at] == b"$":
                argv[at] = last_id or b"0-0"
        elif self._is_distributed:
            self.finish(explain_denial(wire))
            return
        self._resolve_ids(number + 1)

    # Non-blocking attempts.

    def _attempt(self, depth: int) -> None:
        """Execute the command without waiting. A pop needs only its first ``depth`` keys."""
        arguments = self._arguments
        if not arguments.is_pop:
            depth = len(arguments.keys)
        count = self._count_keys_at_first_node()
        if depth <= count and not arguments.ids_at:
            self._attempt_at_node(count)
        else:
            self._attempt_in_transaction(depth)

    def _attempt_at_node(self, depth: int) -> None:
        self._state, self._depth = ATTEMPTING, depth
        self._wait.unblockable = False  # the request cannot be withdrawn from a shared connection
        client, arguments = self._client, self._arguments
        slot = key_slot(arguments.keys[0])
        request = client.dispatcher.make(arguments.make_attempt(depth), slot, False, client)
        # Never retry: a retry could take an element after the client has left or timed out.
        request.pinned = True
        request.receiver = Callback(self._take_node_attempt)
        client.dispatcher.send(client.pool, request)

    def _take_node_attempt(self, wire: bytes) -> None:
        if self._state == ENDED:
            return
        self._wait.unblockable = True
        if self._client.connection.is_throttled:
            # Resume reading from the client, now that the wait can be cancelled again.
            self._client.connection.wake()
        is_refused = wire[0] == ERROR and wire.startswith(NOT_EXECUTED)
        if not is_refused and not self._keeps_waiting(wire):
            self._succeed(wire)
        elif self._client.connection.input_ended:
            self._time_out()
        elif not self._is_distributed:
            self._client.skipped_attempts = SKIPPED_ATTEMPTS
            self._block_at_node()
        elif is_refused and not self._is_expired:
            self._attempt_in_transaction(self._depth)
        else:
            self._wait_in_queues()

    def _attempt_in_transaction(self, depth: int) -> None:
        self._state, self._depth = ATTEMPTING, depth
        cross_slot = self._context.cross_slot
        argv = self._arguments.make_attempt(depth)
        self._job = None
        job = cross_slot.coordination.submit(
            self._client, self._command, argv, self._take_transaction
        )
        if self._state == ATTEMPTING and self._job is None:  # unless the job has already finished
            self._job = job

    def _take_transaction(self, wire: bytes) -> None:
        self._job = None
        if self._state == ENDED:
            return
        if self._keeps_waiting(wire) or (self._is_expired and wire.startswith(NOT_EXECUTED)):
            self._wait_in_queues()
        else:
            self._succeed(wire)

    def _keeps_waiting(self, wire: bytes) -> bool:
        """Return whether an attempt took nothing. As in Redis, only a new command gets BUSY."""
        if self._woken_by is not None and wire.startswith(BUSY):
            self._woken_by.is_polled = True
            return True
        return wire in NULLS

    def _succeed(self, wire: bytes) -> None:
        """Reply to the client. For a cross-shard pop, remember which key has served it.

        The client's next pop then starts by attempting the keys up to that position.
        """
        if self._is_distributed and self._arguments.is_pop:
            for number, key in enumerate(self._arguments.keys):
                if wire.startswith(b"$%d\r\n%b" % (len(key), key), len(b"*2\r\n")):
                    self._client.pop_depth = number + 1
                    break
        self.finish(wire)

    # Waiting at a node.

    def _block_at_node(self) -> None:
        self._state = AT_NODE
        self._set_alarm(GRACE_MS)
        client, arguments = self._client, self._arguments
        request = client.dispatcher.make(arguments.argv, key_slot(arguments.keys[0]), True, client)
        request.receiver = Callback(self._take_from_node)
        self._request = request
        client.dispatcher.send(self._context.pools.borrow(client), request)

    def _take_from_node(self, wire: bytes) -> None:
        self._request = None
        if self._state == ENDED:
            return
        if self._is_withdrawn:
            self._context.pools.discard(self._client)
        if self._is_withdrawn and (wire in NULLS or wire.startswith(NOT_EXECUTED)):
            self._end_unexecuted()
        elif self._is_expired and wire.startswith(NOT_EXECUTED):
            self._time_out()
        elif wire == NEEDS_TRANSACTION:
            self._client.dispatcher.slots.refresh_soon()
            self._wait_in_router()
        elif wire.startswith(BUSY) and not (self._arguments.ids_at or self._is_withdrawn):
            self._is_distributed = True
            self._set_alarm(0)
            self._wait_in_queues()
        else:
            self.finish(wire)

    def _expire_at_node(self, request: Request) -> None:
        """Time out a command that is blocked at a node, unless it may have taken an element.

        If the command may have taken an element, its connection is closed. The router then gets the
        reply from the shard, which records the replies to its writes (:mod:`...upstream.recovery`).
        """
        self._is_expired = True
        pool = self._client.blocking_pool
        if pool is not None and self._command.flags & WRITE:
            for upstream in list(pool.upstreams.values()):
                if upstream.stream and upstream.is_busy:
                    upstream.fail()
            hold = pool.holds.get(request.slot)
            if hold is not None and hold.recoveries:
                # Do not resend the request if it turns out not to have been executed.
                request.pinned = True
                return
        self._time_out()

    # Waiting in the router.

    def _wait_in_router(self) -> None:
        self._state = STARTING
        self._is_distributed = self.spans_shards = True
        self._set_alarm(0)
        if self._arguments.ids_at:
            self._resolve_ids(0)  # the first attempt also checks the IDs, and creates the consumer
        elif self._is_behind_others():
            self._wait_in_queues()
        else:
            self._attempt(min(self._client.pop_depth, len(self._arguments.keys)))

    def _name_queue(self, key: bytes) -> QueueName:
        return self._wait.db.index, key, self._arguments.kind, self._arguments.group

    def _is_behind_others(self) -> bool:
        """Return whether earlier commands wait for one of the keys, and must not be overtaken."""
        queues = self._context.table.queues
        if queues:
            for key in self._arguments.awaited:
                queue = queues.get(self._name_queue(key))
                if queue is not None and queue.has_idle_member:
                    return True
        return False

    def _must_join_others(self) -> bool:
        """Return whether blocking at the node would overtake commands that wait in the router."""
        queues = self._context.table.queues
        if queues:
            for key in self._arguments.awaited:
                queue = queues.get(self._name_queue(key))
                if queue is not None and queue.takes_all_commands():
                    return True
        return False

    def _wait_in_queues(self) -> None:
        """Wait in the keys' queues, because there seems to be nothing to take."""
        is_new = not self._queues
        if self._is_expired and (not is_new or self._depth == len(self._arguments.keys)):
            self._end_attempt(self._woken_version)
            self._time_out()
            return
        if is_new:
            self._join_queues()
            if self._is_expired:
                # Set the alarm again, since the grace period after the timeout may have run out
                # during the attempt.
                self._set_alarm(GRACE_MS)
        self._end_attempt(self._woken_version)
        self._state, self.is_idle = QUEUED, True
        for queue in self._queues:
            if self._state == ENDED:
                return
            if is_new and (self._is_expired or not queue.is_current):
                self._ask_for_reading(queue)
            elif not queue.is_current:
                queue.read()
            elif is_new and queue.is_wrong_type and self.is_idle:
                # As in Redis, a new command must get the WRONGTYPE error, while commands that are
                # already blocked keep waiting.
                queue.wake(self)
            else:
                queue.wake_members()

    def _join_queues(self) -> None:
        arguments = self._arguments
        for number, key in enumerate(arguments.awaited):
            minimum = arguments.minimum
            if arguments.kind == STREAM:
                minimum += parse_id(arguments.argv[arguments.ids_at + number], 0) or 0
            queue = self._context.table.find(self._name_queue(key))
            if self not in queue.members:
                self._queues.append(queue)
            queue.add(self, minimum)

    def _ask_for_reading(self, queue: KeyQueue) -> None:
        self._missing_readings += 1
        queue.read_for(self)

    def note_reading(self, queue: KeyQueue) -> None:
        self._missing_readings -= 1
        if self.is_idle and self._is_expired:
            # Before timing out, take any elements that were left in the key for other routers'
            # clients.
            queue.stop_deferring()
        if self.is_idle and queue.is_wrong_type and not self._is_expired:
            queue.wake(self)
        elif self.is_idle and self._is_expired and not self._missing_readings:
            self._time_out()

    def wake(self, queue: KeyQueue) -> None:
        assert self._state == QUEUED
        self.is_idle = False
        self._woken_by, self._woken_version = queue, queue.version
        self._attempt(self._arguments.awaited.index(queue.key) + 1)

    def _end_attempt(self, futile_version: int) -> None:
        queue, self._woken_by = self._woken_by, None
        if queue is not None:
            queue.end_attempt(self, futile_version)

    # Handling the timeout.

    def _set_alarm(self, grace_ms: int) -> None:
        timeout_ms = self._arguments.timeout_ms
        if timeout_ms:
            engine = self._client.dispatcher.engine
            spent_ms = (engine.ended_ns - self.began_ns) // 1_000_000
            self._wait.on_alarm = self._expire
            engine.blocking.resume_after(self._wait, max(0, timeout_ms + grace_ms - spent_ms))

    def _expire(self) -> None:
        """Handle the timeout, or the end of the grace period that follows it."""
        if self._request is not None:
            self._expire_at_node(self._request)
        elif self._is_distributed and not self._is_expired:
            self._expire_in_router()
        elif self._state != ATTEMPTING or (self._job is not None and self._job.cancel()):
            self._time_out()  # a shard does not answer, but the command has taken nothing
        # The event loop flushes the dispatcher after handling input, but not after a timer.
        self._client.dispatcher.flush()

    def _expire_in_router(self) -> None:
        """Reply null once each key has been found empty at some time since the command arrived."""
        self._is_expired = True
        self._set_alarm(GRACE_MS)
        for queue in self._queues:
            if self.is_idle and queue.covered < self.serial:
                self._ask_for_reading(queue)
        if self.is_idle and not self._missing_readings:
            self._time_out()

    def _time_out(self) -> None:
        self.finish(encode(NULL_ARRAY, self._client.session.protocol))

    # Withdrawing the command when the router drains its clients.

    def _withdraw(self) -> None:
        """End the command because the router is stopping, provided that it has taken no element.

        If that is unknown, ask the node at which the command is blocked to end it.
        """
        request, pool = self._request, self._client.blocking_pool
        if request is not None and pool is not None and self._command.flags & WRITE:
            hold = pool.holds.get(request.slot)
            if self._is_withdrawn or (hold is not None and hold.recoveries):
                return
            for upstream in pool.upstreams.values():
                if upstream.get_running() is not None:
                    # The node's reply tells whether it had just taken an element.
                    self._is_withdrawn = request.pinned = True
                    upstream.end_requests()
                    return
        if self._state != ATTEMPTING or (self._job is not None and self._job.cancel()):
            self._end_unexecuted()

    def _end_unexecuted(self) -> None:
        """Leave the command unanswered, so that the client sends it to another router.

        In the middle of a pipeline, reply with a timeout instead. The client would otherwise resend
        the whole pipeline, including the requests that have been executed.
        """
        if self._client.connection.is_blocked_mid_pipeline:
            self._time_out()
        elif self._state != ENDED:
            self._client.connection.ignores_input = True
            self._client.connection.clear_backlog()
            self._client.session.engine.blocking.cancel(self._wait)
            self._client.connection.wake()

    # Replying and cleaning up.

    def finish(self, wire: bytes) -> None:
        if self._state != ENDED:
            self._client.session.engine.blocking.end(self._wait, Encoded(wire))

    def _abandon(self, wait: Wait) -> None:
        """Cancel any attempt or request in progress, and leave all queues.

        The engine calls this when the client's wait ends, for whatever reason.
        """
        self._state, self.is_idle = ENDED, False
        self._client.withdraw = None
        job, self._job = self._job, None
        if job is not None:
            job.cancel()
        if self._request is not None:
            self._request = None
            # Closing the connection ends the command that is blocked at the node.
            self._context.pools.release(self._client)
        for queue in self._queues:
            queue.remove(self)
        self._end_attempt(-1)
