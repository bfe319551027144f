"""Finds the documents that match a query on one shard."""

# Compiled by mypyc.
from __future__ import annotations

from math import inf, nextafter
from typing import Final

from pyroaring import BitMap

from sentrio.node.module_api import Context, key_slot
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.fields.columns import to_bitmap, to_ids, unite
from sentrio.node.modules.search.fields.geo import METERS_PER_UNIT
from sentrio.node.modules.search.index import Index
from sentrio.node.modules.search.query.lexer import get_parameter
from sentrio.node.modules.search.query.nodes import (
    Circle,
    Everything,
    Intersection,
    Knn,
    Missing,
    Node,
    Not,
    Optional,
    Query,
    Range,
    ShapeMatch,
    Tags,
    TextMatch,
    Union,
    VectorRange,
)
from sentrio.node.modules.search.query.options import QueryOptions
from sentrio.node.modules.search.query.positions import NodeMatches, locate_children
from sentrio.node.modules.search.query.proximity import find_close
from sentrio.node.modules.search.query.terms import find_terms

NODE_NS: Final = 5000
SLOT_NS: Final = 300
WORD_NS: Final = 200
# The order in which an intersection evaluates its conditions, lowest number first. Node types that
# are not listed get 2. The conditions whose cost does not depend on the number of candidates come
# first.
_STAGES: Final[dict[type, int]] = {Tags: 0, TextMatch: 0, Missing: 0, Range: 1, VectorRange: 3}


def find_visible(ctx: Context, index: Index, budget: Budget) -> BitMap:
    """Return the documents that this shard must report.

    These are all documents in the index, except for those that another shard also stores and
    reports while their slot is being moved.
    """
    if not ctx.is_sharded:
        return index.docs
    slots, keys = ctx.find_exclusions()
    hidden = [index.ids[key] for key in keys if key in index.ids]
    if slots:
        budget.charge(SLOT_NS * len(index.ids))
        foreign = set(slots)
        hidden += [doc for key, doc in index.ids.items() if key_slot(key) in foreign]
    return index.docs - BitMap(hidden) if hidden else index.docs


