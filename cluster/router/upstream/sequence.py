"""Makes a client's pipelined requests take effect in the order in which it sent them.

Each request is linked to the client's previous request. It may be posted behind the previous
request on the same connection, because a node executes a connection's requests in order, and after
a refusal executes no more until the router has acknowledged the refusal. In every other case, it
waits for the previous request's reply. The dispatcher applies this rule whenever it sends a
request, so the rule also holds for retries.

Under this rule, a pipeline that keeps changing shards would take a round trip per request. To avoid
that, its waiting requests are executed as one transaction, which takes one round trip.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.request import Request

# Running a pipeline as one distributed transaction is worthwhile if its next LOOKAHEAD requests
# change shards this often.
MIN_SHARD_CHANGES: Final = 2
LOOKAHEAD: Final = 32


def must_wait(request: Request, connection: object) -> bool:
    """Return whether a request has to wait for its client's previous request.

    It need not wait if it would follow that request on the same ``connection``. Pass None if there
    is no connection. A waiting request is passed to ``Sender.proceed`` once the previous request
    has been posted or answered.
    """
    earlier = request.earlier = request.find_earlier()
    if earlier is None or (connection is not None and earlier.connection is connection):
        return False
    assert earlier.later is None or earlier.later is request
    earlier.later = request
    return True


def is_worth_a_transaction(request: Request, owners: list[UpstreamNode | None]) -> bool:
    """Return whether a request and the requests waiting behind it should be one transaction."""
    changes = 0
    for _ in range(LOOKAHEAD):
        later = request.later
        if later is None or not (request.may_share and later.may_share):
            return False
        if later.is_distributed:
            return True
        changes += owners[later.slot] is not owners[request.slot]
        if changes == MIN_SHARD_CHANGES:
            return True
        request = later
    return False
