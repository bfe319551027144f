"""Reads the function libraries of a server."""

from __future__ import annotations

from sentrio.cluster.operator.model.errors import Failed
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply


async def read_libraries(connection: AsyncConnection) -> dict[bytes, bytes]:
    """Return the code of a server's function libraries by name, or {} before Redis 7.0.

    Raises Failed if the server refuses to list them, and Unreachable.
    """
    try:
        rows = await connection.call("FUNCTION", "LIST", "WITHCODE")
    except ErrorReply as error:
        if "unknown command" in error.text:
            return {}
        raise Failed(
            f"{connection.address} does not list its function libraries: {error.text}. "
            "The user needs the right +function|list."
        ) from None
    libraries = [dict(zip(row[::2], row[1::2], strict=True)) for row in rows]
    return {library[b"library_name"]: library[b"library_code"] for library in libraries}
