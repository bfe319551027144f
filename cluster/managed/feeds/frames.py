"""What a node pushes to a router: the frames of a feed, and receipts for publishers.

A frame is a push of bulk strings: its type, its position, its dependencies, and its arguments. The
*position* counts the feed's frames, except for STATUS and DENIED, which repeat the last position.
The *dependencies* are positions in the router's other feeds that must be delivered first.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.node.protocol.number import convert_integer
from sentrio.node.protocol.resp import MAX_LOGGED_BULK_BYTES, encode_request, take_requests

# The arguments are a channel and a message. In a prepared transaction, the transaction's ID and the
# message's rank follow, and the router keeps the message until COMMIT or ABORT.
MESSAGE: Final = b"message"
SHARD_MESSAGE: Final = b"smessage"
COMMIT: Final = b"commit"  # a transaction's ID
ABORT: Final = b"abort"  # a transaction's ID
# No arguments. The node has returned recorded replies. If its predecessor executed those requests,
# their receipts are lost.
RECOVERY: Final = b"recovery"
# 1 if the node has or imports slots, or else 0; the number of nodes; and the IDs of all masters.
STATUS: Final = b"status"
DENIED: Final = b"denied"  # the kind, the name and the user of subscriptions that the ACL forbids

# Precedes the reply to a request that has published. The positions of its frames and CRLF follow.
RECEIPT: Final = b">2\r\n+published\r\n+"

ROUTER_ID_BYTES: Final = 12  # a feed's ID is the ID of its router process and a serial number
MAX_BACKLOG_BYTES: Final = 128 * 1024 * 1024  # the limit for undelivered frames, at either end

Positions = dict[bytes, int]
"""A position in each of some feeds, by the feed's ID."""


def encode_frame(words: list[bytes]) -> bytes:
    """Return a frame as a RESP3 push."""
    return b">" + encode_request(words)[1:]


def decode_frame(wire: bytes) -> list[bytes]:
    """Reverse :func:`encode_frame`."""
    frames: list[list[bytes]] = []
    take_requests(b"*" + wire[1:], MAX_LOGGED_BULK_BYTES, frames)
    return frames[0]


def format_positions(positions: Positions) -> bytes:
    """Return positions as one line of text.

    >>> format_positions({b"a1": 7, b"b4": 2})
    b'a1 7 b4 2'
    """
    return b" ".join([b"%b %d" % (feed, position) for feed, position in positions.items()])


def parse_positions(text: bytes) -> Positions:
    """Reverse :func:`format_positions`. Raises ValueError."""
    words = text.split()
    return {words[at - 1]: convert_integer(words[at]) for at in range(1, len(words), 2)}
