"""The subscription updates that two nodes exchange, as the payload of MODULE packets."""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

from sentrio.cluster.protocol.message import Malformed

LEASE_MS: Final = 500
MAX_LEASE_MS: Final = 2_000
"""The longest lease that a node without subscribers grants."""
MAX_EXTENSION_MS: Final = (MAX_LEASE_MS - LEASE_MS) * 9 // 10
"""How much later such a lease ends for its holder, whose clock may run a tenth slower."""
MAX_ANNOUNCED_BYTES: Final = 512 * 1024
"""The limit for all topics of one node, as :func:`measure` counts them."""

# Kinds of topics.
CHANNEL: Final = 0
PATTERN: Final = 1
WILDCARD: Final = 2

Topic = tuple[int, bytes]
"""A subscription topic, as (kind, name)."""
EVERYTHING: Final[Topic] = (WILDCARD, b"")
"""The wildcard topic. A node announces it to receive all messages when its topics are too many, or
change too quickly, to be announced one by one.
"""
REMOVED: Final = -1
"""The count of a topic that no longer has subscribers."""

_HEAD: Final = struct.Struct(">QQ")
_ENTRY: Final = struct.Struct(">BiI")
_TOPIC_OVERHEAD_BYTES: Final = 32


class Update(NamedTuple):
    """A message about subscriptions. ``version`` and ``lease`` are 0 if they are absent.

    A node with subscribers sends the ``counts`` that have changed, and a ``version`` if it wants an
    acknowledgement. The publisher acknowledges by echoing the version. The publisher asks for a
    lease by sending its own time as ``lease``, and the other node grants the lease by echoing that
    time. A later time in the grant extends the lease by the difference.
    """

    version: int = 0
    lease: int = 0
    counts: Iterable[tuple[Topic, int]] = ()


def measure(topic: Topic) -> int:
    """Return how many bytes a topic counts towards MAX_ANNOUNCED_BYTES."""
    return len(topic[1]) + _TOPIC_OVERHEAD_BYTES


def encode_update(update: Update) -> bytes:
    """Return the wire format of an update.

    >>> update = Update(7, 0, [((CHANNEL, b"news"), 2)])
    >>> decode_update(encode_update(update)) == update
    True
    """
    entries = [_ENTRY.pack(kind, count, len(name)) + name for (kind, name), count in update.counts]
    return b"".join([_HEAD.pack(update.version, update.lease), *entries])


def decode_update(data: bytes) -> Update:
    """Decode an update. Raises Malformed."""
    counts = []
    try:
        version, lease = _HEAD.unpack_from(data)
        at = _HEAD.size
        while at < len(data):
            kind, count, length = _ENTRY.unpack_from(data, at)
            at += _ENTRY.size + length
            if at > len(data) or kind > WILDCARD or count < REMOVED:
                raise Malformed("invalid topic in an update of subscriptions")
            counts.append(((kind, data[at - length : at]), count))
    except struct.error:
        raise Malformed("truncated update of subscriptions") from None
    return Update(version, lease, counts)
