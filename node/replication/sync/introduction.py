"""How a replica that takes part in synchronous replication introduces itself to its master.

Before PSYNC it sends ``REPLCONF in-sync <introduction>``. The reply is one of these:

- the shard's record: the server is its master, and will count this replica's acknowledgements;
- ``ASYNC``, or the error for an unknown option: the server replicates asynchronously, or is a
  replica;
- a LOADING error: the server belongs to the shard, but is not its master now. Try again.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from sentrio.node.replication.sync.protocol.record import InSyncMember, Record

OPTION: Final = b"in-sync"
ASYNC: Final = b"ASYNC"
NOT_MASTER: Final = b"LOADING This server is not the recorded master of its shard. Try again later."
STILL_MEMBER: Final = b"LOADING The replica must leave the in-sync set before it discards data."


@dataclass(frozen=True, slots=True)
class Introduction:
    """A replica's identity, and the newest :class:`Record` of its shard that it knows.

    ``is_handover`` is set if the replica was the master, and asks the server to take over
    (FAILOVER).
    """

    shard: str
    member: InSyncMember
    record: Record | None
    is_member: bool
    is_handover: bool = False
