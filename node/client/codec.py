"""Encodes requests and decodes replies, in RESP2."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence
from typing import Any, Final

import hiredis

from sentrio.node.client.address import Address
from sentrio.node.client.errors import ErrorReply, InvalidReply
from sentrio.node.protocol.resp import encode_request

RECEIVE_BYTES: Final = 64 * 1024
"""How much a connection reads from its socket at a time."""
INCOMPLETE: Final = object()
"""Returned by :meth:`ReplyReader.read` while it needs more data. None is a valid reply."""

Word = bytes | str | int
Request = Sequence[Word]
Reply = Any
"""bytes (also for a simple string), int, None, ErrorReply, or a list of these."""


def encode_requests(requests: Iterable[Request]) -> bytes:
    """Encode requests, to be sent in one write. Text is sent as UTF-8, and numbers as text."""
    return b"".join(
        encode_request([word if isinstance(word, bytes) else str(word).encode() for word in words])
        for words in requests
    )


class ReplyReader:
    r"""Decodes the output of one connection, however it is split into chunks.

    ``max_bytes`` limits the memory that an incomplete reply can take. With ``decode``, strings are
    returned as str instead of bytes.

    >>> reader = ReplyReader()
    >>> reader.feed(b":1\r\n+PO")
    >>> reader.read(), reader.read() is INCOMPLETE
    (1, True)
    """

    def __init__(self, *, max_bytes: int = sys.maxsize, decode: bool = False) -> None:
        self._parser = hiredis.Reader(
            protocolError=InvalidReply,
            replyError=ErrorReply,
            encoding="utf-8" if decode else None,
            errors="replace",
            notEnoughData=INCOMPLETE,
        )
        self._max_bytes = max_bytes
        self._pending_bytes = 0  # bytes fed since the last complete reply

    def feed(self, data: bytes) -> None:
        """Add bytes that were received."""
        self._parser.feed(data)
        self._pending_bytes += len(data)

    def read(self) -> Reply:
        """Return the next reply, or INCOMPLETE. Raises InvalidReply."""
        reply = self._parser.gets()
        if reply is not INCOMPLETE:
            self._pending_bytes = 0
        elif self._pending_bytes > self._max_bytes:
            raise InvalidReply("the reply is too long")
        return reply


def raise_if_error(reply: Reply) -> Reply:
    """Return ``reply``, or raise it if it is an ErrorReply."""
    if isinstance(reply, ErrorReply):
        raise reply
    return reply


def finish_call(address: Address, request: Request, reply: Reply) -> Reply:
    """Return the reply to a single call. If it is an ErrorReply, set ``origin`` and raise it."""
    if isinstance(reply, ErrorReply):
        command = request[0].decode() if isinstance(request[0], bytes) else request[0]
        reply.origin = f"{address}: {command}"
    return raise_if_error(reply)


def parse_pairs(reply: Reply) -> dict[str, Any]:
    """Return a flat list of names and values, such as the reply to CONFIG GET, as a dict.

    Strings are decoded; nested lists stay as they are. Raises ErrorReply for an error reply, and
    ValueError for any other reply that is not such a list.
    """
    if not isinstance(raise_if_error(reply), list) or len(reply) % 2:
        raise ValueError("not a list of fields")
    items = [item.decode(errors="replace") if isinstance(item, bytes) else item for item in reply]
    return dict(zip(items[::2], items[1::2], strict=True))
