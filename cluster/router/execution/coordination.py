"""Passes the requests that need a transaction to the :mod:`.scheduler`, and runs its batches."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from sentrio.cluster.router.client import Client
from sentrio.cluster.router.execution.batch import BatchDriver, TransactionBatch
from sentrio.cluster.router.execution.contention import note_holds
from sentrio.cluster.router.execution.job import Job
from sentrio.cluster.router.execution.masters import Masters
from sentrio.cluster.router.execution.pipeline import JobFactory, JobPipeline
from sentrio.cluster.router.execution.scheduler import MAX_HOLD_NS, QueueEntry, Scheduler
from sentrio.cluster.router.planning.planner import Planner
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.errors import DROPPED
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.request import Callback, Request
from sentrio.cluster.transactions.protocol.locks import SLOT_MASK
from sentrio.node.engine.command import Command

# How often a job may join another batch after its batch has failed and was dissolved (see
# `batch.py`). After that, the job runs alone, since it may be the job that makes the batches fail.
MAX_REGROUPINGS: Final = 2
# A batch of this age may be waiting for a failed master, so its clients may give up.
STUCK_NS: Final = 250_000_000


class Coordination(BatchDriver):
    """Runs the transactions of one router. ``start`` spawns a task.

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
        self._factory = JobFactory(planner)
        self._scheduler = Scheduler()
        dispatcher.on_distribute.append(self._distribute)
        dispatcher.on_flush.append(self._flush)
        dispatcher.slots.on_move.append(self._drop_abandoned)

    def count_jobs(self) -> int:
        """Return how many jobs are running or queued. A queued pipeline counts as one."""
        return len(self._list_jobs())

    def _list_jobs(self) -> list[Job]:
        jobs = [job for batch in self.batches for job in batch.jobs]
        for entry in self._scheduler.list_waiting():
            assert isinstance(entry, JobPipeline)
            jobs.append(entry.jobs[0])
        return jobs

    def submit(
        self, client: Client, command: Command, argv: list[bytes], on_end: Callable[[bytes], None]
    ) -> Job:
        """Execute a command for a blocked client, and call ``on_end`` with the encoded reply."""
        request = self.dispatcher.make(argv, client.home_slot, False, client)
        request.receiver = Callback(on_end)
        request.is_distributed = request.may_share = True
        job = Job(client, request, self._factory.planner.bind(command, argv))
        self._enqueue(job)
        return job

    def tick(self, now_ns: int) -> None:
        """Keep long transactions alive, time out waits for locks, and start an overdue batch."""
        for batch in self.batches:
            batch.tick(now_ns)
            if now_ns - batch.created_ns >= STUCK_NS:
                for job in batch.jobs:
                    job.request.note_held()
                for entry in batch.held:
                    assert isinstance(entry, JobPipeline)
                    entry.jobs[0].request.note_held()
            if now_ns - batch.created_ns >= MAX_HOLD_NS:
                for entry in batch.held:
                    # Start the deadline now, because other stuck batches may hold the entry again.
                    assert isinstance(entry, JobPipeline)
                    self.dispatcher.record_failure(entry.jobs[0].request)
        self._scheduler.tick(now_ns)
        self.masters.tick(now_ns)
        self.read_masters.tick(now_ns)
        self.dispatcher.flush()

    def _drop_abandoned(self, former: UpstreamNode, slots: set[int]) -> None:
        """Drop the jobs that have waited for a new master, if their clients have left meanwhile.

        Such a job may only have queued behind others, so that no attempt of its own has failed.
        """
        if former in self.dispatcher.slots.owners:
            return  # the slots have merely moved
        jobs = self._list_jobs()
        if not any(lock & SLOT_MASK in slots for job in jobs for lock in job.find_locks()):
            return
        for job in jobs:
            client = job.client
            if client.is_held and (client.connection.input_ended or client.connection.closed):
                job.cancel()
                if not client.dropped:
                    client.drop_from(job.request)

    def note_out_of_turn(self, jobs: list[Job]) -> None:
        self._factory.cautious.note_out_of_turn(jobs)

    def fill(self, batch: TransactionBatch) -> None:
        batch.jobs += _take_jobs(self._scheduler.fill(batch, self.dispatcher.engine.ended_ns))

    def end(self, batch: TransactionBatch, unexecuted: list[Job]) -> None:
        del self.batches[batch]
        if batch.held:
            note_holds(batch, self.dispatcher.engine.times, self.dispatcher.engine.ended_ns)
        self._scheduler.end(batch)
        if not batch.is_read_only:
            self.masters.contention.note_transaction(batch.has_conflicted)
        executed = len(batch.jobs) - len(unexecuted)
        for at in range(executed):
            self.executed += 1 + len(batch.jobs[at].followers)
        self.committed += executed > 0
        queued = self._scheduler.count_queued()
        for job in unexecuted:
            self._restart(job, may_share=executed > 0)
        # At the end of the queue, these jobs would be left out of the next batch too.
        self._scheduler.prefer_newest(self._scheduler.count_queued() - queued)

    def _distribute(self, request: Request) -> None:
        self._enqueue(self._factory.make(request))

    def _enqueue(self, job: Job) -> None:
        if job.request.may_share:
            self._scheduler.add(JobPipeline(self._factory, job))
        else:
            self._start([job], [])

    def _start(self, jobs: list[Job], entries: list[QueueEntry]) -> None:
        batch = TransactionBatch(self, jobs, len(entries) > 0 and entries[0].holds > 0)
        self.masters.send_commits()  # they may release locks that the batch needs
        self.batches[batch] = None
        self._scheduler.start(batch, entries)
        batch.advance()

    def _flush(self) -> None:
        """Add to the requests that the dispatcher is about to send to the nodes."""
        scheduler = self._scheduler
        while scheduler.has_work:
            entries = scheduler.take(self.dispatcher.engine.ended_ns)
            if not entries:
                break
            jobs = _take_jobs(entries)
            if len(jobs) == 1 and not (jobs[0].request.is_distributed or jobs[0].followers):
                # No other request has joined this one in the batch, so sending it straight to its
                # node is faster than a transaction.
                jobs[0].request.may_share = False
                jobs[0].client.proceed(jobs[0].request)
            elif jobs:
                self._start(jobs, entries)
        self.masters.send_commits()

    def _restart(self, job: Job, may_share: bool) -> None:
        request = job.request
        request.may_share = may_share
        for follower in job.followers:
            follower.request.may_share = may_share
        job.drop_followers()
        if not request.is_distributed or request.find_earlier() is not None:
            request.retry.script_state = job.script_state  # for the request's next job
            job.client.proceed(request)
        elif may_share or not self._try_to_regroup(job):
            self._enqueue(job)

    def _try_to_regroup(self, job: Job) -> bool:
        """Let a failed batch's job join a later batch, if it has to wait for its locks anyway.

        The jobs for a hot key would otherwise queue at the shards one by one. Later batches would
        time out behind them and fail too, so that the router would never recover.
        """
        if job.regroupings >= MAX_REGROUPINGS:
            return False
        pipeline = JobPipeline(self._factory, job)
        if not self._scheduler.try_to_hold(pipeline, self.dispatcher.engine.ended_ns):
            return False
        job.regroupings += 1
        job.request.may_share = True
        return True


def _take_jobs(entries: list[QueueEntry]) -> list[Job]:
    """Return the jobs to run, and answer those that were cancelled while they waited."""
    jobs: list[Job] = []
    for entry in entries:
        assert isinstance(entry, JobPipeline)
        if entry.jobs[0].is_cancelled:
            entry.jobs[0].finish(DROPPED)
        else:
            entry.unlink()
            jobs += entry.jobs
    return jobs
