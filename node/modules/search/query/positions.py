"""Finds the positions at which the parts of a query match, for batches of documents."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

import numpy as np
from pyroaring import BitMap

from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.fields.columns import Ids, to_bitmap, to_ids
from sentrio.node.modules.search.index import Index
from sentrio.node.modules.search.query.nodes import Combination, Node, Optional, TextMatch
from sentrio.node.modules.search.query.proximity import DOC_SHIFT, Places
from sentrio.node.modules.search.query.terms import is_in_scope, list_words

# The limit for the words in a batch's documents times the words in the query. It bounds the memory
# of a query, and keeps the arrays in the CPU cache.
MAX_BATCH_CELLS: Final = 1 << 18
# The estimated time for each word of the query, in each document and at each of its positions.
DOC_NS: Final = 100
WORD_NS: Final = 3
NOWHERE: Final[Places] = np.empty(0, np.int64)


class NodeMatches(NamedTuple):
    """What the nodes of a query have matched in an index (see :class:`.matching.Matches`)."""

    found: dict[Node, BitMap]
    terms: dict[Node, dict[bytes, BitMap]]


def locate_children(
    index: Index, budget: Budget, matches: NodeMatches, group: Combination, ids: Ids
) -> Iterator[tuple[Ids, list[Places]]]:
    """Split ascending document IDs into batches, and yield each with the places of each child.

    Places are defined in :mod:`.proximity`. In an index with NOOFFSETS, words have no places.
    Raises ReplyError if the query times out.
    """
    if b"NOOFFSETS" in index.schema.flags:
        yield ids, [NOWHERE]
        return
    sizes = np.ones(len(ids))
    for text in index.texts.values():
        sizes += text.lengths.take(ids)
    leaves = _count_leaves(group)
    budget.charge(leaves * (DOC_NS * len(ids) + WORD_NS * int(sizes.sum())))
    ends, start = sizes.cumsum(), 0
    while start < len(ids):
        stop = int(ends.searchsorted(ends[start] + MAX_BATCH_CELLS // leaves, "right"))
        batch = _Batch(index, budget, matches, ids[start:stop])
        yield ids[start:stop], [batch.locate(child) for child in group.children]
        start = stop


def _count_leaves(node: Node) -> int:
    if isinstance(node, Combination):
        return sum(map(_count_leaves, node.children)) or 1
    return _count_leaves(node.child) if isinstance(node, Optional) else 1


class _Batch:
    """The words of some documents in all TEXT fields."""

    def __init__(self, index: Index, budget: Budget, matches: NodeMatches, ids: Ids) -> None:
        self._index = index
        self._budget = budget
        self._matches = matches
        self._ids = ids
        # For each field: the term IDs of all documents in one array, the offset at which each
        # document ends there, and what to add to an offset in each document to get a place.
        self._fields: dict[bytes, tuple[Ids, Places, Places]] = {}
        docs = ids.tolist()
        starts = np.arange(len(ids), dtype=np.int64) << DOC_SHIFT
        for name, text in index.texts.items():
            words, sizes = text.read_words(docs)
            ends = sizes.cumsum()
            starts += sizes  # as in Redis, positions continue from one field to the next
            self._fields[name] = words, ends, starts - ends

    def locate(self, node: Node) -> Places:
        """Return the places of a node's words, in the documents that match the node."""
        self._budget.check_timeout()
        if isinstance(node, TextMatch):
            return self._locate_terms(node)
        if isinstance(node, Optional):
            return self.locate(node.child)
        if not isinstance(node, Combination):
            return NOWHERE
        places = _merge([self.locate(child) for child in node.children])
        matching = to_ids(to_bitmap(self._ids) & self._matches.found[node])
        is_matching = np.zeros(len(self._ids), np.bool_)
        is_matching[self._ids.searchsorted(matching)] = True
        return places.compress(is_matching[places >> DOC_SHIFT])

    def _locate_terms(self, node: TextMatch) -> Places:
        index, terms = self._index, self._matches.terms[node]
        parts = []
        for name, (words, ends, shifts) in self._fields.items():
            if is_in_scope(index, name, node.scope):
                wanted = [word for term in terms for word in list_words(index, name, term)]
                offsets = index.texts[name].locate(words, wanted)
                parts.append(offsets + shifts[ends.searchsorted(offsets, "right")])
        return _merge(parts)


def _merge(parts: list[Places]) -> Places:
    """Merge ascending arrays. Duplicates stay, since they do not change any distance."""
    return parts[0] if len(parts) == 1 else np.sort(np.concatenate([NOWHERE, *parts]))
