"""Copies the function libraries of a server to the masters of a cluster, for `import`."""

from __future__ import annotations

from sentrio.cluster.operator.deployment.errors import Failed
from sentrio.cluster.operator.deployment.node_pool import NodePool
from sentrio.cluster.operator.deployment.topology import Topology
from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply


async def read_libraries(connection: AsyncConnection) -> dict[bytes, bytes]:
    """Return the code of a server's libraries by name; none if it is older than Redis 7.0.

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


async def copy_libraries(
    pool: NodePool, topology: Topology, libraries: dict[bytes, bytes], replace: bool
) -> list[bytes]:
    """Load libraries, given as code by name, into each master that lacks them.

    Return the names of the libraries that exist on a master with different code. These are skipped
    on all masters, to avoid mixing versions. With ``replace``, they are overwritten instead.

    Raises Failed, Unreachable.
    """
    present: dict[Address, dict[bytes, bytes]] = {}
    for master in topology.masters():
        async with pool.connected(master.address) as connection:
            present[master.address] = await read_libraries(connection)
    conflicts = []
    for name, code in libraries.items():
        if not replace and any(own.get(name, code) != code for own in present.values()):
            conflicts.append(name)
            continue
        for address, own in present.items():
            if own.get(name) == code:
                continue
            try:
                await pool.call(address, "FUNCTION", "LOAD", "REPLACE", code)
            except ErrorReply as error:
                raise Failed(
                    f"{address} refuses the function library {name.decode()}: {error.text}. "
                    "Delete or change it on one side, and import again."
                ) from None
    return conflicts
