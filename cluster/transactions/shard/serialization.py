"""Serializes the values that travel between shards, whose clocks may disagree.

A key or a hash field keeps its time to live on the way. If it kept its deadline, a receiver whose
clock is ahead would take it for expired, and even have the sender delete it. While a transaction
has one time on all shards, the deadline stays the same, too.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.protocol.number import MAX_INTEGER
from sentrio.node.rdb.payload import dump, load
from sentrio.node.structures.collection import Value
from sentrio.node.types.hash.value import MAX_DEADLINE_MS, Hash


def to_ttl(deadline: int, now: int) -> int:
    """Return the milliseconds until a live key's deadline. For both, 0 means no expiry."""
    return max(deadline - now, 1) if deadline else 0


def to_deadline(ttl: int, now: int) -> int:
    """Return the deadline for a result of :func:`to_ttl`."""
    return min(now + ttl, MAX_INTEGER) if ttl else 0


def shift_field_deadline(argv: list[bytes], shift_ms: int) -> None:
    """Add to the time in a request that recreates a value, if it gives a hash field a deadline."""
    if argv[0] == b"HPEXPIREAT":
        argv[2] = b"%d" % min(int(argv[2]) + shift_ms, MAX_DEADLINE_MS)


def serialize(db: Database, key: bytes, value: Value) -> bytes:
    """Return `ttl:payload`. For a hash with expiring fields, a comma and the time follow `ttl`."""
    keyspace = db.keyspace
    head = b"%d" % to_ttl(db.deadline(key) or 0, keyspace.now)
    if isinstance(value, Hash) and value.has_expiring_elements():
        head += b",%d" % keyspace.now
    return b"%b:%b" % (head, dump(keyspace.types.codecs, value, False))


def split_serialized(keyspace: Keyspace, serialized: bytes) -> tuple[int, bytes]:
    """Return a value's deadline (or 0) and its DUMP payload, both by this shard's time."""
    head, _, payload = serialized.partition(b":")
    ttl, _, sent_at = head.partition(b",")
    shift_ms = keyspace.now - int(sent_at) if sent_at else 0
    if shift_ms:
        value = load(keyspace.types.codecs, payload, keyspace.limits)
        if not isinstance(value, Hash):
            raise ValueError("only a hash has expiring fields")
        for deadline, field in list(value.iter_deadlines()):
            value.set_deadline(field, min(deadline + shift_ms, MAX_DEADLINE_MS))
        payload = dump(keyspace.types.codecs, value, False)
    return to_deadline(int(ttl), keyspace.now), payload
