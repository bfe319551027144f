"""Executes plans: sends their messages, and starts them again until one attempt has an outcome.

All transactions share one connection to each master, on which the router logs in as itself. A node
answers there at once, so nothing that waits for a lock delays the request that releases it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from sentrio.cluster.machine.transactions.coordinator import (
    AttemptFailed,
    Coordinator,
    KnownLocks,
    OutcomeUnknown,
)
from sentrio.cluster.machine.transactions.messages import (
    GRANTED,
    LOCKED,
    QUEUED,
    WAIT,
    StepRefused,
    encode_response,
)
from sentrio.cluster.machine.transactions.steps import (
    CLAIM,
    CLAIM_REPLY,
    COMMITTING,
    DIRECT,
    PINNED,
    WATCH_CHECK,
    YIELD,
    Execution,
    Message,
    Plan,
    Rounds,
    StepContext,
    pause,
)
from sentrio.cluster.router.client import Client
from sentrio.cluster.router.upstream.dispatcher import RETRY_DELAY_NS, Dispatcher
from sentrio.cluster.router.upstream.errors import DISCARDED, DROPPED, TIMED_OUT, UNBOUND
from sentrio.cluster.router.upstream.identity import Identity
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.pool import Pool
from sentrio.cluster.router.upstream.request import Receiver, Request, RequestGroup
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import encode_error

MAX_LOCK_WAIT_NS: Final = 2_000_000_000  # then the attempt gives up the locks that it has
MIN_CONFLICT_TIMEOUT_NS: Final = 5_000_000_000  # even if `router-timeout` is shorter
HEARTBEAT_AGE_NS: Final = 100_000_000  # older attempts show their nodes that the router lives
MAX_IMMEDIATE_RETRIES: Final = 3
MAX_FORGOTTEN: Final = 256  # transactions in one request
FORGET: Final = [b"CLUSTER", b"TRANSACTION_FORGET"]
INTERNAL_ERROR: Final = encode_error(refusals.COORDINATOR_FAILED)


class Coordination:
    """The transactions of one router, and the driver of their coordinators.

    ``start`` begins a task.
    """

    def __init__(
        self, dispatcher: Dispatcher, start: Callable[[Callable[[], Awaitable[None]]], None]
    ) -> None:
        self.dispatcher = dispatcher
        self.start = start
        self.pool = dispatcher.open_pool(Identity(b"", b"", 3, 0), on_loss=self._fail_queued)
        self.jobs: dict[Job, None] = {}
        self.tokens: dict[object, bytes] = {}
        self.retries = 0  # attempts that have failed
        # Attempts that wait for locks, by ID, with the time at which they stop waiting.
        self._queued: dict[bytes, tuple[_Delivery, int]] = {}
        self._forgotten: dict[UpstreamNode, list[bytes]] = {}
        self._secret = b"%024x" % dispatcher.engine.keyspace.random.getrandbits(96)
        self._serial = 0

    def log_in(self, user: bytes, password: bytes) -> None:
        """Set the router's own login for new connections."""
        self.pool.identity = Identity(user if password else b"", password, 3, 0)

    def submit(
        self,
        client: Client,
        make_plan: Callable[[Execution], Plan],
        on_end: Callable[[bytes], None],
        on_chunks: Callable[[list[bytes]], None] | None = None,
    ) -> Job:
        """Execute a client's plan, and call ``on_end`` with the encoded reply, perhaps at once.

        With ``on_chunks``, steps may be offloaded, and it is called instead of ``on_end`` if the
        reply is long.
        """
        job = Job(self, client, make_plan, on_end, on_chunks)
        self.jobs[job] = None
        job.advance()
        return job

    def make_id(self) -> bytes:
        """Return the ID of a new attempt."""
        self._serial += 1
        return b"%b%x" % (self._secret, self._serial)

    # The driver of coordinators.

    def find_master(self, slot: int) -> object:
        node = self.dispatcher.owners[slot]
        if node is None or node.is_failed or node.silent_since_ns:
            raise AttemptFailed(False)
        return node

    def rank(self, node: object) -> str:
        assert isinstance(node, UpstreamNode)
        return f"{node.node_id} {node}"

    def count_slots(self, node: object) -> int:
        assert isinstance(node, UpstreamNode)
        return self.dispatcher.owners.count(node)

    def forget(self, node: object, txid: bytes) -> None:
        assert isinstance(node, UpstreamNode)
        ids = self._forgotten.setdefault(node, [])
        ids.append(txid)
        if len(ids) >= MAX_FORGOTTEN:
            self.post(node, FORGET + self._forgotten.pop(node), None)

    # Nodes.

    def post(self, node: object, argv: list[bytes], receiver: Receiver | None) -> None:
        """Send a request to a node once. If that fails, the receiver gets an error."""
        assert isinstance(node, UpstreamNode)
        request = self.dispatcher.make(argv, 0, True)
        request.pinned = True
        request.receiver = receiver
        self.pool.open(node).post(request)

    def tick(self, now_ns: int) -> None:
        """End waits that take too long, and send heartbeats."""
        for txid, (delivery, deadline_ns) in list(self._queued.items()):
            if now_ns > deadline_ns and self._dequeue(txid) is not None:
                delivery.finish(encode_response(LOCKED, 0, []))
        for job in self.jobs:
            attempt = job.attempt
            if attempt is not None and now_ns - job.began_ns > HEARTBEAT_AGE_NS:
                for node in attempt.list_open_nodes():
                    assert isinstance(node, UpstreamNode)
                    self._forgotten.setdefault(node, [])
        forgotten, self._forgotten = self._forgotten, {}
        for master, ids in forgotten.items():
            self.post(master, FORGET + ids, None)
        self.dispatcher.flush()

    # Waiting for locks.

    def enqueue(self, delivery: _Delivery) -> None:
        """Send a request again when its node has granted its locks."""
        deadline_ns = self.dispatcher.engine.ended_ns + MAX_LOCK_WAIT_NS
        self._queued[delivery.message.argv[2]] = (delivery, deadline_ns)
        self.pool.on_push = self._grant  # only meanwhile, since the watchdog probes such pools

    def _dequeue(self, txid: bytes) -> _Delivery | None:
        found = self._queued.pop(txid, None)
        if not self._queued:
            self.pool.on_push = None
        return None if found is None else found[0]

    def _grant(self, wire: bytes) -> None:
        delivery = self._dequeue(wire[len(GRANTED) : -2])
        if delivery is not None:
            self.post(delivery.message.node, delivery.message.argv, delivery)

    def _fail_queued(self, node: UpstreamNode) -> None:
        for txid, (delivery, _) in list(self._queued.items()):
            if delivery.message.node is node and self._dequeue(txid) is not None:
                delivery.finish(UNBOUND)


