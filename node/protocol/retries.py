"""Classifies errors by whether, where and when their request may be retried.

No other module makes this decision. Most constants are tuples of prefixes of encoded errors, for
``wire.startswith(...)``. Programs that decode their replies use :func:`list_codes`.
"""

# Compiled by mypyc.
from __future__ import annotations

import re
from typing import Final

from sentrio.node.protocol.refusals import CONNECTION_KEEPS_CLOSING, NODE_IS_FULL
from sentrio.node.protocol.refusals import UNCONFIRMED as UNCONFIRMED_WORD

MOVED: Final = b"-MOVED "
TRY_AGAIN: Final = b"-TRYAGAIN "
LOCKED: Final = TRY_AGAIN + b"The slot is locked by"  # a transaction across shards
# The prefix of the error for a request that must wait because a replica runs a different release of
# a module than its master (see `cluster/managed/modules/releases.py`).
MIXED_RELEASES: Final = TRY_AGAIN + b"The replica "
# A master under CLIENT PAUSE WRITE returns a router's write, which then waits in the router.
WRITES_PAUSED: Final = TRY_AGAIN + b"Writes are paused on this node. See CLIENT UNPAUSE.\r\n"
CLUSTER_DOWN: Final = b"-CLUSTERDOWN "
READ_ONLY: Final = b"-READONLY "
BUSY: Final = b"-BUSY "  # the node is running a long script
UNBLOCKED: Final = b"-UNBLOCKED "  # a master has become a replica while the client was blocked
# The request was executed, but may be rolled back. A read gets this error if it shares a batch with
# a write.
UNCONFIRMED: Final = b"-" + UNCONFIRMED_WORD

# Another node has the request's keys.
REDIRECTS: Final = (MOVED, b"-ASK ")
# The shard has no master that serves it.
OUTAGES: Final = (CLUSTER_DOWN, b"-LOADING ", b"-MASTERDOWN ")
# The node has been demoted from master to replica. Requests without keys get one of these errors
# instead of MOVED.
DEMOTIONS: Final = (
    UNBLOCKED,
    *(READ_ONLY + b"You can't write against", READ_ONLY + b"Can not run script with write flag"),
    *(b"-ERR WAIT cannot be used with replica", b"-ERR WAITAOF cannot be used with replica"),
)
# The request was not executed, but can be retried on another node or later.
NOT_EXECUTED: Final = (*REDIRECTS, TRY_AGAIN, *OUTAGES, *DEMOTIONS)
# The request was not executed, and the same node may execute it in a moment.
TRANSIENT: Final = (TRY_AGAIN, BUSY, *OUTAGES)
# Errors that are caused by a fault in the cluster, and that a single server would not return.
CLUSTER_FAULTS: Final = (
    *(*NOT_EXECUTED, UNCONFIRMED),
    *(b"-" + NODE_IS_FULL, b"-" + CONNECTION_KEEPS_CLOSING),
)
# Authentication and ACL errors, which a retry cannot fix.
DENIALS: Final = (b"-NOPERM ", b"-NOAUTH ", b"-WRONGPASS ")

_NODE_TEXTS: Final = re.compile(
    rb"-(TRYAGAIN (Multiple keys request|Slot is being trimmed|An earlier request on"
    rb"|The slot is locked by|The request needs a distributed|Writes are paused on this"
    rb"|The key's migration|The node's role has|The replica )|UNCONFIRMED The request was executed"
    rb"|CLUSTERDOWN (The cluster is down|Hash slot not served|This master cannot|The slot may have)"
    rb"|LOADING \w+ is loading the dataset|MASTERDOWN Link with|READONLY )"
)


def has_node_wording(wire: bytes) -> bool:
    """Return whether an error's text shows that the node itself refused the request.

    The error code alone does not show that, because a script may return any code.

    >>> has_node_wording(b"-CLUSTERDOWN The cluster is down"), has_node_wording(b"-LOADING trucks")
    (True, False)
    """
    return _NODE_TEXTS.match(wire) is not None


def list_codes(*beginnings: bytes) -> frozenset[str]:
    """Return the error codes of encoded error prefixes, in the form of ``ErrorReply.code``.

    >>> sorted(list_codes(*REDIRECTS))
    ['ASK', 'MOVED']
    """
    return frozenset([beginning[1:].split()[0].decode() for beginning in beginnings])
