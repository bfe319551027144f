"""Finds out what became of the requests on a broken connection.

The shard that the connection led to has recorded the replies to its writes. The router asks that
shard's master, which may be a new one, and holds the requests' slots until it has the answer. A
request with a completion record gets the recorded reply. A request without a record was not
executed, and is sent again. If the shard has discarded the records, or has no master within
``router-timeout``, the reply is UNCONFIRMED.

One request must not end a whole shard. So it is not resent if its dying master has named it, or if
it was in flight at the deaths of two (:mod:`.deaths`).

The reply to a write, its *completion record*, is replicated atomically with the write. If a master
dies before it answers an INCR, its successor has both the increment and the reply, or neither. The
router asks which, and so never repeats a write. The idea is from RIFL (SOSP 2015), but requests
carry no IDs.

The protocol
============

1. **Open.** The router starts each connection with `CLUSTER COMPLETIONS OPEN`, and the master logs
   a new *stream*. Both sides count the stream's replies, so an index identifies a request. A change
   of the node's role ends the stream.
2. **Record.** The master logs changes and replies as one transaction,
   `MULTI … ECHO sentrio-completions:<records> EXEC`, which Redis can execute too
   (`node/engine/recording.py`). The reply to a write that changed nothing is logged only if a
   change follows.
3. **Acknowledge.** After 512 replies, 256 kB or an idle second, the router lets the shard free the
   records. Until then, they count towards `maxmemory-clients`.
4. **Recover.** When a connection breaks or a reply is UNCONFIRMED, the router holds the affected
   slots and asks the shard's current master (`cluster/router/upstream/recovery.py`). That master
   closes the stream, and returns its records once its log is committed. Requests without a record
   are resent in order.

A read cannot be repeated after a write that its client pipelined behind it, so the router has such
a read's reply logged too.

Requests that end a master
==========================

A master that exits after an exception first pushes the index of the request to its router
(`node/server/fatal_requests.py`). That is the running request. If the batch was already being
logged, it is the batch's only write or, after a MemoryError, its largest. The router recovers as
usual, and replies with an error where it would resend that request. A COMMIT is resent anyway,
because its transaction is decided.

A master that is killed names nothing. So the router also keeps the run IDs of the servers at which
a request was in flight, and gives up once two of them have been replaced
(`cluster/router/upstream/deaths.py`). Ordinary failovers must cause no error, so it spares requests
that were merely waiting:

- A death does not count for a request that the router still held, or whose reply was only late.
- A request of up to 256 kB gets one more attempt if its second master was still heard 100 ms after
  the request was first sent to it.

Forgetting
==========

**The table knows what it has forgotten,** so an evicted record is never mistaken for a request that
did not run. It keeps the index below which each stream's records may be gone, and the highest
serial number of any dropped stream. It starts a new epoch whenever its history might have a gap. No
clock is involved (`cluster/transactions/protocol/completions.py`).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sentrio.cluster.router.encoded import read_items, read_number, read_text
from sentrio.cluster.router.upstream.dispatcher import (
    MAX_CONNECTION_LOSSES,
    Dispatcher,
)
from sentrio.cluster.router.upstream.errors import (
    CONNECTION_KEEPS_CLOSING,
    OVERTAKEN,
    RUNAWAY_REQUEST,
    TWO_MASTERS_LOST,
    UNBOUND,
    UNCERTAIN,
)
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.overtaking import find_overtaken, is_step, may_write
from sentrio.cluster.router.upstream.pool import Pool, Upstream
from sentrio.cluster.router.upstream.request import Callback, Request
from sentrio.cluster.transactions.protocol.completions import (
    ELSEWHERE,
    FOUND,
    UNKNOWN,
    is_complete_from,
    may_have_run,
)
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import QUEUED
from sentrio.node.protocol.retries import DENIALS, NOT_EXECUTED

# Errors from CLUSTER COMPLETIONS FETCH that a retry would not change.
FINAL_ERRORS: Final = (b"-ERR ", b"-REFUSED", b"-NOREPLY", *DENIALS)
# How often the deadlines of newly held requests are started.
FAILURE_INTERVAL_NS: Final = 1_000_000_000

RecordsCallback = Callable[[dict[int, bytes], bool], None]
"""Takes completion records by index, and whether they are all that the router has not received."""


class Recoveries:
    """The recoveries of broken connections that are in progress.

    Once ``Dispatcher.retry_needed`` is set, call :meth:`poll` until it returns False.
    """

    def __init__(self, dispatcher: Dispatcher) -> None:
        self.running: dict[RecordFetch, None] = {}
        self.count = 0  # the total number of recoveries started
        self._dispatcher = dispatcher
        # On a shared connection, CLUSTER COMPLETIONS FETCH could wait behind a request that in turn
        # waits for the replies that the FETCH is to recover.
        self._pool = dispatcher.open_pool()
        self._pool.is_recorded = False

    def begin(self, upstream: Upstream, sent: list[tuple[int, Request]]) -> None:
        """Start recovering a broken connection's in-flight requests.

        ``sent`` pairs each request with the index of its last reply, counted as the node numbers
        the connection's recorded replies.
        """
        self._add(Recovery(self._dispatcher, upstream, sent, self._pool))

    def fetch(self, upstream: Upstream, slot: int, start: int, on_end: RecordsCallback) -> None:
        """Start fetching the records of replies that a node sends without a request."""
        self._add(PushRecovery(self._dispatcher, upstream, slot, start, self._pool, on_end))

    def _add(self, recovery: RecordFetch) -> None:
        self.running[recovery] = None
        self.count += 1
        self._dispatcher.retry_needed.set()

    def poll(self) -> bool:
        """Ask the nodes again. Return whether any recovery is left."""
        for recovery in list(self.running):
            recovery.poll()
            if recovery.has_ended:
                del self.running[recovery]
        if not self.running:
            self._pool.close()
        self._dispatcher.flush()
        return bool(self.running)


class RecordFetch:
    """Fetches the completion records of one broken connection, over ``pool``.

    ``slot`` is one that the connection has served, and ``start`` is the first index of interest.
    """

    def __init__(
        self, dispatcher: Dispatcher, upstream: Upstream, slot: int, start: int, pool: Pool
    ) -> None:
        self.has_ended = False
        self._dispatcher = dispatcher
        self._upstream = upstream
        self._slot = slot
        self._start = start
        self._pool = pool
        self._deadline_ns = dispatcher.find_deadline(upstream.target.silent_since_ns)
        self._asked: set[UpstreamNode] = set()  # nodes whose answer is awaited
        self._foreign: set[UpstreamNode] = set()  # nodes of other shards, or that refuse to answer

    def poll(self) -> None:
        """Ask the nodes that may be the shard's master for the recorded replies, or give up."""
        dispatcher = self._dispatcher
        if self.has_ended or self._upstream.pool not in dispatcher.pools:
            self.has_ended = True
            return
        nodes = self._find_nodes()
        now_ns = dispatcher.engine.clock.monotonic_ns()
        if not nodes or now_ns > self._deadline_ns:
            self._end(None, {}, False)
            return
        dispatcher.slots.refresh_soon()
        argv = [b"CLUSTER", b"COMPLETIONS", b"FETCH", self._upstream.stream, b"%d" % self._start]
        for node in nodes:
            if node not in self._asked:
                self._asked.add(node)
                dispatcher.notify(self._pool.open(node), argv, Callback(partial(self._take, node)))

    def _find_nodes(self) -> list[UpstreamNode]:
        """Return the nodes to ask for the broken connection's recorded replies.

        Normally, only the slot's owner is asked. If the slot has no owner or
        has moved to another shard, every node that has not been ruled out is asked.
        """
        dispatcher = self._dispatcher
        owner = dispatcher.slots.owners[self._slot]
        if owner is not None and owner not in self._foreign:
            return [owner]
        masters = [node for _, node in dispatcher.slots.masters()]
        others = [node for node in dispatcher.slots.slotless_nodes if not node.is_failed]
        if not self._upstream.target.is_failed:
            others.append(self._upstream.target)
        return [node for node in masters + others if node not in self._foreign]

    def _take(self, node: UpstreamNode, wire: bytes) -> None:
        self._asked.discard(node)
        if self.has_ended or self._upstream.pool not in self._dispatcher.pools:
            return
        if wire[0] == ERROR:
            if wire.startswith(FINAL_ERRORS):
                self._foreign.add(node)
            elif node.is_lost or node.is_failed:
                self._note_outage()
            return
        status, *items = read_items(wire)
        if read_text(status) == FOUND:
            pairs = zip(items[1::2], items[2::2], strict=True)
            records = {read_number(index): read_text(reply) for index, reply in pairs}
            is_same_server = self._dispatcher.origin.run_id == self._upstream.process.run_id
            self._end(read_number(items[0]), records, is_same_server)
        elif read_text(status) == UNKNOWN:
            self._end(None, {}, False)
        elif read_text(status) == ELSEWHERE:
            self._foreign.add(node)

    def _note_outage(self) -> None:
        """Note that the shard has no master."""

    def _end(self, floor: int | None, records: dict[int, bytes], is_same_server: bool) -> None:
        """Use the records, and set ``has_ended``.

        Records with an index below ``floor`` may have been discarded. ``floor`` is None if no
        records could be fetched.
        """
        raise NotImplementedError


