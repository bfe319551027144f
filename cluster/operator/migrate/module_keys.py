"""Finds the keys of module types that a copy by DUMP and RESTORE would not carry over."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from sentrio.cluster.operator.backup.servers import ShardMaster
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.resharding.data_types import FIRST_WITH_MORE_TYPES
from sentrio.node.client.codec import Reply, raise_if_error
from sentrio.node.rdb.foreign import BITMAP_NAME, PATH_HASH_NAME
from sentrio.node.rdb.reader import RdbRecord
from sentrio.node.structures.module_value import ModuleValue
from sentrio.node.types.stream.value import Stream

# The replies to TYPE that need no module. `none` means that the key has just been deleted.
CORE_TYPES: Final = frozenset(b"string list set zset hash stream none".split())
FOREIGN_REPLIES: Final = {b"bitmap": BITMAP_NAME, b"pathhash": PATH_HASH_NAME}
SERIES_TYPE: Final = "TSDB-TYPE"
NOTIFYING_MODULES: Final = {"json.": "ReJSON-RL", "ts.": SERIES_TYPE}
"""The modules that are known to send keyspace notifications: their commands' prefix, and type."""


def may_change_silently(record: RdbRecord | None) -> bool:
    """Return whether a key can change without a keyspace notification."""
    value = None if record is None else record.value
    if isinstance(value, ModuleValue):
        return value.type_name not in NOTIFYING_MODULES.values()
    return isinstance(value, Stream) and bool(value.groups)


def may_have_module_keys(info: Mapping[str, str]) -> bool:
    """Return whether a server with this INFO has a module, or the arrays of Redis 8."""
    return "module" in info or int(info["redis_version"].partition(".")[0]) >= FIRST_WITH_MORE_TYPES


async def find_module_keys(
    pool: NodePool, master: ShardMaster, database: int, keys: Sequence[bytes]
) -> dict[str, list[bytes]]:
    """Return those keys that have the type of a module, by the name of their type.

    Raises ErrorReply and Unreachable.
    """
    types = await pool.pipeline(master.address, [["TYPE", key] for key in keys], database)
    found: dict[str, list[bytes]] = {}
    for key, name in zip(keys, map(raise_if_error, types), strict=True):
        if name not in CORE_TYPES:
            found.setdefault(FOREIGN_REPLIES.get(name, name.decode()), []).append(key)
    return found


async def find_series_with_rules(
    pool: NodePool, master: ShardMaster, database: int, series: Sequence[bytes]
) -> dict[bytes, dict[bytes, Reply]]:
    """Return TS.INFO for those series that have a compaction rule which DUMP leaves out.

    RedisTimeSeries saves rules only in snapshots (`series_rdb_save`), whereas Sentrio's DUMP
    includes them. Both the source and the destination of a rule count. Raises Unreachable.
    """
    if master.is_sentrio or not series:
        return {}
    found = await fetch_series_info(pool, master, database, series)
    return {
        key: info for key, info in found.items() if info.get(b"rules") or info.get(b"sourceKey")
    }


async def fetch_series_info(
    pool: NodePool, master: ShardMaster, database: int, series: Sequence[bytes]
) -> dict[bytes, dict[bytes, Reply]]:
    """Return the fields of TS.INFO by key, for those series that exist. Raises Unreachable."""
    replies = await pool.pipeline(master.address, [["TS.INFO", key] for key in series], database)
    return {
        key: dict(zip(reply[::2], reply[1::2], strict=True))
        for key, reply in zip(series, replies, strict=True)
        if isinstance(reply, list)  # an error means that the key has just been deleted
    }