class Matches:
    """The result of a query. Its bitmaps may belong to the index, and must not be changed.

    docs        the matching documents. With a ``limit``, this may be only that many documents
                with the lowest IDs, and they cannot be scored
    total       the number of all matching documents
    distances   for each of the query's `distance_names`, the distance by document
    found       for each node, a set that includes every document in ``docs`` that matched the
                node and its ancestors
    terms       for each node of words or tags, the documents of each term
    """

    def __init__(
        self,
        ctx: Context,
        index: Index,
        query: Query,
        options: QueryOptions,
        budget: Budget,
        limit: int | None = None,
    ) -> None:
        self.index = index
        self.query = query
        self.options = options
        self.budget = budget
        self.distances: dict[bytes, dict[int, float]] = {}
        self.found: dict[Node, BitMap] = {}
        self.terms: dict[Node, dict[bytes, BitMap]] = {}
        within = find_visible(ctx, index, budget)
        if options.keys is not None:
            within = within & BitMap([index.ids[key] for key in options.keys if key in index.ids])
        if query.knn is not None:
            self.docs = self._match(query.knn, self._match(query.root, within))
            self.total = len(self.docs)
        elif limit is None or budget.stopwatch is not None:
            self.docs = self._match(query.root, within)
            self.total = len(self.docs)
        else:
            self.docs, self.total = self._match_first(query.root, within, limit)

    def _match_first(self, root: Node, within: BitMap, limit: int) -> tuple[BitMap, int]:
        """Return at least the ``limit`` matches with the lowest IDs, and the number of all matches.

        If the last condition is a numeric range, its other matches are counted without being
        listed.
        """
        conditions = [root]
        if isinstance(root, Intersection) and not _needs_positions(root):
            conditions = _order_children(root)
        last = conditions.pop()
        for condition in conditions:
            within = self._match(condition, within)
        if not isinstance(last, Range):
            docs = self._match(last, within)
            return docs, len(docs)
        self.budget.charge(NODE_NS + len(within) // 8)
        low, high = _close_interval(last)
        return self.index.numbers[last.field].find_first(low, high, within, limit, self.budget)

    def _match(self, node: Node, within: BitMap) -> BitMap:
        """Return the documents in ``within`` that match a node."""
        self.budget.charge(NODE_NS + len(within) // 8)
        stopwatch = self.budget.stopwatch
        started_ms = 0.0 if stopwatch is None else stopwatch.read()
        if isinstance(node, Everything):
            docs = within
        elif isinstance(node, Intersection):
            docs = self._match_all(node, within)
        elif isinstance(node, Union):
            docs = unite([self._match(child, within) for child in node.children])
        elif isinstance(node, Not):
            docs = within - self._match(node.child, within)
        elif isinstance(node, Optional):
            self._match(node.child, within)
            docs = within
        else:
            docs = self._match_field(node, within)
        self.found[node] = docs
        if stopwatch is not None:
            stopwatch.end_condition(node, started_ms, len(docs), self.terms.get(node))
        return docs

    def _match_field(self, node: Node, within: BitMap) -> BitMap:
        index, budget = self.index, self.budget
        if isinstance(node, (Tags, TextMatch)):
            terms = self.terms[node] = find_terms(index, node, budget)
            docs = unite(list(terms.values()))
            return docs if within is index.docs else docs & within
        if isinstance(node, Range):
            low, high = _close_interval(node)
            return index.numbers[node.field].find(low, high, within, budget)
        if isinstance(node, Circle):
            meters = node.radius * METERS_PER_UNIT[node.unit]
            return index.points[node.field].find(node.center, meters, within, budget)
        if isinstance(node, ShapeMatch):
            return index.shapes[node.field].find(node.relation, node.text, within, budget)
        if isinstance(node, (Knn, VectorRange)):
            return self._match_vectors(node, within)
        return index.missing[node.field] & within if isinstance(node, Missing) else BitMap()

    def _match_all(self, node: Intersection, within: BitMap) -> BitMap:
        for child in _order_children(node):
            within = self._match(child, within)
        if not _needs_positions(node):
            return within
        slop = inf if node.slop < 0 else node.slop
        docs = BitMap()
        nodes = NodeMatches(self.found, self.terms)
        for ids, words in locate_children(self.index, self.budget, nodes, node, to_ids(within)):
            is_close = find_close(words, len(ids), slop, node.in_order, self.budget.check_timeout)
            docs |= to_bitmap(ids[is_close])
        return docs

    def _match_vectors(self, node: Knn | VectorRange, within: BitMap) -> BitMap:
        vectors = self.index.vectors[node.field].index
        blob = get_parameter(self.options.params, node.parameter)
        allowed = None if within is self.index.docs else within
        charge = self.budget.charge
        if isinstance(node, Knn):
            distances = vectors.search(blob, allowed, node.attributes, charge, count=node.count)
        else:
            distances = vectors.search(blob, allowed, node.attributes, charge, radius=node.radius)
        if node.alias:
            self.distances[node.alias] = distances
        return BitMap(distances)

    def charge_words(self, docs: BitMap, passes: int) -> None:
        """Charge the query's budget for ``passes`` passes over all words of ``docs``."""
        ids = to_ids(docs)
        for text in self.index.texts.values():
            words = int(text.lengths.take(ids).sum())
            self.budget.charge(passes * (NODE_NS * len(ids) + WORD_NS * words))


def _order_children(node: Intersection) -> list[Node]:
    return sorted(node.children, key=_find_stage)


def _find_stage(node: Node) -> int:
    return _STAGES.get(type(node), 2)


def _needs_positions(node: Intersection) -> bool:
    return (node.slop >= 0 or node.in_order) and len(node.children) > 1


def _close_interval(node: Range) -> tuple[float, float]:
    """Convert a range to inclusive bounds (low, high). An empty range has low > high."""
    if node.low == node.high and (node.excludes_low or node.excludes_high):
        return inf, -inf
    low = nextafter(node.low, inf) if node.excludes_low else node.low
    return low, nextafter(node.high, -inf) if node.excludes_high else node.high
