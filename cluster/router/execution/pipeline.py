"""Turns a request, and those that its client has pipelined behind it, into jobs for one batch."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.router.client import Client
from sentrio.cluster.router.execution.interleaving import CautiousScripts
from sentrio.cluster.router.execution.job import Job, PipelinedRequest
from sentrio.cluster.router.execution.scheduler import (
    MAX_BATCH_BYTES,
    OTHER_READS,
    READS,
    QueueEntry,
)
from sentrio.cluster.router.planning.planner import Planner, is_one_step, is_script
from sentrio.cluster.router.upstream.request import Request
from sentrio.cluster.transactions.protocol.locks import SLOT_MASK, Locks, add_lock
from sentrio.node.engine.command import FAST, MAY_REPLICATE, READONLY, WRITE, Command

REQUEST_BYTES: Final = 256  # what each request counts besides its arguments
UNKNOWN_SHARDS: Final = "unknown"  # stands for the shards of keys that are not declared


class JobFactory:
    """Makes the job for a client's request."""

    def __init__(self, planner: Planner) -> None:
        self.planner = planner
        self.cautious = CautiousScripts()

    def make(self, request: Request) -> Job:
        """Return a job without followers."""
        client = request.sender
        assert isinstance(client, Client)
        table, group = client.dispatcher.engine.table, request.group
        if group is not None and group.make_plan is not None:
            job = Job(client, request, group.make_plan)
            job.is_read_only = all(
                _changes_nothing(table.find(argv)) for argv in group.requests[1:-1] if argv
            )
            return job
        command = table.find(request.argv)
        assert type(command) is Command
        job = Job(client, request, self.planner.bind(command, request.argv))
        job.command, job.is_read_only = command, _is_read_only(command)
        if is_script(command):
            job.is_script = True
            job.is_optimistic = self.cautious.admit(request.argv)
        elif job.is_read_only:
            job.is_read = len(command.spec.keys) > 0
            job.may_be_slow = job.is_read and not command.flags & FAST
        return job


def _is_read_only(command: object) -> bool:
    return type(command) is Command and command.flags & (READONLY | MAY_REPLICATE) == READONLY


def _changes_nothing(command: object) -> bool:
    """Return whether a transaction's command is a read, or uses no data, as PING and SELECT."""
    if type(command) is Command and command.flags & (FAST | WRITE | MAY_REPLICATE) == FAST:
        return True
    return _is_read_only(command)


class JobPipeline(QueueEntry):
    """Consecutive ``jobs`` of one client, the first of which waits for no earlier request.

    A read that may be slow shares a batch only with other reads, because a node can keep such a
    read off its event loop only in a batch without writes.
    """

    def __init__(self, factory: JobFactory, first: Job) -> None:
        super().__init__()
        self.jobs = [first]
        self._factory = factory
        self._last = first.request
        self._is_closed = False  # the request behind `_last` must run in another batch
        self._locks: Locks | None = None
        self.size = first.size = first.measure() + REQUEST_BYTES
        self._classify()

    def refresh(self) -> None:
        size = self.size
        while not self._is_closed and self.size < MAX_BATCH_BYTES:
            request = self._last.later
            if request is None:
                break
            if request.may_share and (self._try_to_follow(request) or self._try_to_add(request)):
                self._last = request
                self._locks = None
            else:
                self._is_closed = True
        if self.size > size:
            self._classify()

    def _classify(self) -> None:
        self.is_read_only = all(job.is_read_only for job in self.jobs)
        if self.is_read_only:
            self.kind = READS if self.jobs[0].is_read else OTHER_READS
        else:
            owners = self.jobs[0].client.dispatcher.slots.owners
            shards: set[object] = {owners[lock & SLOT_MASK] for lock in self.find_locks()}
            if any(job.has_undeclared_keys for job in self.jobs):
                shards.add(UNKNOWN_SHARDS)
            self.kind = frozenset(shards)

    def find_locks(self) -> Locks:
        if len(self.jobs) == 1:
            return self.jobs[0].find_locks()
        if self._locks is None:
            self._locks = {}
            for job in self.jobs:
                for lock, is_exclusive in job.find_locks().items():
                    add_lock(self._locks, lock, is_exclusive)
        return self._locks

    def unlink(self) -> None:
        """Keep each job's reply from sending the next job, since the batch runs them all."""
        for job in self.jobs[:-1]:
            last = job.followers[-1].request if job.followers else job.request
            last.later = None

    def _try_to_follow(self, request: Request) -> bool:
        """Add a simple request to the last job. Return whether that was possible."""
        job = self.jobs[-1]
        if job.may_be_slow or job.is_script or job.request.is_distributed:
            return False
        if request.group is not None:
            return False
        command = job.client.dispatcher.engine.table.find(request.argv)
        if type(command) is not Command or not is_one_step(command):
            return False
        is_write = command.flags & WRITE != 0
        if is_write and len(self.jobs) > 1 and self.jobs[0].is_read:
            return False
        job.add_follower(PipelinedRequest(request, is_write, command.traits))
        size = REQUEST_BYTES
        for word in request.argv:
            size += len(word)
        job.size += size
        self.size += size
        return True

    def _try_to_add(self, request: Request) -> bool:
        """Add a job for a request. Return whether that was possible."""
        job = self._factory.make(request)
        is_unfit = not job.is_read if self.jobs[0].is_read else job.may_be_slow
        if is_unfit:
            return False
        job.size = job.measure() + REQUEST_BYTES
        self.size += job.size
        self.jobs.append(job)
        return True