class Job:
    """One request of a client, with its attempts."""

    def __init__(
        self,
        coordination: Coordination,
        client: Client,
        make_plan: Callable[[Execution], Plan],
        on_end: Callable[[bytes], None],
        on_chunks: Callable[[list[bytes]], None] | None,
    ) -> None:
        self.coordination = coordination
        self.attempt: Coordinator | None = None
        self.began_ns = coordination.dispatcher.engine.ended_ns  # of the attempt
        self.is_cancelled = False
        self.missing = 0  # replies of the current round
        self.chunks: list[bytes] = []  # of a long reply that has been claimed
        self._client = client
        self._make_plan = make_plan
        self._on_end = on_end
        self._on_chunks = on_chunks
        session = client.session
        self._context = StepContext(
            session.db.index, session.protocol, client.user, client.password
        )
        client.caching_request = []
        self._pool = client.pool  # for direct messages, even if the client disconnects
        self._pool.ref_count += 1
        self._writes: list[Request] = []  # those of the attempt that may have changed something
        self._reply = INTERNAL_ERROR
        self._rounds = self._run()

    def advance(self) -> None:
        """Continue until replies are missing, or the request has ended."""
        dispatcher = self.coordination.dispatcher
        while not self.missing:
            try:
                messages = next(self._rounds, None)
            except Exception:
                dispatcher.report_bug()
                self._abort()
                messages = None
            if messages is None:
                self._end()
                return
            self.missing = len(messages) + 1
            for message in messages:
                self._send(message)
            self.missing -= 1

    def cancel(self) -> bool:
        """Prevent the first write. Return True if there is none. Otherwise the reply will tell."""
        self.is_cancelled = True
        if len(self._writes) == 1:
            self._writes[0].pinned = True  # so that it is not sent again
        return not self._writes

    def admit(self, size: int) -> bool:
        """Return whether a node's reply of ``size`` bytes is within the client's limit."""
        return (self.attempt is not None and self.attempt.is_private) or self._client.admit(size)

    def _end(self) -> None:
        del self.coordination.jobs[self]
        self._pool.ref_count -= 1
        if self._pool.close_requested:
            self.coordination.dispatcher.close_pool(self._pool)
        if self._on_chunks is not None and self.chunks and self._reply is self.chunks[0]:
            self._on_chunks(self.chunks)
        else:
            self._on_end(self._reply)
        attempt, tracker = self.attempt, self._client.tracker
        # The attempt and the receivers refer back to the job, and the cycles would keep it alive.
        self.attempt = None
        for request in self._writes:
            request.receiver = None
        if tracker is not None and attempt is not None and attempt.read_keys:
            tracker.invalidate_keys(attempt.read_keys)  # no node tracks what a transaction reads

    # Attempts.

    def _run(self) -> Rounds:
        coordination = self.coordination
        dispatcher = coordination.dispatcher
        engine = dispatcher.engine
        first_ns = self.began_ns
        known = KnownLocks()
        conflicts = 0
        while True:
            self.began_ns = engine.ended_ns
            attempt = self.attempt = self._make_attempt(known)
            try:
                if conflicts:
                    yield from attempt.wait_for_locks()
                finish = yield from self._make_plan(attempt)
                if self.is_cancelled:
                    raise StepRefused(DROPPED)
                yield from attempt.finish()
                self._reply = finish()
                return
            except Exception as error:
                failure = error
            self._abort()
            if isinstance(failure, StepRefused | OutcomeUnknown):
                self._reply = failure.wire
                return
            if not isinstance(failure, AttemptFailed):
                raise failure
            self._writes = []
            coordination.retries += 1
            conflicts += failure.is_conflict
            if not failure.is_conflict or conflicts > MAX_IMMEDIATE_RETRIES:
                dispatcher.refresh_soon()
                yield pause(RETRY_DELAY_NS)
            error_reply = self._check_retry(failure.is_conflict, engine.ended_ns - first_ns)
            if error_reply:
                self._reply = error_reply
                return

    def _make_attempt(self, known: KnownLocks) -> Coordinator:
        coordination = self.coordination
        txid = coordination.make_id()
        attempt = Coordinator(self._context, coordination, txid, known, coordination.tokens)
        attempt.may_offload = self._on_chunks is not None
        if self._client.tracker is not None:
            attempt.read_keys = []
        attempt.home_slot = coordination.dispatcher.find_live_slot(self._client.home_slot)
        attempt.is_abandoned = self._is_abandoned
        return attempt

    def _is_abandoned(self) -> bool:
        return self.is_cancelled or self._client.session.killed

    def _check_retry(self, is_conflict: bool, waited_ns: int) -> bytes:
        """Return the error that ends the request after a failed attempt, or b""."""
        dispatcher = self.coordination.dispatcher
        connection = self._client.connection
        if self.is_cancelled:
            return DROPPED
        if is_conflict:
            return (
                TIMED_OUT
                if waited_ns > max(dispatcher.timeout_ns, MIN_CONFLICT_TIMEOUT_NS)
                else b""
            )
        if dispatcher.refusal:
            return dispatcher.refusal
        if (connection.input_ended or connection.closed) and waited_ns > HEARTBEAT_AGE_NS:
            # The client has probably timed out, and sends the request again.
            self._client.session.closing = True
            return DROPPED
        return TIMED_OUT if waited_ns > dispatcher.timeout_ns else b""

    def _abort(self) -> None:
        if self.attempt is not None:
            for message in self.attempt.abort():
                self.coordination.post(message.node, message.argv, None)

    # Messages.

    def _send(self, message: Message) -> None:
        coordination = self.coordination
        dispatcher = coordination.dispatcher
        delivery = _Delivery(self, message)
        if message.delivery == PINNED:
            coordination.post(message.node, message.argv, delivery)
        elif self.is_cancelled and not self._writes and message.delivery in (COMMITTING, DIRECT):
            delivery.finish(DROPPED)
        elif message.delivery == COMMITTING:
            request = dispatcher.make(message.argv, message.slot, False)
            request.receiver = delivery
            self._writes.append(request)
            dispatcher.send(coordination.pool, request)
        elif message.delivery == YIELD:
            coordination.start(partial(_continue_later, delivery))
        elif message.delivery in (CLAIM, CLAIM_REPLY):
            self._claim(delivery)
        else:
            self._send_directly(delivery)

    def _claim(self, delivery: _Delivery) -> None:
        coordination, message = self.coordination, delivery.message
        assert isinstance(message.node, UpstreamNode)
        # Only the reply counts towards the client's limit.
        sender = self._client if message.delivery == CLAIM_REPLY else None
        request = coordination.dispatcher.make([], message.slot, True, sender)
        request.pinned = True
        request.receiver = delivery
        upstream = coordination.pool.open(message.node)
        coordination.dispatcher.claim(upstream, request, message.argv[0], [])

    def _send_directly(self, delivery: _Delivery) -> None:
        dispatcher = self.coordination.dispatcher
        message = delivery.message
        request = dispatcher.make(
            message.argv, message.slot, message.delivery != DIRECT, self._client
        )
        request.receiver = delivery
        if message.delivery == DIRECT:
            self._writes.append(request)
        pool: Pool = self._pool
        context = message.context
        if message.delivery == WATCH_CHECK:
            request.group = RequestGroup([[b"MULTI"], [b"EXEC"]], False)
            request.pinned = True
        else:
            assert context is not None
            if (context.db, context.protocol) != (pool.identity.db, pool.identity.protocol):
                identity = Identity(context.user, context.password, context.protocol, context.db)
                pool = dispatcher.find_pool(identity)
        dispatcher.send(pool, request)


