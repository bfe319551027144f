"""Finds keys that a target server cannot load, before any key is transferred.

Redis 8 and servers with modules have types that Sentrio lacks, older servers cannot read hashes
with fields that expire, and some types need a module. A move would stop at the first such key,
leaving its slot half migrated, and a replica would never load its snapshot.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Awaitable, Callable, Container, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.topology import Member, Topology
from sentrio.cluster.operator.resharding.mover import MAX_KEYS_SHOWN, format_typed_keys
from sentrio.cluster.operator.resharding.planning import group_by_route
from sentrio.cluster.placement.balancing import Move
from sentrio.node.bundle import BUNDLED_MODULES
from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import parse_info
from sentrio.node.persistence.unsupported import SKIP_DIRECTIVE
from sentrio.node.protocol.slots import SLOTS, key_slot
from sentrio.node.rdb.format import HASH_LISTPACK_EX, HASH_METADATA, VALKEY_HASH

Check: TypeAlias = Callable[[AsyncConnection, Container[int]], Awaitable[None]]
"""A check of a source connection's database. It raises Refused if the given slots have keys that
the target cannot read, and Failed or Unreachable if the check itself fails.
"""

# The TYPE replies of keys that Sentrio can read. `none` means that the key has just been deleted.
READABLE: Final = frozenset((b"string", b"list", b"set", b"zset", b"hash", b"stream", b"none")) | {
    each.codec.module.encode() for module in BUNDLED_MODULES for each in module._declared.types
}
# The first major version of Redis that has types which Sentrio lacks.
FIRST_WITH_MORE_TYPES: Final = 8
# The first versions that support hash field expiration, by INFO field. Valkey comes first, since it
# also reports `redis_version`.
FIRST_WITH_EXPIRING_FIELDS: Final = {"valkey_version": (9,), "redis_version": (7, 4)}
# Matches a Redis or Valkey INFO keyspace line of a database with expiring hash fields.
EXPIRING_FIELDS: Final = re.compile(r"(subexpiry|keys_with_volatile_items)=[1-9]")
# The RDB types (the first byte of a DUMP) of hashes with expiring fields.
EXPIRING_HASHES: Final = (HASH_METADATA, HASH_LISTPACK_EX, VALKEY_HASH)
SCAN_COUNT: Final = 1000


async def check_moves(pool: NodePool, topology: Topology, moves: Sequence[Move]) -> None:
    """Raise Refused if the target of a move cannot read some keys. Raises Failed, Unreachable."""
    members = topology.members
    transfers = [
        (members[source], members[target].address, slots)
        for (source, target), slots in group_by_route(moves).items()
        if source in members and target in members
    ]
    await check_transfers(pool, transfers)


async def check_replica(pool: NodePool, master: Member, replica: Address, display: Display) -> None:
    """Like :func:`check_moves`, for a new replica. Only warn if the replica may skip the keys."""
    try:
        await check_transfers(pool, [(master, replica, range(SLOTS))])
    except Refused as error:
        (reply,) = await pool.pipeline(replica, [["CONFIG", "GET", SKIP_DIRECTIVE]])
        if not isinstance(reply, list) or not reply:  # other products lack the directive
            raise
        if reply[1] != b"yes":
            raise Refused(f"{error} Or set `{SKIP_DIRECTIVE} yes` on {replica}.") from None
        display.warn(f"{error} Otherwise the replica leaves them out.")


async def check_transfers(
    pool: NodePool, transfers: Iterable[tuple[Member, Address, Iterable[int]]]
) -> None:
    """Like :func:`check_moves`, for transfers given as (source, target, slots)."""
    sources: dict[str, Member] = {}
    # For each source ID, the slots that each check must cover. The slots of all transfers are
    # merged, so that each check scans a source only once.
    leaving: dict[str, dict[Check, set[int]]] = defaultdict(lambda: defaultdict(set))
    for source, target, slots in transfers:
        async with pool.connected(target) as connection:
            checks = await choose_checks(connection)
        for check in checks:
            sources[source.id] = source
            leaving[source.id][check].update(slots)
    for database, holders in (await pool.find_databases(sources.values())).items():
        for holder in holders:
            async with pool.connected(holder.address, database) as connection:
                for check, slots in leaving[holder.id].items():
                    await check(connection, slots)


async def choose_checks(target: AsyncConnection) -> list[Check]:
    """Return the checks that keys must pass before they go to ``target``. Raises Unreachable."""
    (reply,) = await target.pipeline([["INFO", "server"]])
    about = parse_info(reply)
    if "sentrio_version" in about:
        return [_refuse_other_types]
    checks: list[Check] = [each.refuse for each in MODULES if not await each.is_loaded(target)]
    for field, first in FIRST_WITH_EXPIRING_FIELDS.items():
        if field in about:
            version = tuple(int(number) for number in re.findall(r"\d+", about[field]))
            return [*checks, _refuse_expiring_fields] if version < first else checks
    return checks


@dataclass(frozen=True)
class _RequiredModule:
    """A module that other servers need for some of Sentrio's types.

    ``pattern`` matches the module in INFO, and ``contents`` describes the values of its ``types``.
    """

    name: str
    pattern: bytes
    contents: str
    types: tuple[str, ...]

    async def is_loaded(self, server: AsyncConnection) -> bool:
        """Return whether a server has the module."""
        (reply,) = await server.pipeline([["INFO", "modules"]])
        return isinstance(reply, bytes) and re.search(self.pattern, reply) is not None

    async def refuse(self, source: AsyncConnection, slots: Container[int]) -> None:
        """Raise Refused if the source has values of the module in these slots."""
        if not await self.is_loaded(source):
            return
        for name in self.types:
            found = await _find(
                source, slots, "TYPE", lambda kind: b"" if kind == b"none" else kind, "TYPE", name
            )
            if found:
                raise Refused(
                    f"{source.address} has {self.contents}, which the target cannot read: "
                    f"{format_typed_keys(found)}. Load the {self.name} module there, or delete "
                    "them first."
                )


MODULES: Final = (
    # Redis calls this module ReJSON, and Valkey calls it json.
    _RequiredModule("JSON", rb"module:name=(ReJSON|json),", "JSON documents", ("ReJSON-RL",)),
    # Version 1 of a module named bf is Valkey's, which has another format.
    _RequiredModule(
        "RedisBloom",
        rb"module:name=bf,ver=[2-9]\d{4},",
        "filters or sketches",
        ("MBbloom--", "MBbloomCF", "CMSk-TYPE"),
    ),
    _RequiredModule("RedisTimeSeries", rb"module:name=timeseries,", "time series", ("TSDB-TYPE",)),
)


async def _refuse_other_types(source: AsyncConnection, slots: Container[int]) -> None:
    """Raise Refused if the source has keys of types that Sentrio lacks in these slots."""
    if not await _may_have_more_types(source):
        return
    found = await _find(source, slots, "TYPE", lambda kind: b"" if kind in READABLE else kind)
    if found:
        raise Refused(
            f"{source.address} has keys of types that Sentrio cannot read: "
            f"{format_typed_keys(found)}. Delete or convert them first."
        )


async def _refuse_expiring_fields(source: AsyncConnection, slots: Container[int]) -> None:
    """Raise Refused if the source has hashes with expiring fields in these slots."""
    (reply,) = await source.pipeline([["INFO", "keyspace"]])
    if not EXPIRING_FIELDS.search(parse_info(reply).get(f"db{source.database}", "")):
        return

    def classify(dump: bytes) -> bytes:
        return b"hash" if dump[0] in EXPIRING_HASHES else b""

    found = await _find(source, slots, "DUMP", classify, "TYPE", "hash")
    if found:
        raise Refused(
            f"{source.address} has keys with fields that expire, which servers before Redis 7.4 "
            f"and Valkey 9 cannot read: {format_typed_keys(found)}. Use HPERSIST on their "
            "fields first, or upgrade the target."
        )


async def _find(
    source: AsyncConnection,
    slots: Container[int],
    command: str,
    classify: Callable[[bytes], bytes],
    *options: str,
) -> dict[bytes, bytes]:
    """Return the first few unreadable keys in ``slots``, each with its type.

    ``command`` is sent for each key that SCAN finds with ``options``. ``classify`` takes the reply,
    and returns the key's type if the key is unreadable, or else b"".
    """
    found: dict[bytes, bytes] = {}
    cursor = b"0"
    while len(found) < MAX_KEYS_SHOWN:
        try:
            cursor, keys = await source.call("SCAN", cursor, "COUNT", SCAN_COUNT, *options)
        except ErrorReply as error:
            raise Failed(f"{source.address}: SCAN: {error.text}") from None
        keys = [key for key in keys if key_slot(key) in slots]
        replies = await source.pipeline([command, key] for key in keys)
        # Error replies are skipped. They are redirections for slots that are already migrating.
        found |= {
            key: kind
            for key, reply in zip(keys, replies, strict=True)
            if isinstance(reply, bytes) and (kind := classify(reply))
        }
        if cursor == b"0":
            break
    return found


async def _may_have_more_types(source: AsyncConnection) -> bool:
    replies = await source.pipeline([["INFO", "server"], ["INFO", "modules"]])
    server, modules = map(parse_info, replies)
    if "sentrio_version" in server:
        return False
    major = server.get("redis_version", "").partition(".")[0]
    return "module" in modules or not major.isdecimal() or int(major) >= FIRST_WITH_MORE_TYPES
