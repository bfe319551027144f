"""Delays a batch until the clients of the last one have sent their next requests.

Busy clients otherwise fall into two groups, each of which waits while the other's batch runs.
Merged into one group, the clients need half as many commits, and wait only for each other's
requests to arrive. PostgreSQL's ``commit_delay`` and Kafka's ``linger.ms`` have the same purpose.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.cluster.transactions.protocol.locks import Locks, share_a_lock

if TYPE_CHECKING:
    from sentrio.cluster.router.execution.job import Job
    from sentrio.node.server.event_loop import EventLoop

MIN_CLIENTS: Final = 4  # with fewer clients, delaying a batch gains too little
# The longest delay of a batch. The delay is also limited to the duration of the previous batch.
MAX_LINGER_NS: Final = 4_000_000
# How many batches start without delay after a wait in which fewer than half of the clients sent
# another request.
SKIPPED_BATCHES: Final = 32


class HotKeyLinger:
    """Keeps the ``jobs`` for a hot key until the clients of its last batch of scripts are back.

    Such a batch takes several round trips, so it pays to wait for a whole round trip to the
    ``clients``. That is too long for :class:`Linger`, which also delays the jobs for other keys.
    """

    def __init__(self, ended: list[Job], jobs: list[Job]) -> None:
        self.jobs = jobs
        self._locks: Locks = (jobs or ended)[0].find_locks()
        self.clients = {job.client for job in ended if share_a_lock(self._locks, job.find_locks())}

    def try_to_add(self, job: Job) -> bool:
        """Note a new job, and keep it if it needs the same keys. Return whether it was kept."""
        self.clients.discard(job.client)
        is_kept = share_a_lock(self._locks, job.find_locks())
        if is_kept:
            self.jobs.append(job)
        return is_kept


class Linger:
    """Briefly delays the next batch of transactions, so that more jobs can join it.

    All times come from the monotonic clock.
    """

    def __init__(self, loop: EventLoop) -> None:
        self._loop = loop
        self._queued = 0  # jobs that were in the queue when the last batch ended
        self._clients = 0  # how many clients the last batch had; 0 if the next starts at once
        self._until_ns = 0
        self._is_waiting = self._is_expecting = False
        self._overlap_ns = 0  # when the next batch may overlap a running one; 0 if none waits
        self._skipped = 0  # how many more batches start without delay

    def note_end(self, clients: int, queued: int, began_ns: int, now_ns: int) -> None:
        """Note that a batch with ``clients`` clients has ended, with ``queued`` jobs waiting.

        The next batch may then wait for one more job from each of these clients.
        """
        self._overlap_ns = 0
        self._is_expecting = False
        if self._skipped:
            self._skipped -= 1
        elif clients + queued >= MIN_CLIENTS:
            self._clients = clients
            self._queued = queued
            self._until_ns = now_ns + min(now_ns - began_ns, MAX_LINGER_NS)

    def expects_batch(self, now_ns: int) -> bool:
        """Return whether the next batch is imminent, so that the last COMMITs should go with it.

        That halves the messages that wake each master and its replicas. After True, the event loop
        soon flushes the dispatcher again.
        """
        if not self._clients or now_ns >= self._until_ns:
            return False
        if not self._is_expecting:
            self._is_expecting = True
            self._loop.linger()
        return self._loop.is_lingering

    def may_overlap(self, now_ns: int) -> bool:
        """Return whether the next batch should start although the last one is still running.

        While input keeps arriving, the processors are the limit, and larger batches help most. A
        millisecond of silence means that the running batch waits for the network or for a disk.
        """
        loop = self._loop
        if not self._overlap_ns:
            self._overlap_ns = now_ns + MAX_LINGER_NS
            loop.linger()
        if loop.is_lingering and now_ns < self._overlap_ns:
            return False
        self._overlap_ns = 0
        loop.is_lingering = False
        return True

    def must_wait(self, queued: int, now_ns: int) -> bool:
        """Return whether to wait for more jobs to join the next batch.

        If so, the event loop soon flushes the dispatcher again, and this check is repeated.
        """
        if not self._clients:
            return False
        loop = self._loop
        returned = queued - self._queued
        if returned < self._clients and now_ns < self._until_ns:
            if not self._is_waiting:
                self._is_waiting = True
                loop.linger()
            if loop.is_lingering:
                return True
        if self._is_waiting and 2 * returned < self._clients:
            self._skipped = SKIPPED_BATCHES
        self._is_waiting = loop.is_lingering = False
        self._clients = 0
        return False