class _Delivery(Receiver):
    """Takes the reply to a message."""

    def __init__(self, job: Job, message: Message) -> None:
        self.job = job
        self.message = message

    def take(self, request: Request, wire: bytes) -> None:
        coordination = self.job.coordination
        message = self.message
        message.origin = coordination.dispatcher.origin.run_id
        if wire == DISCARDED:  # the client has been disconnected, and the status is unknown
            self.job.is_cancelled = True
            wire = UNBOUND
        if message.delivery == PINNED and message.argv[3] == WAIT and wire.startswith(QUEUED, 4):
            coordination.enqueue(self)
        else:
            self.finish(wire)

    def take_chunks(self, request: Request, chunks: list[bytes]) -> None:
        if self.message.delivery == CLAIM_REPLY:
            self.job.chunks = chunks
            self.take(request, chunks[0])
        else:
            self.take(request, b"".join(chunks))

    def admit(self, size: int) -> bool:
        return self.job.admit(size)

    def finish(self, wire: bytes) -> None:
        self.message.reply = wire
        job = self.job
        job.missing -= 1
        if not job.missing:
            job.advance()


async def _continue_later(delivery: _Delivery) -> None:
    await trio.sleep(delivery.message.delay_ns / 1e9)
    dispatcher = delivery.job.coordination.dispatcher
    dispatcher.engine.refresh()
    delivery.finish(b"")
    dispatcher.flush()  # no batch of the hub is running, which would do it
