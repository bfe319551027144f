"""The encoded errors with which the router answers a request that no node has answered."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.proxies import CROWDED, DISTRIBUTED, STOPPED
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import encode_error

UNBOUND: Final = b"-CLUSTERDOWN Hash slot not served\r\n"
SKIPPED: Final = b"-CLUSTERDOWN The master has failed\r\n"
UNCERTAIN: Final = encode_error(refusals.CONNECTION_LOST)
OVERTAKEN: Final = encode_error(refusals.OVERTAKEN)
DROPPED: Final = (
    b"-CLUSTERDOWN The command was not executed, because the client closed the connection while "
    b"a shard was paused or had no master\r\n"
)
RUNAWAY: Final = encode_error(refusals.RUNAWAY_SCRIPT)
RUNAWAY_REQUEST: Final = encode_error(refusals.RUNAWAY_REQUEST)
TWO_MASTERS_LOST: Final = encode_error(refusals.TWO_MASTERS_LOST)
TOO_MANY_SLOW_READS: Final = encode_error(refusals.TOO_MANY_SLOW_READS)
CONNECTION_KEEPS_CLOSING: Final = encode_error(refusals.CONNECTION_KEEPS_CLOSING)
# A placeholder for a reply that was discarded, because no client will receive it.
DISCARDED: Final = encode_error(refusals.REPLY_OVER_CLIENT_LIMIT)
NO_ACCESS: Final = encode_error(refusals.ROUTER_LOGIN_DENIED)
PLAIN_CLUSTER: Final = encode_error(refusals.ROUTER_NEEDS_MANAGED_CLUSTER)
TIMED_OUT: Final = (
    b"-CLUSTERDOWN The request has keys in several slots, and was not executed within "
    b"router-timeout. A shard has no master, or a slot is locked or open for a migration. See "
    b"`sentrio cluster check`.\r\n"
)
DISPUTED: Final = (
    b"-CLUSTERDOWN The masters disagree about the owner of a slot, so its keys would be counted "
    b"twice or not at all. See `sentrio cluster check`.\r\n"
)
# The refusals that nodes send only to routers.
CONNECTION_STOPPED: Final = encode_error(STOPPED.text)
NEEDS_TRANSACTION: Final = encode_error(DISTRIBUTED.text)
NO_CHILD: Final = encode_error(CROWDED.text)
# Unlike the other errors in this module, this text is not RESP-encoded.
NO_NODE: Final = b"CLUSTERDOWN No node answers, and only a node can check the user's rights"
