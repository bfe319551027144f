"""Serves blocked clients within the transaction across shards that brings their data.

One transaction may carry many requests, and Redis would serve a blocked client right after the
request that pushes. So the client's command runs between two requests, as one more step: under the
transaction's locks and undo log, and as of its time. The client is *claimed* from then on. The
commit delivers the reply, and an abort leaves the client where it was in its queues.

The completion record of a pop is among the transaction's changes, so a successor that commits the
prepared transaction has the reply too.

The router does not know of these steps. It sends the steps for unrelated keys out of order, and it
reuses what it has read for one request's plan in the next. If either might change a result, the
batch is refused, and its requests start again separately.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable

from sentrio.cluster.managed.waits.execution import WaitExecutor, make_record
from sentrio.cluster.managed.waits.messages import send_reply
from sentrio.cluster.managed.waits.queues import WaitQueue, WaitQueues
from sentrio.cluster.managed.waits.waiter import RemoteWaiter
from sentrio.cluster.transactions.protocol.locks import WHOLE_SHARD, LockTable
from sentrio.cluster.transactions.protocol.messages import (
    NEEDS_SEPARATION,
    RANKS_PER_REQUEST,
    READ,
    SCRIPT,
    StepRefused,
)
from sentrio.cluster.transactions.protocol.state import TransactionPart
from sentrio.cluster.transactions.protocol.steps import KEYLESS_KINDS
from sentrio.cluster.transactions.shard.in_place import COMPLETION, InPlaceWrites, add_change
from sentrio.cluster.transactions.shard.observer import PartObserver
from sentrio.node.keyspace.database import Database


class _PartWaits:
    """The state of a transaction that has used keys of blocked commands.

    - ``request``: the highest position in the batch of a request that has used such a key.
    - ``is_out_of_order``: an earlier request has used such a key after a later one.
    - ``prefetched``: those keys that the router has read for its own plans.
    - ``ready``: the keys that may have data for clients, in the order in which they got the data.
    - ``claims``: the clients that have been served, with their replies.
    """

    def __init__(self) -> None:
        self.request = 0
        self.is_out_of_order = False
        self.prefetched: set[bytes] = set()
        self.ready: list[tuple[Database, bytes]] = []
        self.claims: list[tuple[RemoteWaiter, bytes]] = []

    def note_request(self, request: int) -> None:
        self.is_out_of_order |= request < self.request
        self.request = max(self.request, request)


class TransactionWaits(PartObserver):
    """Follows the steps of transactions, and serves clients between their requests.

    ``try_to_lock`` adds a key to a transaction's locks, exclusively or not, if it is free.
    """

    def __init__(
        self,
        queues: WaitQueues,
        executor: WaitExecutor,
        locks: LockTable,
        in_place: InPlaceWrites,
        try_to_lock: Callable[[TransactionPart, bytes, bool], bool],
    ) -> None:
        self._queues = queues
        self._executor = executor
        self._locks = locks
        self._in_place = in_place
        self._try_to_lock = try_to_lock
        self._parts: dict[bytes, _PartWaits] = {}  # by transaction ID

    def before_step(
        self, part: TransactionPart, request: int, kind: bytes, words: list[bytes], is_derived: bool
    ) -> None:
        used = self._queues.used_keys
        if not used or kind in KEYLESS_KINDS:
            return
        # Any word may be a key, and a script or a scan uses keys that it does not name.
        keys = [word for word in words if word in used]
        if not keys and kind != SCRIPT and WHOLE_SHARD not in self._locks.held[part.txid]:
            return
        state = self._ensure_state(part)
        if request > state.request:
            served = len(state.claims)
            self._serve(part, state)
            for waiter, _ in state.claims[served:]:
                if waiter.is_cached:
                    raise StepRefused(NEEDS_SEPARATION)  # an invalidation would overtake the reply
                if waiter.is_write and not state.prefetched.isdisjoint(waiter.arguments.keys):
                    raise StepRefused(NEEDS_SEPARATION)
        state.note_request(request)
        if is_derived and kind == READ:
            state.prefetched.update(keys)

    def after_step(self, part: TransactionPart, request: int) -> None:
        used = self._queues.used_keys
        if used:
            for db, key in self._in_place.take_ready(part):
                if key in used:
                    state = self._ensure_state(part)
                    state.note_request(request)
                    state.ready.append((db, key))

    def end_steps(self, part: TransactionPart) -> None:
        state = self._parts.get(part.txid)
        if state is not None:
            self._serve(part, state)

    def commit(self, part: TransactionPart) -> None:
        state = self._parts.pop(part.txid, None)
        if state is not None:
            for waiter, wire in state.claims:
                if not waiter.link.is_closed:
                    send_reply(waiter.link.session, waiter.id, wire)
                self._queues.remove(waiter)
        for change in part.changes:
            if change[0] == COMPLETION:
                self._executor.log_record(change[3:])
        self._queues.note_commit()

    def discard(self, part: TransactionPart, is_aborted: bool) -> None:
        state = self._parts.pop(part.txid, None)
        if state is None:
            return
        for waiter, _ in state.claims:
            if is_aborted:
                waiter.is_claimed = False
                if waiter.is_cancelled:
                    self._queues.cancel(waiter)
            else:
                # The next master may commit the pop, so the router has to ask that master.
                self._queues.remove(waiter)
                waiter.link.disconnect()

    def _ensure_state(self, part: TransactionPart) -> _PartWaits:
        state = self._parts.get(part.txid)
        if state is None:
            state = self._parts[part.txid] = _PartWaits()
        return state

    def _serve(self, part: TransactionPart, state: _PartWaits) -> None:
        """Serve the clients for which the requests so far have left data. Raises StepRefused."""
        self._in_place.catch_up(part)
        ready, state.ready = state.ready + self._in_place.take_ready(part), []
        if ready:
            # The events of the pops follow their request, although the last step may be an earlier
            # request's.
            part.ranks[len(part.changes)] = (state.request + 1) * RANKS_PER_REQUEST - 1
        while ready:
            for db, key in dict.fromkeys(ready):
                for queue in list(self._queues.by_key.get((db, key), [])):
                    self._serve_queue(part, state, queue)
            ready = self._in_place.take_ready(part)  # a move may have served another queue
        if state.claims and state.is_out_of_order:
            raise StepRefused(NEEDS_SEPARATION)

    def _serve_queue(self, part: TransactionPart, state: _PartWaits, queue: WaitQueue) -> None:
        withheld = 0  # for the earlier clients that the commit will wake
        waiter = queue.find_next(None)
        while waiter is not None:
            wire = self._run(part, waiter) if waiter.may_run_here else None
            if wire:
                state.claims.append((waiter, wire))
                if waiter.is_write:
                    add_change(part, COMPLETION, 0, 2, make_record(waiter, wire))
            elif wire is None and not waiter.link.is_silent:
                withheld += waiter.arguments.demand
            waiter = queue.find_next(waiter, withheld)

    def _run(self, part: TransactionPart, waiter: RemoteWaiter) -> bytes | None:
        keys = waiter.arguments.keys
        locked = [key for key in keys if not self._try_to_lock(part, key, waiter.is_write)]
        argv = waiter.omit_keys(locked)
        return self._executor.run_in_transaction(waiter, argv, part) if argv else None
