"""Lifts the limits that would keep a Sentrio server from taking back its own data.

A value can grow beyond the size that one request may have, and a full server holds more than
`maxmemory`. `REPLCONF restore BYTES` allows both for as long as its connection is open, so an
interrupted restore leaves no changed setting behind.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from sentrio.node.client.codec import Reply
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply

MIN_REQUEST_LIMIT_BYTES: Final = 1 << 20
"""The lowest value of `proto-max-bulk-len` and of `client-query-buffer-limit`."""
MIN_BYTES_PER_SECOND: Final = 256 << 10
"""The lowest transfer rate that does not time out. The timeout grows with the request's size,
because one string may have hundreds of megabytes.
"""
MEMORY_FACTOR: Final = 1.25
"""The margin for data that take more memory when they are written in another order."""


class SourceMemory(NamedTuple):
    """The largest `maxmemory` and memory usage of a backup's masters, in bytes; 0 if unknown."""

    limit: int = 0
    used: int = 0

    def find_allowance(self, target_limit: int) -> int:
        """Return the bytes that a master with this `maxmemory` may use, or 0 to keep its limit.

        A master that is smaller than the source keeps its limit, since its host may be smaller too.

        >>> [SourceMemory(100, 120).find_allowance(limit) for limit in (0, 99, 100)]
        [0, 0, 150]
        """
        return int(MEMORY_FACTOR * max(self)) if 0 < self.limit <= target_limit else 0


async def lift_limits(connection: AsyncConnection, memory: int = 0) -> bool:
    """Ask for requests of any size, and for ``memory`` bytes of data. Raises Unreachable.

    Return False if the server refuses, as Redis and Valkey do.
    """
    (reply,) = await connection.pipeline([["REPLCONF", "restore", memory]])
    return not isinstance(reply, ErrorReply)


async def exchange_any_size(connection: AsyncConnection, wire: bytes, count: int) -> list[Reply]:
    """Send ``count`` encoded requests, and return their replies. Raises Unreachable."""
    if len(wire) > MIN_REQUEST_LIMIT_BYTES:
        await lift_limits(connection)
    return await connection.exchange(wire, count, len(wire) / MIN_BYTES_PER_SECOND)
