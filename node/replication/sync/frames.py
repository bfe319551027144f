"""Frames: the messages that a master sends to an in-sync replica within the replication stream.

A frame does not count towards the replication offset, so it can be sent even while the offset must
stay the same for a failover. Only replicas that take part in synchronous replication get these
frames::

    SYNCFRAME LEASE <number>      the master asks for a lease
    SYNCFRAME RECORD <record>     the in-sync set has changed
    SYNCFRAME FSYNC ""            the replica is to sync its append-only file now
    SYNCFRAME FSYNC <offset>      the same, but a chunk that ends here is acknowledged only then
    SYNCFRAME ACK ""              the replica is to acknowledge that chunk now after all
    SYNCFRAME TAKEOVER ""         the replica is to replace the master

Any Sentrio replica also gets ``SYNCFRAME SCRUB`` (:mod:`sentrio.node.scrub.comparison`), and
``SYNCFRAME FSYNC WAITAOF``, which asks for a sync whatever the replica's policy.

An in-sync replica acknowledges each chunk of the stream, with ``appendfsync always`` only once it
is on its disk. It names the last lease that it has granted, or 0.
It leaves LEASE out while it is not fit to be in the in-sync set, and adds DISK-FAULT
while it should not take over (:mod:`.handover`). FSYNC is the offset that is on its disk. If that
is left out, as with ``appendfsync no``, nothing waits for that disk::

    REPLCONF ACK <offset> [FSYNC <offset>] [DISK-FAULT 1|UNWRITTEN] LEASE <number>
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.protocol.resp import encode_request

FRAME: Final = b"SYNCFRAME"
LEASE: Final = b"LEASE"
RECORD: Final = b"RECORD"
FSYNC: Final = b"FSYNC"
FOR_CLIENT: Final = b"WAITAOF"
ACK: Final = b"ACK"
TAKEOVER: Final = b"TAKEOVER"
SCRUB: Final = b"SCRUB"
DISK_FAULT: Final = b"DISK-FAULT"
UNWRITTEN: Final = b"UNWRITTEN"  # the replica has changes that it cannot write to its log
NO_LEASE: Final = -1  # the lease number to use if REPLCONF ACK has no LEASE option


def encode_frame(kind: bytes, value: bytes) -> bytes:
    """Return a control message for a replica, as the request ``SYNCFRAME <kind> <value>``."""
    return encode_request([FRAME, kind, value])
