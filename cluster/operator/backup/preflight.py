"""Checks that the target can accept a backup, before a restore writes anything."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sentrio.cluster.operator.backup.attempts import gather, is_transient
from sentrio.cluster.operator.backup.libraries import read_libraries
from sentrio.cluster.operator.backup.limits import MIN_REQUEST_LIMIT_BYTES, lift_limits
from sentrio.cluster.operator.backup.servers import ShardMaster, format_slots
from sentrio.cluster.operator.backup.verification import Contents
from sentrio.cluster.operator.cli.replies import format_key
from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.errors import ErrorReply
from sentrio.node.rdb.format import HASH_METADATA, STREAM_5

# The RDB types that only newer servers support. Each maps to a command that was introduced with the
# type, a description of the feature, and the server versions that support it.
NEWER_TYPES: Final = {
    HASH_METADATA: ("HPEXPIREAT", "fields that expire", "Redis 7.4, Valkey 9"),
    STREAM_5: ("XNACK", "idempotent producers or released entries", "Redis 8.8"),
}


async def check_target(pool: NodePool, masters: Sequence[ShardMaster], contents: Contents) -> None:
    """Raise Refused if these masters would reject a key of the backup.

    Can also raise ErrorReply and Unreachable.
    """
    if masters[0].is_replica:
        info = masters[0].info
        raise Refused(
            f"{masters[0].name} is a replica. Restore into its master, "
            f"{info.get('master_host')}:{info.get('master_port')}."
        )
    assigned = sum(master.slots for master in masters)
    for file in contents.files:
        if missing := file.used_slots & ~assigned:
            raise Refused(
                f"{file.path} has keys in the slots {format_slots(missing)}, which no master owns. "
                "Run `sentrio cluster create` or `sentrio cluster fix` first."
            )

    async def check(master: ShardMaster) -> None:
        await check_databases(pool, master, max(contents.databases, default=0), "backup")
        await _check_types(pool, master, contents)
        await _check_string_size(pool, master, contents)

    await gather(check, [master for master in masters if master.slots])


async def find_conflicting_libraries(
    pool: NodePool, masters: Sequence[ShardMaster], libraries: dict[bytes, bytes]
) -> list[str]:
    """Return the names of the ``libraries`` that exist on a master with different code.

    ``libraries`` maps the name of each function library to its code.
    """
    names = set()
    for master in masters if libraries else ():
        async with pool.connected(master.address) as connection:
            present = await read_libraries(connection)
        names |= {name for name, code in present.items() if libraries.get(name, code) != code}
    return sorted(name.decode() for name in names)


async def check_databases(pool: NodePool, master: ShardMaster, last: int, origin: str) -> None:
    """Raise Refused unless a master has the database number ``last``.

    ``origin`` says where the keys come from, such as "backup", for the error message.
    """
    if not last:
        return
    reply, _ = await pool.pipeline(master.address, [["SELECT", last], ["SELECT", 0]])
    if isinstance(reply, ErrorReply):
        if is_transient(reply):
            raise reply
        directive = "cluster-databases" if master.member else "databases"
        raise Refused(
            f"The {origin} has keys in database {last}, which {master.name} refuses: {reply.text}. "
            f"The target needs `{directive} {last + 1}` or more."
        )


async def _check_types(pool: NodePool, master: ShardMaster, contents: Contents) -> None:
    examples = {kind: key for f in contents.files for kind, key in f.inventory.examples.items()}
    for kind in examples.keys() & NEWER_TYPES.keys():
        command, feature, servers = NEWER_TYPES[kind]
        (reply,) = await pool.pipeline(master.address, [["COMMAND", "INFO", command]])
        if reply == [None]:
            raise Refused(
                f"The key {format_key(examples[kind])} has {feature}, which {master.name} "
                f"({master.product}) does not support. Restore into Sentrio, {servers} or later."
            )


async def _check_string_size(pool: NodePool, master: ShardMaster, contents: Contents) -> None:
    size = max(file.inventory.max_string_bytes for file in contents.files)
    if size <= MIN_REQUEST_LIMIT_BYTES:
        return
    async with pool.connected(master.address) as connection:
        if await lift_limits(connection):
            return
    for directive in ("proto-max-bulk-len", "client-query-buffer-limit"):
        (reply,) = await pool.pipeline(master.address, [["CONFIG", "GET", directive]])
        if isinstance(reply, list) and reply and int(reply[1]) < size:
            raise Refused(
                f"A value has {size} bytes, and {master.name} accepts only {int(reply[1])}. Raise "
                f"its `{directive}`."
            )
