"""Writes the catalog of a managed cluster, for `create` and `recover`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import trio

from sentrio.cluster.operator.model.errors import Failed
from sentrio.cluster.operator.model.node_pool import NodePool, pause_polling
from sentrio.cluster.operator.model.topology import Member
from sentrio.node.client.codec import Word
from sentrio.node.client.errors import ErrorReply
from sentrio.node.protocol.slots import format_slots

TIMEOUT_SECONDS: Final = 60.0
"""Seconds that the sentinels may take to start."""


async def write_catalog(pool: NodePool, node: Member, shards: Iterable[tuple[Member, int]]) -> bool:
    """Have ``node`` write a catalog with these shards, each given by a member and a slot mask.

    Return False if a majority of the sentinels already has one with other shards. Raises Failed if
    the sentinels do not answer, and Unreachable.
    """
    words: list[Word] = []
    for master, slots in shards:
        shard = await pool.call(master.address, "CLUSTER", "MYSHARDID")
        words += [master.id, shard, format_slots(slots)]
    deadline = trio.current_time() + TIMEOUT_SECONDS
    while True:
        began = trio.current_time()
        try:
            await pool.call(node.address, "CLUSTER", "BOOTSTRAP", *words)
        except ErrorReply as error:
            if error.code == "EXISTS":
                return False
            if error.code != "TRYAGAIN" or began > deadline:
                raise Failed(f"{node.name}: {error.text.partition(' ')[2]}") from None
            await pause_polling(began)
        else:
            return True
