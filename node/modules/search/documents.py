"""FT.MGET, a deprecated command that client libraries still offer."""

from __future__ import annotations

from typing import TypeAlias

from msgspec import msgpack

from sentrio.node.module_api import Context, Reply
from sentrio.node.modules.search import shard_functions
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.catalog import find_index, open_index
from sentrio.node.modules.search.errors import refuse
from sentrio.node.modules.search.index import READ_NS
from sentrio.node.modules.search.query.matching import find_visible

Hashes: TypeAlias = dict[bytes, dict[bytes, bytes]]


async def get_documents(ctx: Context, name: bytes, keys: list[bytes]) -> Reply:
    """Return each key's fields and values as a flat array, or None if it is not in the index."""
    index = find_index(ctx, name)
    if index.schema.is_json:
        raise refuse(b"FT.MGET ON JSON")
    found: Hashes = {}
    for reply in await ctx.gather(
        shard_functions.READ_DOCUMENTS, msgpack.encode((index.name, keys))
    ):
        found |= msgpack.decode(reply, type=Hashes)
    rows = {key: [part for pair in each.items() for part in pair] for key, each in found.items()}
    return [rows.get(key) for key in keys]


async def read_documents(ctx: Context, request: bytes) -> bytes:
    """Return one shard's part of FT.MGET."""
    name, keys = msgpack.decode(request, type=tuple[bytes, set[bytes]])
    index, budget = await open_index(ctx, name, lambda _: set()), Budget(ctx, 0)
    budget.charge(READ_NS * len(keys))
    visible = find_visible(ctx, index, budget)
    docs = {key: index.ids[key] for key in sorted(keys) if key in index.ids}
    return msgpack.encode(
        {key: index.read(doc).load_all() for key, doc in docs.items() if doc in visible}
    )
