"""The result of a search, as the shards send it to the node that received the command."""

from __future__ import annotations

from msgspec import Struct

from sentrio.node.modules.search.query.statistics import Statistics


class Hit(Struct, array_like=True, gc=False):
    """One matching document.

    Only the fields that are needed for the reply, or for merging the shards' results, are set.
    """

    doc: int
    key: bytes
    content: dict[bytes, bytes]
    score: float = 0.0
    distance: float = 0.0
    sort_key: float | bytes | None = None
    payload: bytes | None = None


class Page(Struct, array_like=True):
    """A consecutive range of hits, and the total number of matches."""

    total: int
    hits: list[Hit]
    statistics: Statistics | None = None  # the shard's own, if the request ``is_lookup``
