"""Decides what happens to the requests of a connection that was refused or has broken.

Redirections never reach a client. A request is resent if it certainly was not executed: after
MOVED, ASK and TRYAGAIN, or if the connection broke before it was sent. A request that may have been
executed is resent only if it is read-only. For a write, the router asks the shard whether it was
executed (:mod:`.recovery`). If the shard cannot tell, the client gets UNCONFIRMED.

**Scripts** can return any error, including a fake redirection. So their errors are matched against
the server's exact texts, and redirects are followed only to known addresses, because a new
connection would send the router's password there.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from sentrio.cluster.router.upstream.connector import PoolConnector
from sentrio.cluster.router.upstream.deaths import DeathCount
from sentrio.cluster.router.upstream.dispatcher import (
    DRAIN_TIMEOUT_NS,
    MAX_CONNECTION_LOSSES,
    Dispatcher,
)
from sentrio.cluster.router.upstream.errors import (
    CONNECTION_KEEPS_CLOSING,
    CONNECTION_STOPPED,
    NEEDS_TRANSACTION,
    NO_CHILD,
    OVERTAKEN,
    RUNAWAY_REQUEST,
    SKIPPED,
    TOO_MANY_SLOW_READS,
    UNBOUND,
    UNCERTAIN,
)
from sentrio.cluster.router.upstream.identity import HELLO
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.overtaking import (
    find_overtaken,
    is_administrative,
    is_from_coordinator,
    is_step,
    may_write,
)
from sentrio.cluster.router.upstream.pool import Hold, Upstream
from sentrio.cluster.router.upstream.recovery import Recoveries
from sentrio.cluster.router.upstream.request import (
    REDIRECTION,
    Request,
    Sender,
)
from sentrio.cluster.router.upstream.sequence import must_wait
from sentrio.cluster.router.upstream.slow_reads import Claims
from sentrio.cluster.router.upstream.turns import answer_call, try_to_hurry
from sentrio.node.protocol import traits
from sentrio.node.protocol.retries import (
    LOCKED,
    MIXED_RELEASES,
    OUTAGES,
    REDIRECTS,
    TRY_AGAIN,
    WRITES_PAUSED,
)

ASKING: Final = [b"ASKING"]
# A request that meets a lock holds up its whole slot for this long, and then waits alone.
MAX_SLOT_HOLD_NS: Final = 250_000_000


class ConnectionSupervisor:
    """Opens the connections of all pools, and handles their failures. ``start`` spawns a task."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        connector: PoolConnector,
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self.recoveries = Recoveries(dispatcher)
        self.claims = Claims(dispatcher)
        self._dispatcher = dispatcher
        self._slots = dispatcher.slots
        self._connector = connector
        self._start = start
        self._heard_ns: dict[UpstreamNode, int] = {}  # on connections that have since broken
        dispatcher.on_open.append(self._connect)
        dispatcher.on_stop.append(self._resume)
        dispatcher.on_failure.append(self._reroute)
        dispatcher.on_call.append(partial(answer_call, dispatcher))
        dispatcher.on_ticket.append(self.claims.begin)

    def _connect(self, upstream: Upstream) -> None:
        self._start(partial(self._connector.open, upstream))

    def retry(self) -> bool:
        """Advance the recoveries, and resend what is due. Return whether any work is left."""
        is_recovering = self.recoveries.poll()
        return self._dispatcher.release_due() or is_recovering

    def _resume(self, upstream: Upstream) -> None:
        """Retry a connection's refused and queued requests, now that none are in flight."""
        pool = upstream.pool
        waiting = upstream.refused + [(request, b"") for request in upstream.take_queue()]
        overtaken = find_overtaken(
            self._dispatcher.engine.table,
            [request for request, _ in upstream.refused],
            upstream.executed_while_stopped,
        )
        holds = upstream.take_holds()
        upstream.refused = []
        upstream.executed_while_stopped = []
        upstream.is_stopped = False
        if upstream.is_outdated:
            # The node accepts no more data requests on this connection. If it also declined to
            # record the connection's replies (`stream` is empty), it may not serve again soon, so
            # treat it as lost.
            upstream.target.is_lost = not upstream.stream
            upstream.close()
            if pool.on_loss is not None:
                pool.on_loss(upstream.target)
        else:
            self._dispatcher.notify(upstream, HELLO)
        waiting.sort(key=_get_first_serial)
        for request, _ in waiting:
            request.connection = None
        parked: dict[tuple[Sender | None, int], Hold] = {}
        for request, wire in waiting:
            sender = request.sender
            behind = parked.get((sender, request.slot)) if parked else None
            if request in overtaken:
                request.answer(OVERTAKEN)
            elif behind is not None:
                if request.pinned:
                    request.answer(UNBOUND)
                else:
                    behind.requests.append(request)
            elif wire == NO_CHILD and sender is not None:
                if sender.connection.is_abandoned or self._dispatcher.record_failure(request):
                    request.answer(TOO_MANY_SLOW_READS)
                else:
                    parked[sender, request.slot] = self._dispatcher.park(pool, request, False)
            elif wire == WRITES_PAUSED and is_from_coordinator(request):
                # A parked COMMIT would keep its locks, and so block reads, until the pause ends.
                request.answer(wire)
            elif wire == WRITES_PAUSED:
                # A node that lacks a script cannot tell that it only reads, so the router runs it.
                if self._dispatcher.engine.table.find_traits(request.argv) & traits.RUNS_DIGEST:
                    request.is_distributed = True
                parked[sender, request.slot] = self._dispatcher.park(pool, request, True)
            elif wire.startswith(LOCKED) and try_to_hurry(request):
                self._repeat(upstream, request, CONNECTION_STOPPED)
            elif wire.startswith(LOCKED) and self._should_wait_alone(request):
                parked[sender, request.slot] = self._dispatcher.park(pool, request, True)
            elif request.pinned and not wire:
                if upstream.is_closed or (
                    request.slot in pool.holds and request.sender is not None
                ):
                    request.answer(UNBOUND)
                elif request.argv is not ASKING:
                    self._dispatcher.post(upstream, request)
            else:
                self._repeat(upstream, request, wire)
        # The requests behind a client's paused write have to wait just as long.
        paused: set[Sender] = set()
        for request, wire in waiting:
            if wire == WRITES_PAUSED or request.sender in paused:
                request.note_pause()
                if request.sender is not None:
                    paused.add(request.sender)
        for hold in holds:
            if upstream.is_waiting:
                upstream.hold_slot(hold.slot)  # a request with a late reply may have to run again
            self._dispatcher.release(hold)

    def _should_wait_alone(self, request: Request) -> bool:
        """Record a failure at a lock. Return whether the wait is long, but within its deadline."""
        dispatcher = self._dispatcher
        if request.pinned or request.sender is None or dispatcher.record_failure(request):
            return False
        left_ns = request.retry.deadline - request.retry.failed_ns
        return left_ns < dispatcher.timeout_ns - MAX_SLOT_HOLD_NS

    def _repeat(self, upstream: Upstream, request: Request, wire: bytes) -> None:
        """Resend a request that was refused with the error ``wire``, or never sent (b"")."""
        pool = upstream.pool
        if wire.startswith(OUTAGES):
            self._dispatcher.delay(pool, request, wire, True)
        elif self._dispatcher.drop(request):
            return
        elif not wire or (
            wire == CONNECTION_STOPPED and not self._dispatcher.record_failure(request)
        ):
            self._dispatcher.send(pool, request)
        elif wire == NEEDS_TRANSACTION:
            if request.batch is None and (request.group is None or request.group.make_plan is None):
                request.answer(wire)  # `request.receiver` handles this refusal itself
            else:
                request.is_distributed = True
                self._dispatcher.send(pool, request)
        elif wire.startswith(REDIRECTS):
            self._redirect(upstream, request, wire)
        elif wire.startswith(TRY_AGAIN) and not wire.startswith(MIXED_RELEASES):
            self._dispatcher.delay(pool, request, UNBOUND, is_locked=wire.startswith(LOCKED))
        else:
            self._dispatcher.delay(pool, request, wire)

    def _redirect(self, upstream: Upstream, request: Request, wire: bytes) -> None:
        """Follow MOVED or ASK."""
        found = REDIRECTION.fullmatch(wire)
        assert found is not None
        pool = upstream.pool
        hold = pool.holds.get(request.slot)
        # An empty host means the host of the node that sent the redirection.
        host = found[3].decode(errors="replace").strip("[]") or upstream.target.host
        port = int(found[4])
        host = self._slots.ips.get((host, port), host)
        table = self._dispatcher.engine.table
        if not port or (request.may_fake_errors(table) and (host, port) not in self._slots.targets):
            self._dispatcher.delay(pool, request, UNBOUND, not port)
        elif request.group is not None and int(found[2]) != request.slot:
            # Another key of the transaction has left the node, so no single node can execute it.
            self._slots.refresh_soon()
            self._repeat(upstream, request, NEEDS_TRANSACTION)
        elif found[1] == b"MOVED":
            if self._slots.owners[request.slot] is upstream.target:
                self._slots.move(request.slot, self._slots.find_target(host, port))
            self._slots.refresh_soon()
            if request.retry.failed_ns:
                # This is not the first failure, so wait. Two nodes may redirect to each other until
                # both know of a change.
                self._dispatcher.delay(pool, request, UNBOUND)
            else:
                self._dispatcher.record_failure(request)
                self._dispatcher.send(pool, request)
        elif table.find_traits(request.argv) & traits.WATCHES:
            # Do not follow ASK, but wait for the migration. EXEC would go to the slot's owner,
            # which would not know of a WATCH at the importing node.
            self._dispatcher.delay(pool, request, UNBOUND)
        elif self._dispatcher.record_failure(request):
            request.answer(UNBOUND)
        elif hold is not None and hold.requests:
            hold.requests.append(request)
        else:
            importer = pool.open(self._slots.find_target(host, port))
            importer.target.is_importing = True
            if not must_wait(request, importer):
                self._dispatcher.notify(importer, ASKING)
                request.connection = importer
                importer.post(request)
                importer.hold_slot(request.slot)

    def _reroute(self, upstream: Upstream) -> None:
        """Retry the requests of a broken connection where that is safe, and fail the others."""
        pool, target = upstream.pool, upstream.target
        if pool.on_loss is not None and upstream.sock is not None:
            pool.on_loss(target)
        self._slots.refresh_soon()
        for request in upstream.list_unexecuted():
            self._dispatcher.record_failure(request, target.silent_since_ns)
        # A node that is merely slow to answer may be running a script, which is not an outage.
        is_outage = target.is_failed or (target.is_lost and not target.silent_since_ns)
        table = self._dispatcher.engine.table
        # If the node was silent for long, one of the requests may have hung it, even a read. Such a
        # request must not be retried, so ask the shard whether it has recorded one
        # (:mod:`.recovery`).
        was_silent = self._dispatcher.engine.ended_ns - upstream.last_read_ns > DRAIN_TIMEOUT_NS
        is_suspect = was_silent and len(upstream.stream) > 0
        # Ask about the steps of distributed transactions only if the node has already been
        # replaced. Otherwise the answer would have to wait for a failover, and the transaction
        # would keep its locks all that time.
        has_suspect_steps = is_suspect and target not in self._slots.owners
        if was_silent and target not in self._slots.owners:
            for request in upstream.list_unexecuted():
                request.note_stall()
        uncertain: list[Request] = []
        # The requests that can be resent or whose outcome can be recovered, each with the index of
        # its last reply.
        sent: list[tuple[int, Request]] = []
        must_ask = self._count_death(upstream)
        fatal_index = self._take_fatal_index(upstream)
        fatal_read: Request | None = None
        for index, request in upstream.take_sent():
            if index - request.reply_count < fatal_index <= index:
                if request.is_retryable:
                    fatal_read = request
                    continue
                # The decision of a transaction must reach the next master, whatever it has caused.
                request.retry.is_fatal = request.pinned or not is_from_coordinator(request)
            if not (upstream.stream or upstream.is_outdated):
                is_uncertain = not request.is_retryable
            elif may_write(table, request) or (has_suspect_steps and is_step(request)):
                is_uncertain = False
                must_ask = True
            else:
                is_uncertain = request.pinned or is_administrative(table, request)
                must_ask |= is_suspect and not is_uncertain and _is_bound_to_shard(request)
            if is_uncertain:
                uncertain.append(request)
            else:
                sent.append((index, request))
        upstream.executed_while_stopped += uncertain
        repeatable: list[Request] = []
        if upstream.stream and must_ask and sent:
            self.recoveries.begin(upstream, sent)
        else:
            repeatable = [each for each, _ in upstream.refused] + [each for _, each in sent]
        overtaken = find_overtaken(table, repeatable, upstream.executed_while_stopped)
        if fatal_read is not None:
            fatal_read.answer(RUNAWAY_REQUEST)
        for request in uncertain:
            request.answer(SKIPPED if request.is_optional and target.is_failed else UNCERTAIN)
        for request in repeatable:
            if request.pinned or request in overtaken:
                request.answer(UNCERTAIN)
            elif (
                not self._dispatcher.record_failure(request)
                and request.retry.connection_losses >= MAX_CONNECTION_LOSSES
            ):
                request.answer(UNCERTAIN if may_write(table, request) else CONNECTION_KEEPS_CLOSING)
            else:
                request.retry.connection_losses += 1
                self._dispatcher.delay(pool, request, UNBOUND, is_outage)
        for request in upstream.take_queue():
            self._dispatcher.delay(pool, request, UNBOUND, is_outage)
        for hold in upstream.take_holds():
            self._dispatcher.release(hold)

    def _count_death(self, upstream: Upstream) -> bool:
        """Note the loss in the requests in flight. Return whether a death would exhaust any.

        Only the shard can tell whether the server has died.
        """
        target = upstream.target
        others = [pool.upstreams.get(target) for pool in self._dispatcher.pools]
        times = [each.last_read_ns for each in [upstream, *others] if each is not None]
        heard_ns = self._heard_ns[target] = max(self._heard_ns.get(target, 0), *times)
        first = upstream.get_running()
        if first is None or not upstream.stream:
            return False
        requests = upstream.list_unexecuted()
        end = len(requests) - len(upstream.queue) - len(upstream.refused)
        is_decisive = False
        # The requests before the first have run, and only their replies are late.
        for request in requests[requests.index(first) : end]:
            if _is_bound_to_shard(request) and not request.pinned:
                deaths = request.retry.deaths = request.retry.deaths or DeathCount()
                deaths.note_loss(upstream.process.run_id, heard_ns, request.measure())
                is_decisive |= deaths.is_exhausted(False)
        return is_decisive

    def _take_fatal_index(self, upstream: Upstream) -> int:
        """Return the index that a dying master has named on this connection, or -1."""
        named = self._dispatcher.fatal_requests
        stream, index = named.get(upstream.target, (b"", -1))
        if not stream or stream != upstream.stream:
            return -1
        del named[upstream.target]
        return index


def _is_bound_to_shard(request: Request) -> bool:
    return request.sender is not None and not request.any_node and not request.is_optional


def _get_first_serial(refusal: tuple[Request, bytes]) -> int:
    return refusal[0].serial
