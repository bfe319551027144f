"""Caches the parsed trees of large documents that are in use, so that small accesses are fast.

A document is *hot* while its tree is cached. It becomes hot at its second use within
MAX_IDLE_SECONDS, so a single pass over all keys costs no memory. It becomes *cold* again after
MAX_IDLE_SECONDS without a use, or when its tree is evicted to make room for other trees.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from typing import Final
from weakref import ref

from sentrio.node.module_api import Context, Server
from sentrio.node.modules.json.document import Document, LargeDocument, to_tree
from sentrio.node.modules.json.tree import Json, measure_memory

MAX_IDLE_SECONDS: Final = 10.0
SWEEP_INTERVAL_SECONDS: Final = 1.0
MAX_CACHE_BYTES: Final = 64 * 1024 * 1024
# This many trees are kept even if they exceed MAX_CACHE_BYTES, since the largest trees cost the
# most to parse again.
MIN_CACHED_TREES: Final = 16
PARSE_NS_PER_BYTE: Final = 20


def load_tree(ctx: Context, document: Document) -> Json:
    """Return a document's tree, and record the use for the cache.

    If parsing an uncached document would be slow, a read is offloaded to a forked child.
    """
    if isinstance(document, LargeDocument):
        ctx.server.state(TreeCache).touch(document)
        if not document.is_hot:
            ctx.offload(document.size * PARSE_NS_PER_BYTE)
    return to_tree(document)


class TreeCache:
    """An LRU cache of the parsed trees of large documents. A cached document is called hot."""

    def __init__(self, server: Server) -> None:
        self._server = server
        # The size of each tree in bytes, least recently used first. The references are weak, so an
        # entry disappears with its document, however the key is removed.
        self._sizes: OrderedDict[ref[LargeDocument], int] = OrderedDict()
        self._memory = 0
        server.every(SWEEP_INTERVAL_SECONDS, self._start_sweep)

    def touch(self, document: LargeDocument) -> None:
        """Record a use of a document, which may cache its tree and evict other trees."""
        if document.is_hot:
            self._sizes.move_to_end(ref(document))
        elif not self._is_idle(document):
            self.add(document, to_tree(document))
        document.used_at = self._server.monotonic()
        while self._memory > MAX_CACHE_BYTES and len(self._sizes) > MIN_CACHED_TREES:
            self.discard(self._get_oldest())

    def add(self, document: LargeDocument, tree: Json) -> None:
        """Cache the tree of a document that is not cached yet."""
        document.tree, document.is_hot = tree, True
        self._sizes[ref(document, self._remove)] = 0
        self.resize(document, measure_memory(tree))

    def discard(self, document: LargeDocument) -> None:
        """Evict a document's tree from the cache, if it is cached."""
        if document.is_hot:
            document.drop_tree()
            self._remove(ref(document))

    def resize(self, document: LargeDocument, growth: int) -> None:
        """Record that a document's cached tree has grown by ``growth`` bytes."""
        self._sizes[ref(document)] += growth
        self._account(growth)

    def _account(self, growth: int) -> None:
        self._memory += growth
        self._server.set_memory(self._memory)

    def _remove(self, reference: ref[LargeDocument]) -> None:
        self._account(-self._sizes.pop(reference))

    def _is_idle(self, document: LargeDocument) -> bool:
        used_at = document.used_at
        return used_at is None or self._server.monotonic() - used_at > MAX_IDLE_SECONDS

    def _get_oldest(self) -> LargeDocument:
        document = next(iter(self._sizes))()
        assert document is not None
        return document

    def _start_sweep(self, ctx: Context) -> None:
        if self._sizes:
            self._server.spawn(self._sweep())

    def _sweep(self) -> Iterator[None]:
        while self._sizes and self._is_idle(self._get_oldest()):
            self.discard(self._get_oldest())
            yield
