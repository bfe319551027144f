"""Groups the requests that need a transaction into batches.

The jobs that arrive at about the same time form a batch (:mod:`.linger`), and batches overlap. A
job that needs a running batch's locks is held back until that batch ends. So a router's own
transactions do not compete for locks, and the batches for a hot key grow with its load.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from sentrio.cluster.router.client import Client
from sentrio.cluster.router.execution.batch import MAX_LOCK_WAIT_NS, BatchDriver, TransactionBatch
from sentrio.cluster.router.execution.job import Job, PipelinedRequest
from sentrio.cluster.router.execution.linger import (
    MIN_CLIENTS,
    SKIPPED_BATCHES,
    HotKeyLinger,
    Linger,
)
from sentrio.cluster.router.execution.masters import Masters
from sentrio.cluster.router.planning.planner import Planner, is_one_step, is_script
from sentrio.cluster.router.planning.scripts import identify_script
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.errors import DROPPED
from sentrio.cluster.router.upstream.request import Callback, Request
from sentrio.cluster.transactions.protocol.locks import add_lock, share_a_lock
from sentrio.node.engine.command import FAST, MAY_REPLICATE, READONLY, WRITE, Command

# The limit for the arguments of all jobs in a batch, which runs as one transaction. The last job
# may exceed the limit.
MAX_BATCH_BYTES: Final = 512 * 1024
REQUEST_BYTES: Final = 256  # what each request counts besides its arguments
# A batch costs each of its shards about the same, however few jobs it has. So no batch starts while
# the running ones have this many parts at shards, and batches grow when the shards are slow.
MAX_RUNNING_PARTS: Final = 12
MAX_RUNNING_ROUND_TRIPS: Final = 3  # an older batch may be stuck, so its parts do not count
# Scripts may meet at keys that they do not declare. For this long after such a conflict, each batch
# waits for the previous one, but at most for MAX_DELAY_NS.
SERIAL_PERIOD_NS: Final = 1_000_000_000
MAX_DELAY_NS: Final = 20_000_000
MAX_HOLD_NS: Final = MAX_LOCK_WAIT_NS  # how long a batch may hold back jobs that need its locks
# How often a job may join another batch after its batch has failed and was dissolved (see
# `batch.py`). After that, the job runs alone, since it may be the job that makes the batches fail.
MAX_REGROUPINGS: Final = 2
# Interleaved scripts must appear to run one after the other (`interleaving.py`). A script that
# breaks this serial order twice within this many runs is not interleaved with conflicting requests
# for about as many further runs. A single violation may be chance: two of its keys may have hashed
# to the same slot.
CAUTIOUS_RUNS: Final = 2_000
MAX_CAUTIOUS_SCRIPTS: Final = 10_000


class Coordination(BatchDriver):
    """Schedules the transactions of one router. ``start`` spawns a task.

    ``batches`` holds the running batches. ``executed`` counts the jobs that have got a reply from a
    batch, and ``committed`` counts the batches that have produced a reply.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        planner: Planner,
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        super().__init__(Masters(dispatcher), start)
        self.dispatcher = dispatcher
        self.batches: dict[TransactionBatch, None] = {}
        self.executed = self.committed = 0
        self._planner = planner
        # The jobs for the next batches. None of them has to wait for an earlier request of its
        # client.
        self._queue: deque[Job] = deque()
        # A counter for each script (`identify_script`) whose interleaved run did not match a serial
        # order. Each such violation raises the counter, and each run lowers it. While the counter
        # is above CAUTIOUS_RUNS, the script is not interleaved with requests for the same keys.
        self._cautious: dict[int, int] = {}
        # The running batch that delays the queued jobs.
        self._current: TransactionBatch | None = None
        self._serial_until_ns = 0
        self._linger = Linger(dispatcher.loop)
        self._hot: HotKeyLinger | None = None
        self._hot_skips = 0  # how many more batches end without such a wait
        dispatcher.distribute = self._distribute
        dispatcher.before_flush = self._flush

    def count_jobs(self) -> int:
        """Return how many jobs are running or queued."""
        queued = len(self._queue) + (0 if self._hot is None else len(self._hot.jobs))
        return queued + sum([len(each.jobs + each.held_back) for each in self.batches])

    def submit(
        self, client: Client, command: Command, argv: list[bytes], on_end: Callable[[bytes], None]
    ) -> Job:
        """Execute a command for a blocked client, and call ``on_end`` with the encoded reply."""
        request = self.dispatcher.make(argv, client.home_slot, False, client)
        request.receiver = Callback(on_end)
        request.is_distributed = request.may_share = True
        job = Job(client, request, self._planner.bind(command, argv))
        self._enqueue(job)
        return job

    def tick(self, now_ns: int) -> None:
        """Keep long transactions alive, time out waits for locks, and start an overdue batch."""
        for batch in self.batches:
            batch.tick(now_ns)
            if not self._may_hold_back(batch):
                for job in batch.held_back:
                    # The job has waited for locks in vain, and other batches may hold it again.
                    self.dispatcher.record_failure(job.request)
                self._release(batch)
        self.masters.tick(now_ns)
        self.dispatcher.flush()

    # Creating and queueing jobs.

    def _distribute(self, request: Request) -> None:
        self._enqueue(self._make_job(request))

    def _make_job(self, request: Request) -> Job:
        client = request.sender
        assert isinstance(client, Client)
        if request.make_plan is not None:
            return Job(client, request, request.make_plan)
        command = self.dispatcher.engine.table.find(request.argv)
        assert type(command) is Command
        job = Job(client, request, self._planner.bind(command, request.argv))
        if is_script(command):
            job.is_script = True
            job.is_optimistic = self._is_optimistic(request.argv)
        elif command.flags & READONLY and not command.flags & MAY_REPLICATE:
            job.is_read = len(command.spec.keys) > 0
            job.may_be_slow = job.is_read and not command.flags & FAST
        return job

    def note_out_of_turn(self, jobs: list[Job]) -> None:
        if len(self._cautious) >= MAX_CAUTIOUS_SCRIPTS:
            self._cautious = {}
        for script in {identify_script(job.request.argv) for job in jobs if job.is_optimistic}:
            self._cautious[script] = (
                min(self._cautious.get(script, 0), CAUTIOUS_RUNS) + CAUTIOUS_RUNS
            )

    def _is_optimistic(self, argv: list[bytes]) -> bool:
        if not self._cautious:
            return True
        script = identify_script(argv)
        runs = self._cautious.pop(script, 0)
        if runs > 1:
            self._cautious[script] = runs - 1
        return runs <= CAUTIOUS_RUNS

    def _enqueue(self, job: Job) -> None:
        if job.request.may_share:
            hot = self._hot
            if hot is None or not hot.try_to_add(job):
                self._queue.append(job)
            if hot is not None and not hot.clients:
                self._end_hot_linger(hot)
        else:
            self._start(TransactionBatch(self, [job]))

    # Forming and starting batches.

    def _start(self, batch: TransactionBatch) -> None:
        self.batches[batch] = None
        batch.advance()

    def _flush(self) -> None:
        """Add to the requests that the dispatcher is about to send to the nodes."""
        now_ns = self.dispatcher.engine.ended_ns
        self._start_next(now_ns)
        if self.masters.commits:
            self.masters.send_commits(only_needed=self._linger.expects_batch(now_ns))

    def _start_next(self, now_ns: int) -> None:
        """Start the next batch, unless it is better to wait for more jobs."""
        while self._queue and self._has_room(now_ns):
            current = self._current
            if current is not None and now_ns - current.created_ns < MAX_DELAY_NS:
                if now_ns < self._serial_until_ns or not self._linger.may_overlap(now_ns):
                    return
            if self._linger.must_wait(len(self._queue), now_ns):
                return
            jobs: list[Job] = []
            self._take_jobs(jobs)
            if len(jobs) == 1 and not (jobs[0].request.is_distributed or jobs[0].followers):
                # No other request has joined this one in the batch, so sending it straight to its
                # node is faster than a transaction.
                jobs[0].request.may_share = False
                jobs[0].client.proceed(jobs[0].request)
            elif jobs:
                self._current = TransactionBatch(self, jobs)
                self._start(self._current)

    def _has_room(self, now_ns: int) -> bool:
        since_ns = now_ns - MAX_RUNNING_ROUND_TRIPS * self.masters.round_trip_ns
        parts = 0
        for batch in self.batches:
            if batch.created_ns > since_ns and batch.attempt is not None:
                parts += len(batch.attempt.shards) if batch.jobs[0].request.may_share else 0
        return parts < MAX_RUNNING_PARTS

    def fill(self, batch: TransactionBatch) -> None:
        if batch.jobs[0].request.may_share:
            self._release(batch)
            del self.batches[batch]  # so that it does not hold the same jobs back again
            self._take_jobs(batch.jobs)
            self.batches[batch] = None

    def _take_jobs(self, jobs: list[Job]) -> None:
        """Move queued jobs to a batch's ``jobs``, along with the requests pipelined behind them.

        A read that may be slow shares a batch only with other reads, because a node can keep such a
        read off its event loop only in a batch without writes. Other reads share a batch with
        writes only if they are pipelined behind a write.
        """
        queue = self._queue
        skipped: list[Job] = []
        size = sum([job.size for job in jobs])
        while queue and size < MAX_BATCH_BYTES:
            job = queue.popleft()
            if job.is_cancelled:
                job.finish(DROPPED)
                continue
            self._add_followers(job, MAX_BATCH_BYTES - size)
            if jobs and job.is_read != jobs[0].is_read:
                skipped.append(job)
                continue
            if self._try_to_hold_back(job):
                continue
            while True:
                jobs.append(job)
                size += job.size
                last = job.followers[-1].request if job.followers else job.request
                if last.later is None or not last.later.may_share or size >= MAX_BATCH_BYTES:
                    break
                job = self._make_job(last.later)
                self._add_followers(job, MAX_BATCH_BYTES - size)
                is_unfit = not job.is_read if jobs[0].is_read else job.may_be_slow
                if is_unfit or self._find_conflict(job) is not None:
                    break
                last.later = None
        queue.extendleft(reversed(skipped))

    def _add_followers(self, job: Job, room: int) -> None:
        """Give a job the simple requests behind it, up to ``room`` bytes, and set its size."""
        table = self.dispatcher.engine.table
        size = job.measure() + REQUEST_BYTES
        followers: list[PipelinedRequest] = []
        request = (
            None
            if job.may_be_slow or job.request.is_distributed or job.is_script
            else job.request.later
        )
        while request is not None and request.may_share and request.group is None and size < room:
            command = table.find(request.argv)
            if type(command) is not Command or not is_one_step(command):
                break
            is_write = command.flags & WRITE != 0
            job.is_read = job.is_read and not is_write
            followers.append(PipelinedRequest(request, is_write, command.traits))
            size += REQUEST_BYTES
            for word in request.argv:
                size += len(word)
            request = request.later
        job.set_followers(followers)
        job.size = size

    def _may_hold_back(self, batch: TransactionBatch) -> bool:
        age_ns = self.dispatcher.engine.ended_ns - batch.created_ns
        return batch.attempt is not None and age_ns < MAX_HOLD_NS

    def _find_conflict(self, job: Job) -> TransactionBatch | None:
        """Return a running batch whose locks a job needs."""
        for batch in reversed(self.batches):
            attempt = batch.attempt
            if attempt is not None and self._may_hold_back(batch):
                locks = job.find_locks()
                if attempt.conflicts_with(locks) or (
                    batch.reserved and share_a_lock(batch.reserved, locks)
                ):
                    return batch
        return None

    def _try_to_hold_back(self, job: Job) -> bool:
        """Hold a job back if it needs a running batch's locks. Return whether it was held."""
        batch = self._find_conflict(job)
        if batch is None:
            return False
        batch.held_back.append(job)
        job.holds += 1
        if job.holds > 1:
            for lock, is_exclusive in job.find_locks().items():
                add_lock(batch.reserved, lock, is_exclusive)
        return True

    def _release(self, batch: TransactionBatch) -> None:
        """Return the jobs that a batch has held back to the head of the queue."""
        if batch.held_back:
            self._queue.extendleft(reversed(batch.held_back))
            batch.held_back = []

    def _begin_hot_linger(self, batch: TransactionBatch, now_ns: int) -> None:
        if self._hot_skips:
            self._hot_skips -= 1
        elif self._hot is None:
            hot = HotKeyLinger(batch.jobs, batch.held_back)
            if hot.clients and len(hot.clients) + len(hot.jobs) >= MIN_CLIENTS:
                self._hot, batch.held_back = hot, []
                delay_ns = min((now_ns - batch.created_ns) // 3, MAX_DELAY_NS)
                self.start(partial(self._time_out, hot, len(hot.clients), delay_ns))

    async def _time_out(self, hot: HotKeyLinger, clients: int, delay_ns: int) -> None:
        await trio.sleep(delay_ns / 1e9)
        if self._hot is hot:
            if 2 * len(hot.clients) > clients:
                self._hot_skips = SKIPPED_BATCHES
            self.dispatcher.engine.refresh()
            self._end_hot_linger(hot)
            self.dispatcher.flush()

    def _end_hot_linger(self, hot: HotKeyLinger) -> None:
        self._hot = None
        self._queue.extendleft(reversed(hot.jobs))

    def end(self, batch: TransactionBatch, unexecuted: list[Job]) -> None:
        del self.batches[batch]
        now_ns = self.dispatcher.engine.ended_ns
        if not batch.jobs[0].is_read:
            self.masters.contention.note_transaction(batch.has_conflicted)
        if batch.has_conflicted:
            self.masters.send_commits()  # another router may be waiting for the same locks
            if any(job.is_script for job in batch.jobs):
                self._serial_until_ns = now_ns + SERIAL_PERIOD_NS
        if len(unexecuted) < len(batch.jobs) and batch.jobs[0].is_script:
            self._begin_hot_linger(batch, now_ns)
        self._release(batch)
        if self._current is batch:
            self._current = None
            if not unexecuted and self._hot is None:
                clients = len({job.client for job in batch.jobs})
                self._linger.note_end(clients, len(self._queue), batch.created_ns, now_ns)
        executed = len(batch.jobs) - len(unexecuted)
        self.executed += executed + sum([len(job.followers) for job in batch.jobs[:executed]])
        self.committed += executed > 0
        for job in unexecuted:
            request = job.request
            request.may_share = executed > 0
            for follower in job.followers:
                follower.request.may_share = executed > 0
            job.set_followers([])
            if not request.is_distributed or request.find_earlier() is not None:
                job.client.proceed(request)
            elif executed or job.regroupings >= MAX_REGROUPINGS or not self._try_to_hold_back(job):
                self._enqueue(job)
            else:
                # `_try_to_hold_back` has held the job back, because a running batch needs the same
                # locks, such as another job of this failed batch that has restarted alone. Let the
                # job join a batch again afterwards.
                job.regroupings += 1
                request.may_share = True
