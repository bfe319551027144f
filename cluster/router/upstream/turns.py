"""Keeps the turn of a request that a node has refused because of a transaction's lock.

A node cannot let such a request wait long on a connection that many clients share. So the request
waits in the router, and the node remembers its *turn* (`cluster/transactions/shard/guard.py`):

1. After the first refusal, the request is resent at once, with its serial as the turn's number.
2. If the node refuses it again, no later transaction gets that lock before the request has run.
3. The node *calls* the turn when the lock is free, and the router resends the request at once.

Meanwhile, the request is also resent at intervals, which tells the node that the router is alive.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.pool import Upstream
from sentrio.cluster.router.upstream.request import Request
from sentrio.cluster.transactions.protocol.messages import CALLED


def try_to_hurry(request: Request) -> bool:
    """Note a refusal at a lock. Return whether the request should be resent without a delay."""
    retry = request.retry
    is_urgent = retry.is_called or not retry.has_turn
    retry.has_turn, retry.is_called = True, False
    return is_urgent


def answer_call(dispatcher: Dispatcher, upstream: Upstream, wire: bytes) -> None:
    """Resend the requests whose turns a CALLED message names, and give up the other turns."""
    serials = {int(word) for word in wire[len(CALLED) :].split()}
    # The call may have overtaken the refusal.
    for request in upstream.list_unexecuted():
        if request.serial in serials:
            serials.remove(request.serial)
            request.retry.is_called = True
    for hold in dispatcher.list_scheduled(upstream.pool):
        called = [request.serial for request in hold.requests if request.serial in serials]
        if called:
            serials.difference_update(called)
            dispatcher.release_early(hold)
    for serial in sorted(serials):
        # A turn ends with the first request that passes under its number.
        request = Request([b"PING"], 0, True, serial)
        request.pinned = request.retry.has_turn = True
        upstream.post(request)
