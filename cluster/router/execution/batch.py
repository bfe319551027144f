"""Executes one or more jobs as one transaction, and retries until an attempt has an outcome.

The jobs' plans take effect one after the other, and see each other's changes. They share the locks,
the timestamp, the commit, and where possible their round trips. So jobs that would otherwise
contend for the same hot keys cost little more than their own steps.

One job's failure must not fail the others. If a shared attempt fails for any reason but a brief
lock conflict, the batch is *dissolved*: nothing has changed, and each of its jobs starts again
alone.

An attempt that a shard has timed out was slow, not dead. The next one asks for a grace period that
fits the measured duration. A large request asks for one at once, which only saves it a retry.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from functools import partial
from typing import Final

import trio

from sentrio.cluster.router.execution.affinity import Affinity
from sentrio.cluster.router.execution.interleaving import Interleaving, RunningPlan
from sentrio.cluster.router.execution.job import Job
from sentrio.cluster.router.execution.key_patterns import KeyPatterns
from sentrio.cluster.router.execution.masters import Masters
from sentrio.cluster.router.execution.reads import are_simple_reads, run_reads
from sentrio.cluster.router.execution.scheduler import ScheduledBatch
from sentrio.cluster.router.upstream.dispatcher import (
    PARKING_DELAY_NS,
    PAUSED_WRITE_DELAY_NS,
    RETRY_DELAY_NS,
)
from sentrio.cluster.router.upstream.errors import (
    DISCARDED,
    DROPPED,
    RUNAWAY_REQUEST,
    TIMED_OUT,
    UNBOUND,
)
from sentrio.cluster.router.upstream.identity import Identity
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.request import Receiver, Request
from sentrio.cluster.transactions.protocol.coordinator import (
    AttemptFailed,
    Coordinator,
    KnownLocks,
    OutcomeUnknown,
    ShardDown,
    WritesPaused,
)
from sentrio.cluster.transactions.protocol.locks import Locks
from sentrio.cluster.transactions.protocol.messages import (
    FIRST_REPLY,
    MAX_CLOCK_SKEW_MS,
    MODE_INDEX,
    QUEUED,
    READY,
    RELEASE,
    TRY,
    WAIT,
    StepRefused,
    make_request,
    split_response,
)
from sentrio.cluster.transactions.protocol.optimistic import (
    NeedsLocks,
    NeedsSeparation,
    OptimisticRead,
)
from sentrio.cluster.transactions.protocol.participant import COORDINATOR_TIMEOUT_MS
from sentrio.cluster.transactions.protocol.shortcuts import (
    ALL_SHORTCUTS,
    DELEGATION,
    INTERLEAVING,
    SPECULATION,
    ShortcutFailed,
)
from sentrio.cluster.transactions.protocol.steps import (
    CLAIM,
    COMMITTING,
    GRACE_FACTOR,
    PINNED,
    PREPARING,
    YIELD,
    Message,
    Round,
    Rounds,
    pause,
)
from sentrio.node.engine.forwarded import ForwardedCall
from sentrio.node.protocol import refusals, retries
from sentrio.node.protocol.resp import encode_error
from sentrio.node.protocol.slots import key_slot

COORDINATOR_TIMEOUT_NS: Final = COORDINATOR_TIMEOUT_MS * 1_000_000
# How long an attempt waits for a lock before it leaves the queues. This outlasts the locks of a
# router that has died.
MAX_LOCK_WAIT_NS: Final = 2 * COORDINATOR_TIMEOUT_NS
# The lock timeout for a batch of several jobs, as a multiple of the measured round-trip time. It
# amounts to at least 200 ms.
MAX_SHARED_LOCK_WAIT_ROUND_TRIPS: Final = 400
MAX_SHARED_LOCK_WAITS: Final = 4  # the same in usual waits, which slow disks make longer
# While reads usually wait for locks longer than this, those of several clients wait separately.
MAX_USUAL_WAIT_NS: Final = 10_000_000
# A job that meets lock conflicts is retried for at least this long, even if `router-timeout` is
# shorter.
MIN_CONFLICT_TIMEOUT_NS: Final = 5 * COORDINATOR_TIMEOUT_NS
MAX_IMMEDIATE_RETRIES: Final = 3
# After this many lock conflicts, a batch of several jobs is given up, and its jobs start again
# alone. A single job instead locks all shards, since it may otherwise keep running into keys that
# it has not locked.
MAX_CONFLICTS: Final = 8
# After this many round trips' worth of time, a batch commits and leaves its remaining jobs to the
# next batch. The limit is not a fixed time, because a slow network would then allow only one job
# per commit, just when batching saves the most.
MAX_PLANNING_ROUND_TRIPS: Final = 64  # amounts to at least 32 ms
MAX_PLANNING_NS: Final = MAX_LOCK_WAIT_NS // 4
# An attempt older than this sends heartbeats to its nodes.
HEARTBEAT_AGE_NS: Final = COORDINATOR_TIMEOUT_NS // 10
# The interval between keep-alive requests. Without them, a node that gets no steps for a while
# would time out its part of the transaction.
KEEP_ALIVE_NS: Final = 3 * HEARTBEAT_AGE_NS
# Beyond this size or round-trip time, a request may reach its shards too late for its timestamp.
MAX_QUICK_BYTES: Final = 1024 * 1024
MAX_QUICK_ROUND_TRIP_NS: Final = MAX_CLOCK_SKEW_MS * 1_000_000
GRACE_BYTES_PER_MS: Final = 5_000  # how slowly a busy router may work through a large request
# The longest grace period, and so the longest that a frozen router can keep its locks.
MAX_GRACE_MS: Final = 30_000
# Replies of this size are harmless. If they exceed a client's limit, it is disconnected afterwards.
MIN_ROOM_BYTES: Final = 4 * 1024 * 1024
INTERNAL_ERROR: Final = encode_error(refusals.COORDINATOR_FAILED)


class BatchDriver:
    """The interface between a batch and its router. ``start`` spawns a task.

    ``read_masters`` is for batches that only read, whose replies then wait for no fsync.
    """

    def __init__(
        self, masters: Masters, start: Callable[[Callable[[], Awaitable[None]]], None]
    ) -> None:
        self.masters = masters
        self.read_masters = Masters(masters.dispatcher, masters)
        self.start = start
        self.patterns = KeyPatterns()
        self.affinity = Affinity()
        self.retries = 0  # attempts that have met a conflict or an outage
        # Attempts aborted because a script acted on a wrongly predicted reply.
        self.mispredictions = 0
        self.paused = 0  # batches that wait for the end of a pause of writes

    def note_out_of_turn(self, jobs: list[Job]) -> None:
        """Record that interleaving these jobs could give a different result than a serial run."""
        raise NotImplementedError

    def fill(self, batch: TransactionBatch) -> None:
        """Add the jobs that have arrived while a batch was waiting for its locks."""
        raise NotImplementedError

    def end(self, batch: TransactionBatch, unexecuted: list[Job]) -> None:
        """Note that a batch has ended. ``unexecuted`` lists its jobs that have no reply."""
        raise NotImplementedError


class TransactionBatch(ScheduledBatch):
    """One transaction of a router, with its attempts. :meth:`advance` starts it."""

    def __init__(self, driver: BatchDriver, jobs: list[Job], was_held: bool) -> None:
        is_read_only = all(job.is_read_only for job in jobs)
        masters = driver.read_masters if is_read_only else driver.masters
        super().__init__(masters.dispatcher.engine.ended_ns, masters.round_trip_ns)
        self.jobs = jobs
        self.is_read_only = is_read_only
        self.masters = masters
        self.attempt: Coordinator | None = None
        self.missing = 0  # the number of outstanding replies in the current round
        self.has_conflicted = False
        # The chunks of the long reply to a slow read that a node has run in a child process. Empty
        # until the reply has been fetched.
        self.chunks: list[bytes] = []
        self._driver = driver
        self._dispatcher = driver.masters.dispatcher
        self._began_ns = self._kept_alive_ns = self.created_ns  # both are reset for each attempt
        self._sent_ns = self.created_ns  # when the current round of messages was sent
        self._is_round_trip = False  # False if the round may wait, for example for locks
        self._grace_ms = 0  # not 0 once the batch is known to be slow
        self._commits: list[Request] = []  # messages of the attempt that may have changed something
        self._shortcuts = ALL_SHORTCUTS
        self._known = KnownLocks()
        self._conflicts = 0
        self._received = 0  # the bytes of the current round's long replies so far
        self._is_queued = False  # the attempt is waiting for its turn at the shards
        self._planned = 0  # the number of jobs whose plans this attempt has started
        self._replies: list[bytes] = []  # the replies so far, in the order of `jobs`
        # Reads that have waited for a batch take locks, or else the next one would overtake them.
        is_simple = not was_held and are_simple_reads(self._dispatcher.engine.table, jobs)
        is_quick = is_simple and sum([job.size or job.measure() for job in jobs]) <= MAX_QUICK_BYTES
        self._rounds = self._read() if is_quick else self._run()

    @property
    def is_shared(self) -> bool:
        """Whether the batch has more than one request."""
        return len(self.jobs) > 1 or len(self.jobs[0].followers) > 0

    def uses_locks(self) -> bool:
        return self.attempt is not None

    def is_queued(self) -> bool:
        return self._is_queued

    def conflicts_with(self, locks: Locks) -> bool:
        return self.attempt is not None and self.attempt.conflicts_with(locks)

    def advance(self) -> None:
        """Run the batch until it has to wait for replies, or has ended."""
        engine = self._dispatcher.engine
        if self._is_round_trip:
            self.masters.note_round_trip(engine.ended_ns - self._sent_ns)
        while not self.missing:
            try:
                messages = next(self._rounds, None)
            except Exception:
                self._dispatcher.report_bug()
                self._abort()
                if self._commits or not self.is_shared:
                    self._replies = [INTERNAL_ERROR] * max(self._planned, 1)
                messages = None
            if messages is None:
                self._end()
                return
            self._sent_ns, self._is_round_trip = engine.ended_ns, _is_answered_at_once(messages)
            self.missing, self._received = len(messages) + 1, 0
            for message in messages:
                self._send(message)
            self.missing -= 1

    def tick(self, now_ns: int) -> None:
        """Send heartbeats and keep-alives, so that the nodes do not abort a long attempt."""
        attempt = self.attempt
        if attempt is None or now_ns - self._began_ns <= HEARTBEAT_AGE_NS:
            return
        for node in attempt.list_open_nodes():
            self.masters.send_heartbeat(node)
        if now_ns - self._kept_alive_ns > KEEP_ALIVE_NS:
            self._kept_alive_ns = now_ns
            for message in attempt.keep_alive():
                self.masters.post(message.node, message.argv, None)

    def admit(self, size: int) -> bool:
        """Return whether ``size`` more bytes of the current round's replies may be buffered.

        Replies that together exceed the client's output limit disconnect it. The limit is not
        checked if several clients share the batch, or if no client sees the attempt's replies.
        """
        self._received += size
        if self.attempt is not None and self.attempt.is_private:
            return True
        client = self.jobs[0].client
        return any(job.client is not client for job in self.jobs) or client.admit(self._received)

    def _end(self) -> None:
        # Break the reference cycles: the `Coordinator` and the requests' reply handlers refer back
        # to this batch.
        self.attempt = None
        for request in self._commits:
            request.receiver = None
        jobs, replies = self.jobs, self._replies
        for job in jobs[len(replies) :]:
            job.commits = None
        self._driver.end(self, jobs[len(replies) :])
        if self.chunks and replies[0] is self.chunks[0]:
            jobs[0].finish_in_chunks(self.chunks)
            return
        for at in range(len(replies)):
            jobs[at].finish(replies[at])

    # Running and retrying attempts.

    def _read(self) -> Rounds:
        """Try an optimistic read, and run the transaction if that has no result."""
        read = OptimisticRead(self.jobs[0].context, self.masters, self.masters.reads)
        read.has_several_clients = len(self.entries) > 1
        self._known.counted = read.counted
        self._planned = len(self.jobs)
        keys: list[list[bytes]] = []
        failure: AttemptFailed | None = None
        try:
            self._replies = yield from run_reads(read, self.jobs, keys)
        except NeedsLocks:
            pass
        except NeedsSeparation:
            return
        except AttemptFailed as outage:
            failure = outage
        except StepRefused as refusal:
            self._refuse(refusal.wire)
            return
        if self._replies:
            for used in keys:
                if weight := self._driver.patterns.take_sample(self._sent_ns):
                    self._note_keys(used, weight)
        elif failure is None or (yield from self._prepare_retry(failure, True)):
            yield from self._run()

    def _run(self) -> Rounds:
        queues_first = self.masters.contention.is_high and not self.is_read_only
        while True:
            attempt = self._begin_attempt()
            has_turn, self._is_queued = False, True
            try:
                if queues_first:
                    queues_first = False
                    self._lock_remaining()
                    yield from attempt.wait_for_locks()
                    if self.has_conflicted:
                        self._driver.fill(self)
                elif self._conflicts:
                    yield from attempt.wait_for_locks()
                has_turn, self._is_queued = True, False
                self._configure(attempt)
                yield from self._execute(attempt)
                return
            except (ShortcutFailed, AttemptFailed, StepRefused, OutcomeUnknown) as error:
                failure: Exception = error
            self._abort()
            if isinstance(failure, OutcomeUnknown):
                self._replies = [failure.wire] * self._planned
                return
            self._commits.clear()
            if attempt.was_late:
                self._extend_grace(GRACE_FACTOR * self._measure_attempt() // 1_000_000 + 1)
            if isinstance(failure, ShortcutFailed):
                self._drop_shortcut(failure.shortcut)
            elif isinstance(failure, StepRefused):
                self._refuse(failure.wire)
                return
            elif isinstance(failure, WritesPaused):
                if self.is_shared or not (yield from self._wait_for_writes(failure.node)):
                    return
            elif isinstance(failure, AttemptFailed):
                if not (yield from self._prepare_retry(failure, has_turn)):
                    return

    def _measure_attempt(self) -> int:
        """Return the nanoseconds since the last attempt began."""
        return self._dispatcher.engine.ended_ns - self._began_ns

    def _extend_grace(self, grace_ms: int) -> None:
        self._grace_ms = max(self._grace_ms, min(grace_ms, MAX_GRACE_MS))

    def _wait_for_writes(self, node: object) -> Generator[Round, None, bool]:
        """Wait, holding no locks, until a node is not paused. Return False if the client leaves."""
        job, driver = self.jobs[0], self._driver
        job.request.note_pause()
        # An empty transaction finds that out without disturbing the other shards.
        argv = make_request(self.masters.make_id(), TRY, {}, RELEASE, [], True)
        while True:
            driver.paused += 1
            yield pause(PARKING_DELAY_NS + driver.paused * PAUSED_WRITE_DELAY_NS)
            driver.paused -= 1
            probe = Message(PINNED, node, 0, argv)
            yield [probe]
            connection = job.client.connection
            if job.is_cancelled or connection.input_ended or connection.closed:
                if not job.is_cancelled:
                    job.client.drop_from(job.request)
                self._replies = [DROPPED]
                return False
            if probe.reply != retries.WRITES_PAUSED:
                return True

    def _drop_shortcut(self, shortcut: int) -> None:
        assert self._shortcuts & shortcut, "an attempt has taken a shortcut that had failed before"
        self._shortcuts &= ~shortcut
        if shortcut == INTERLEAVING:
            self._driver.note_out_of_turn(self.jobs[: self._planned])
        self._driver.mispredictions += shortcut == SPECULATION

    def _refuse(self, wire: bytes) -> None:
        # If a job has hung a master, all started jobs fail. If they were retried alone, the job at
        # fault would hang the next master too.
        if wire == RUNAWAY_REQUEST or not self.is_shared:
            self._replies = [wire] * max(self._planned, 1)

    def _prepare_retry(
        self, failure: AttemptFailed, had_turn: bool
    ) -> Generator[Round, None, bool]:
        """Return whether to retry. ``had_turn`` is False if the wait for the locks has failed."""
        self._driver.retries += 1
        self._conflicts += failure.is_conflict
        self.has_conflicted |= failure.is_conflict
        is_brief = failure.is_conflict and had_turn
        is_late = False
        for job in self.jobs:
            # The wait for a shard that has not answered counts towards the timeout.
            since_ns = 0 if failure.is_conflict else self._sent_ns
            is_late |= self._dispatcher.record_failure(job.request, since_ns)
        if self.is_shared:
            if len(self.entries) > 1 and self._is_behind_slow_locks():
                return False  # only the clients whose keys are locked should wait
            if self._known.has_read_only_shard:
                # That shard is released first, and a node's script could take more locks
                # afterwards.
                self._shortcuts &= ~DELEGATION
            return is_brief and self._conflicts < MAX_CONFLICTS and not is_late
        if isinstance(failure, ShardDown) and not self._shortcuts & SPECULATION:
            self._replies = [TIMED_OUT]
            return False
        if not is_brief and self._shortcuts & SPECULATION:
            # A wrong prediction may be the only reason why a script needs the unavailable key.
            self._shortcuts &= ~SPECULATION
            self._known = KnownLocks()
        if is_brief and (self._conflicts >= MAX_CONFLICTS or self._is_last_chance()):
            self._known.shards = {slot: True for slot, _ in self._dispatcher.slots.masters()}
        if not failure.is_conflict or self._conflicts > MAX_IMMEDIATE_RETRIES:
            self._dispatcher.slots.refresh_soon()
            yield pause(RETRY_DELAY_NS)
        if error := self._check_retry(self.jobs[0], failure):
            self._replies = [error]
        return not error

    def _is_behind_slow_locks(self) -> bool:
        return self.is_read_only and self.masters.lock_wait_ns > MAX_USUAL_WAIT_NS

    def _is_last_chance(self) -> bool:
        """Return whether a long job would miss its deadline if the next attempt failed too."""
        duration_ns = self._measure_attempt()
        left_ns = self.jobs[0].request.retry.deadline - self._dispatcher.engine.ended_ns
        return duration_ns > COORDINATOR_TIMEOUT_NS and left_ns < 2 * duration_ns

    def _begin_attempt(self) -> Coordinator:
        masters, first = self.masters, self.jobs[0]
        self._began_ns = self._kept_alive_ns = self._dispatcher.engine.ended_ns
        self._planned = 0
        self.attempt = Coordinator(first.context, masters, masters.make_id(), self._known)
        self.attempt.grace_ms = self._grace_ms
        return self.attempt

    def _configure(self, attempt: Coordinator) -> None:
        size = sum([job.size or job.measure() for job in self.jobs])
        if size > MAX_QUICK_BYTES:
            self._extend_grace(size // GRACE_BYTES_PER_MS)
        attempt.grace_ms = self._grace_ms
        is_far = self.masters.round_trip_ns > MAX_QUICK_ROUND_TRIP_NS
        attempt.locks_first = is_far or self._grace_ms > 0
        attempt.is_shared = self.is_shared
        # A refusal dissolves a shared batch, and each job then runs with its own client's limit.
        limit = self._dispatcher.engine.output_limits.find_client_limit(self.jobs[0].client.session)
        attempt.room = limit and max(limit, MIN_ROOM_BYTES)
        attempt.shortcuts = self._shortcuts if self.is_shared else self._shortcuts & ~INTERLEAVING
        attempt.may_offload = all(job.is_read for job in self.jobs)
        if self.is_shared:
            attempt.on_first_round.append(self._lock_remaining)

    def _lock_remaining(self) -> None:
        """Add the locks of the jobs that have not started yet to the attempt's first lock request.

        A conflict is then found early, and the next attempt queues for all of them.
        """
        assert self.attempt is not None
        for job in self.jobs[self._planned :]:
            for slot, is_exclusive in job.find_locks().items():
                self.attempt.lock(slot, is_exclusive)

    def _execute(self, attempt: Coordinator) -> Rounds:
        engine = self._dispatcher.engine
        began_ns = engine.ended_ns
        plans: list[RunningPlan] = []
        turn = 0
        samples: list[tuple[RunningPlan, int]] = []  # the sampled plans and their weights
        interleaving = Interleaving(attempt) if attempt.shortcuts & INTERLEAVING else None
        try:
            for job in self.jobs:
                while interleaving is not None and interleaving.must_wait(job):
                    yield from interleaving.advance()
                limit_ns = MAX_PLANNING_ROUND_TRIPS * self.masters.round_trip_ns
                if engine.ended_ns - began_ns > min(limit_ns, MAX_PLANNING_NS):
                    break
                job.commits = self._commits
                home_slot = self._dispatcher.slots.find_live_slot(job.client.home_slot)
                weight = self._driver.patterns.take_sample(engine.ended_ns)
                running = RunningPlan(job, turn, home_slot, weight > 0)
                turn += 1 + len(job.followers)
                plans.append(running)
                if weight:
                    samples.append((running, weight))
                self._planned += 1
                if interleaving is None:
                    finish = yield from running.enter(attempt)
                    running.end(finish)
                else:
                    yield from interleaving.start(running)
            if interleaving is not None:
                yield from interleaving.drain()
        finally:
            if interleaving is not None:
                interleaving.close()
        attempt.on_first_round.clear()
        if self._has_cancelled_job():
            raise StepRefused(DROPPED)
        yield from attempt.finish()
        self._replies = [running.make_reply() for running in plans]
        for running, weight in samples:
            self._note_keys(running.keys or [], weight)

    def _note_keys(self, keys: list[bytes], weight: int) -> None:
        owners = self._dispatcher.slots.owners
        slots = {key_slot(key) for key in keys}
        if len({owners[slot] for slot in slots}) > 1:
            self._driver.patterns.add(keys, weight)
            self._driver.affinity.add(slots, weight)

    def _has_cancelled_job(self) -> bool:
        return any(job.is_cancelled for job in self.jobs)

    def _check_retry(self, job: Job, failure: AttemptFailed) -> bytes:
        """Return the error that ends a single job after a failed attempt, or b"" to retry."""
        dispatcher = self._dispatcher
        client = job.client
        waited_ns = dispatcher.engine.ended_ns - self.created_ns
        if job.is_cancelled:
            return DROPPED
        if failure.is_conflict:
            # The timeout counts from the first failure, because a script may have run for a long
            # time before it met the conflict.
            is_late = dispatcher.record_failure(job.request)
            return TIMED_OUT if is_late and waited_ns > MIN_CONFLICT_TIMEOUT_NS else b""
        if dispatcher.slots.refusal:
            return dispatcher.slots.refusal
        job.request.note_held()
        connection = client.connection
        if (connection.input_ended or connection.closed) and waited_ns > HEARTBEAT_AGE_NS:
            # The client has closed its connection. It has probably timed out and will resend the
            # request.
            client.drop_from(job.request)
            return DROPPED
        return (failure.wire or TIMED_OUT) if dispatcher.record_failure(job.request) else b""

    def _abort(self) -> None:
        if self.attempt is not None:
            for message in self.attempt.abort():
                self.masters.post(message.node, message.argv, None)
            self.attempt = None

    # Sending an attempt's messages.

    def _send(self, message: Message) -> None:
        if self.masters.holds and message.argv[MODE_INDEX : MODE_INDEX + 1] == [TRY]:
            for node, waiting in self.masters.holds.values():
                if node is message.node:
                    waiting.append(partial(self._send, message))
                    return
        delivery = _Delivery(self, message)
        if message.delivery == PINNED:
            self.masters.post(message.node, message.argv, delivery)
        elif message.delivery == YIELD:
            self._driver.start(partial(_continue_later, delivery))
        elif message.delivery == CLAIM:
            self._claim(delivery)
        elif not self._commits and self._has_cancelled_job():
            delivery.finish(DROPPED)
        elif message.delivery in (PREPARING, COMMITTING):
            self._commits.append(self.masters.send_logged(message, delivery))
        else:
            self._send_directly(delivery)

    def _claim(self, delivery: _Delivery) -> None:
        message = delivery.message
        assert isinstance(message.node, UpstreamNode)
        request = self._dispatcher.make([], message.slot, True, self.jobs[0].client)
        request.pinned = True
        request.receiver = delivery
        self.masters.pool.open(message.node).take_ticket(request, message.argv[0], [])

    def _send_directly(self, delivery: _Delivery) -> None:
        assert not self.is_shared
        dispatcher, message = self._dispatcher, delivery.message
        client, context = self.jobs[0].client, message.context
        assert context is not None
        request = dispatcher.make(message.argv, message.slot, False, client)
        request.identity = Identity(client.login, context.protocol, context.db, context.modes)
        request.receiver = delivery
        self._commits.append(request)
        dispatcher.send(dispatcher.shared, request)


class _Delivery(Receiver):
    """Receives the reply to one message, and advances the batch after a round's last reply."""

    def __init__(self, batch: TransactionBatch, message: Message) -> None:
        self.batch = batch
        self.message = message
        self._size = 0  # of the reply so far

    def take(self, request: Request, wire: bytes) -> None:
        batch, message = self.batch, self.message
        message.origin = batch.masters.dispatcher.origin.run_id
        # DISCARDED means that the client was disconnected and the reply dropped, so the request's
        # outcome is unknown.
        if wire == DISCARDED:
            for job in batch.jobs:
                job.is_cancelled = True
            wire = UNBOUND
        if message.delivery == PINNED and wire.startswith((READY, QUEUED), 4):
            self._wait_for_turn(wire)
        else:
            self.finish(wire)

    def _wait_for_turn(self, wire: bytes) -> None:
        batch, masters = self.batch, self.batch.masters
        items = split_response(wire)
        now_ns = masters.dispatcher.engine.clock.monotonic_ns()
        masters.contention.note_ticket(int(items[FIRST_REPLY][1:-2]), now_ns)
        if items[0] == READY:
            masters.note_lock_wait(0)
            self.finish(wire)
            return
        batch.has_conflicted = True
        shared_ns = max(
            MAX_SHARED_LOCK_WAIT_ROUND_TRIPS * masters.round_trip_ns,
            MAX_SHARED_LOCK_WAITS * masters.lock_wait_ns,
        )
        timeout_ns = min(shared_ns, MAX_LOCK_WAIT_NS) if batch.is_shared else MAX_LOCK_WAIT_NS
        masters.wait_for_grant(self.message, wire, self.finish, timeout_ns)

    def take_chunks(self, request: Request, chunks: list[bytes]) -> None:
        if self.message.delivery == CLAIM:
            self.batch.chunks = chunks
            self.take(request, chunks[0])
        else:
            self.take(request, b"".join(chunks))

    def admit(self, size: int) -> bool:
        growth, self._size = max(size - self._size, 0), size
        # Only the reply to a PREPARE or a COMMIT tells whether the transaction has committed.
        return self.message.delivery in (PREPARING, COMMITTING) or self.batch.admit(growth)

    def list_calls(self) -> list[ForwardedCall]:
        requests: list[Request] = []
        for job in self.batch.jobs:
            requests += [job.request, *[follower.request for follower in job.followers]]
        return [request.call for request in requests if request.call is not None]

    def finish(self, wire: bytes) -> None:
        self.message.reply = wire
        batch = self.batch
        batch.missing -= 1
        if not batch.missing:
            batch.advance()


def _is_answered_at_once(messages: Round) -> bool:
    return (
        len(messages) > 0
        and messages[0].delivery in (PINNED, PREPARING)
        and messages[0].argv[3] != WAIT
    )


async def _continue_later(delivery: _Delivery) -> None:
    await trio.sleep(delivery.message.delay_ns / 1e9)
    dispatcher = delivery.batch.masters.dispatcher
    dispatcher.engine.refresh()
    delivery.finish(b"")
    # Send the buffered requests. The event loop does that after it handles input, but not after
    # this task.
    dispatcher.flush()
