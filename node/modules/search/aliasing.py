"""Keeps the queries for an alias working while the alias moves to another index.

A query resolves its alias once, so that all shards use the same index. That index may be dropped
while the query waits for a shard, although the alias has a valid index at every moment.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from sentrio.node.module_api import Arguments, Context, Reply, ReplyError
from sentrio.node.modules.search.registration import ALIAS_PREFIX


async def follow_alias(
    ctx: Context, name: bytes, args: Arguments, run: Callable[[], Awaitable[Reply]]
) -> Reply:
    """Run a query that parses ``args``. If it fails after the alias ``name`` has moved, repeat it.

    Raises the query's ReplyError otherwise.
    """
    start, entry = args.position, ALIAS_PREFIX + name
    while True:
        index = ctx.server.metadata.get(entry)
        try:
            return await run()
        except ReplyError:
            if ctx.server.metadata.get(entry) == index:
                raise
        args.position = start
