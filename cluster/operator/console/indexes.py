"""Reads the search indexes of a deployment, and the progress of their builds."""

from __future__ import annotations

from typing import Final, NamedTuple

from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, parse_pairs
from sentrio.node.client.errors import ErrorReply

MAX_INDEXES: Final = 100


class IndexSummary(NamedTuple):
    """What FT.INFO reports about an index, for all shards together.

    fields      the name and the type of each field
    memory      in bytes
    progress    the fraction of the existing keys that has been scanned; None after the scan
    failures    how often a document was left out because of an invalid value
    """

    key_type: str
    prefixes: list[bytes]
    fields: list[tuple[str, str]]
    documents: int
    memory: int
    progress: float | None
    failures: int
    last_failure: str


class IndexListing(NamedTuple):
    """The first MAX_INDEXES indexes by name, each with its summary or with an error text."""

    indexes: dict[bytes, IndexSummary | str]
    total: int


async def read_indexes(pool: NodePool, master: Address) -> IndexListing:
    """Return the indexes. Any master answers for all shards. Raises ErrorReply, Unreachable."""
    try:
        names = sorted(await pool.call(master, "FT._LIST"))
    except ErrorReply as error:
        if not error.text.startswith("ERR unknown command"):
            raise
        names = []  # a Redis or Valkey without search
    shown = names[:MAX_INDEXES]
    replies = await pool.pipeline(master, [("FT.INFO", name) for name in shown])
    return IndexListing(dict(zip(shown, map(_summarize, replies), strict=True)), len(names))


def _summarize(reply: Reply) -> IndexSummary | str:
    if isinstance(reply, ErrorReply):
        return reply.text
    info = parse_pairs(reply)
    definition = parse_pairs(info["index_definition"])
    # Flags without values follow the identifier, the name and the type of a field.
    fields = [parse_pairs(words[:6]) for words in info["attributes"]]
    errors = parse_pairs(info.get("Index Errors", []))
    key, reason = errors.get("last indexing error key"), errors.get("last indexing error")
    return IndexSummary(
        definition["key_type"],
        definition["prefixes"],
        [(field["attribute"], field["type"]) for field in fields],
        int(info["num_docs"]),
        int(float(info.get("total_index_memory_sz_mb", 0)) * (1 << 20)),
        float(info["percent_indexed"]) if int(info["indexing"]) else None,
        int(info["hash_indexing_failures"]),
        f"{key}: {reason}" if key else "",
    )
