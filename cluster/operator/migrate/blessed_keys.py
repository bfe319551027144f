"""Finds the keys that BLESS protects from eviction in Redis 8.12. DUMP leaves that flag out."""

from __future__ import annotations

from sentrio.cluster.operator.backup.attempts import is_transient
from sentrio.cluster.operator.backup.servers import ShardMaster
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import count_keys, parse_info
from sentrio.node.rdb.foreign import BLESS_NAME, add_remedy
from sentrio.node.rdb.omissions import Omissions


async def describe_blessed(pool: NodePool, master: ShardMaster) -> list[str]:
    """Describe a master's BLESS flags, if it has any. Raises ErrorReply, Unreachable."""
    if "blessed_keys" not in master.info:
        return []
    info = parse_info(await pool.call(master.address, "INFO"))
    count = int(info.get("blessed_keys", 0))
    omissions = Omissions()
    for database in count_keys(info) if count else ():
        cursor = b""
        while cursor != b"0":
            request = [b"BLESS", b"SCAN", cursor or b"0", b"NO-EVICT", b"COUNT", b"1000"]
            (reply,) = await pool.pipeline(master.address, [request], database)
            if isinstance(reply, ErrorReply):
                if is_transient(reply):
                    raise reply
                keys = f"the {BLESS_NAME} of {count} keys, which BLESS SCAN does not list"
                return [add_remedy(keys, BLESS_NAME)]
            cursor, names = reply
            for name in names:
                omissions.add_key(BLESS_NAME, name)
    return omissions.describe()
