"""Finds a sentinel by its announcements on a node (see `sentinel/monitor/hello.py`)."""

from __future__ import annotations

import contextlib
from typing import Final

from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.info import parse_integer
from sentrio.node.protocol.ports import MAX_PORT

HELLO_CHANNEL: Final = "__sentinel__:hello"
HELLO_INTERVAL_SECONDS: Final = 2.0
HELLO_FIELDS: Final = 8


def parse_hello(payload: bytes) -> tuple[Address, str] | None:
    """Return the address of the sentinel in an announcement, and the name of its master."""
    fields = payload.decode(errors="replace").split(",")
    port = parse_integer(fields[1]) if len(fields) == HELLO_FIELDS else None
    if port is None or not 0 < port <= MAX_PORT:
        return None
    return Address(fields[0], port), fields[4]


async def find_sentinel(connection: AsyncConnection) -> tuple[Address, str]:
    """Wait until a sentinel announces itself on the connection's node.

    Return the sentinel's address, and the name of a master that it monitors. Raises Unreachable.
    """
    found: list[tuple[Address, str]] = []

    class Found(Exception):
        """Ends the subscription."""

    def read(message: Reply) -> None:
        if isinstance(message, list) and message[0] == b"message":
            hello = parse_hello(message[2])
            if hello is not None:
                found.append(hello)
                raise Found

    with contextlib.suppress(Found):
        await connection.listen(("SUBSCRIBE", HELLO_CHANNEL), read)
    return found[0]