class PushRecovery(RecordFetch):
    """Recovers the replies to blocked commands, which a node sends as push messages."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        upstream: Upstream,
        slot: int,
        start: int,
        pool: Pool,
        on_end: RecordsCallback,
    ) -> None:
        super().__init__(dispatcher, upstream, slot, start, pool)
        self._received = upstream.received
        self._on_end = on_end

    def _end(self, floor: int | None, records: dict[int, bytes], is_same_server: bool) -> None:
        self.has_ended = True
        self._on_end(records, is_complete_from(self._received, floor))


class Recovery(RecordFetch):
    """Recovers the replies to the in-flight requests of one broken connection."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        upstream: Upstream,
        sent: list[tuple[int, Request]],
        pool: Pool,
    ) -> None:
        last, first = sent[0]
        super().__init__(dispatcher, upstream, first.slot, last - first.reply_count + 1, pool)
        self._sent = sent
        self._next_failure_ns = 0
        self._refused = [request for request, _ in upstream.refused]
        requests = self._refused + [request for _, request in sent]
        self._holds = {request.slot: upstream.pool.hold(request.slot) for request in requests}
        for hold in self._holds.values():
            hold.reasons += 1
            hold.recoveries += 1

    def poll(self) -> None:
        super().poll()
        now_ns = self._dispatcher.engine.clock.monotonic_ns()
        if not self.has_ended and now_ns >= self._next_failure_ns:
            # The wait for the recorded replies counts towards each request's own timeout.
            self._next_failure_ns = now_ns + FAILURE_INTERVAL_NS
            for hold in self._holds.values():
                for request in hold.requests:
                    self._dispatcher.record_failure(request)

    def _note_outage(self) -> None:
        """Mark the waiting requests as stalled, so they are dropped if their clients disconnect."""
        for hold in self._holds.values():
            if not hold.is_outage:
                hold.is_outage = True
                for request in hold.requests:
                    request.note_stall()
        for _, request in self._sent:
            request.note_stall()

    def _end(self, floor: int | None, records: dict[int, bytes], is_same_server: bool) -> None:
        """Answer or resend each request, according to the replies that the shard has recorded."""
        self.has_ended = True
        dispatcher = self._dispatcher
        replies: dict[Request, bytes] = {}
        for last, request in self._sent:
            wire = self._recover_reply(request, last, floor, records)
            if wire is not None:
                replies[request] = wire
        repeated = self._refused + [each for _, each in self._sent if each not in replies]
        executed = [each for each, wire in replies.items() if wire != RUNAWAY_REQUEST]
        executed += self._upstream.executed_while_stopped
        overtaken = find_overtaken(dispatcher.engine.table, repeated, executed)
        dispatcher.origin = self._upstream.process
        for request, wire in replies.items():
            request.answer(wire)
        for request in repeated:
            is_late = dispatcher.record_failure(request)
            deaths = request.retry.deaths
            if request.retry.is_fatal:
                request.answer(RUNAWAY_REQUEST)
            elif request.pinned or is_late:
                request.answer(UNBOUND)
            elif request in overtaken:
                request.answer(UNCERTAIN if request.is_retryable else OVERTAKEN)
            elif deaths is not None and deaths.is_exhausted(is_same_server):
                request.answer(TWO_MASTERS_LOST)
            elif request.retry.connection_losses >= MAX_CONNECTION_LOSSES:
                request.answer(CONNECTION_KEEPS_CLOSING)
            else:
                request.retry.connection_losses += is_same_server
                self._holds[request.slot].requests.append(request)
        for hold in self._holds.values():
            hold.recoveries -= 1
            dispatcher.release(hold)

    def _recover_reply(
        self, request: Request, last: int, floor: int | None, records: dict[int, bytes]
    ) -> bytes | None:
        """Return a request's reply, or None if it may be sent again."""
        first = last - request.reply_count + 1
        wire = records.get(last)
        if is_step(request):
            # This is a step of a distributed transaction, whose attempt failed when the master was
            # lost. Its real reply no longer matters, unless it says that the step hung the master
            # and must not be retried.
            return wire if wire == RUNAWAY_REQUEST else UNCERTAIN
        if wire and request.group is not None:
            request.group.replies = []
            for index in range(first, last + 1):
                wire = request.group.add(records.get(index) or QUEUED.wire)
        if wire:
            is_refusal = wire.startswith(NOT_EXECUTED) and (
                request.pinned or request.is_repeatable(self._dispatcher.engine.table, wire)
            )
            # Resend a request that the node refused, or a slow read that only got a ticket for
            # fetching its reply later. The child process that ran the read has ended with the
            # connection, and has changed nothing.
            return (
                None
                if is_refusal or request.is_ticket(self._dispatcher.engine.table, wire)
                else wire
            )
        if not may_write(self._dispatcher.engine.table, request):
            return None
        return UNCERTAIN if may_have_run(first, last, floor, records) else None
