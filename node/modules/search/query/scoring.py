"""Scores all matching documents at once, with the formulas of Redis's scorers."""

# Compiled by mypyc.
from __future__ import annotations

from collections import defaultdict
from math import floor, log, log2
from typing import Final

import numpy as np
from pyroaring import BitMap

from sentrio.node.modules.search.fields.columns import Floats, Ids, to_ids
from sentrio.node.modules.search.index import Index
from sentrio.node.modules.search.query.hamming import compare_payloads
from sentrio.node.modules.search.query.matching import Matches
from sentrio.node.modules.search.query.nodes import (
    Combination,
    Everything,
    Intersection,
    Missing,
    Node,
    Not,
    Optional,
    Tags,
    TextMatch,
    Union,
)
from sentrio.node.modules.search.query.options import QueryOptions
from sentrio.node.modules.search.query.positions import NodeMatches, locate_children
from sentrio.node.modules.search.query.proximity import measure_spreads
from sentrio.node.modules.search.query.statistics import Statistics, measure, name_term
from sentrio.node.modules.search.query.terms import list_lookups

K1: Final = float(np.float32(1.2))  # rounded to single precision, as in Redis
B: Final = 0.75
TANH_FACTOR: Final = 4
STEP_NS: Final = 30_000
SCORE_NS: Final = 60


def are_scores_equal(index: Index, root: Node, options: QueryOptions) -> bool:
    """Return whether all matches are sure to have equal scores, so that scoring can be skipped."""
    if index.schema.score_field or options.scorer != b"BM25STD":
        return options.scorer == b"DOCSCORE" and not index.schema.score_field
    return _is_constant(root, bool(index.texts))


def _is_constant(node: Node, has_lengths: bool) -> bool:
    if isinstance(node, Intersection):
        return all(_is_constant(child, has_lengths) for child in node.children)
    if isinstance(node, Tags):
        return not has_lengths and len(node.tags) == 1 and isinstance(node.tags[0], bytes)
    if isinstance(node, (Everything, Missing)):
        return not has_lengths
    return not isinstance(node, (TextMatch, Union, Optional))


def compute_scores(matches: Matches, statistics: Statistics | None) -> Floats:
    """Return the score of each of ``matches.docs``.

    If ``statistics`` is None, they are computed from this server's documents.
    """
    if matches.options.scorer == b"HAMMING":
        return compare_payloads(matches)
    index = matches.index
    scorer = _Scorer(matches, statistics or measure(index, index.docs, matches.terms))
    with np.errstate(all="ignore"):  # nested weights can overflow
        return np.nan_to_num(scorer.compute())


class _Scorer:
    def __init__(self, matches: Matches, statistics: Statistics) -> None:
        self._matches = matches
        self._statistics = statistics
        self._name = matches.options.scorer
        self._is_standard = self._name.startswith(b"BM25STD")
        self._texts = list(matches.index.texts.values())
        self._average_length = statistics.length / max(1, statistics.doc_count)

    def compute(self) -> Floats:
        matches, name = self._matches, self._name
        ids = to_ids(matches.docs)
        factors = matches.index.scores.take(ids)
        if name == b"DOCSCORE":
            return factors
        scores = self._score(matches.query.root, matches.docs)
        if name == b"DISMAX":
            return scores
        scores *= factors
        if name == b"BM25STD.NORM":
            top_score = max(self._statistics.top_score, float(scores.max(initial=0)))
            return scores / (top_score or 1.0)
        if self._is_standard:
            return scores if name == b"BM25STD" else np.tanh(scores / TANH_FACTOR)
        if name != b"BM25":
            norms = self._find_top_counts() if name == b"TFIDF" else self._find_lengths(ids)
            scores = np.where(norms > 0, scores / norms, 0)
        return scores / self._measure_spreads()

    def _score(self, node: Node, docs: BitMap) -> Floats:
        """Return what a query node contributes to the score of each of ``docs``, which match it."""
        matches = self._matches
        matches.budget.charge(STEP_NS + SCORE_NS * len(docs))
        ids, scores = to_ids(docs), np.zeros(len(docs))
        if isinstance(node, (Combination, Optional)):
            for child in node.children if isinstance(node, Combination) else [node.child]:
                if some := docs & matches.found[child]:
                    self._combine(node, scores, ids, some, self._score(child, some))
        elif isinstance(node, TextMatch) or (
            isinstance(node, Tags) and matches.options.scores_tags
        ):
            for term, having in matches.terms[node].items():
                if some := docs & having:
                    self._combine(node, scores, ids, some, self._score_term(node, term, some))
        elif isinstance(node, (Everything, Missing)) or not (
            self._is_standard or isinstance(node, (Not, Tags))
        ):
            scores = self._saturate(np.ones(len(docs)), ids)
        return node.weight * scores

    def _combine(self, node: Node, total: Floats, ids: Ids, subset: BitMap, scores: Floats) -> None:
        """Add the scores of a subset of ``ids`` to ``total``.

        The DISMAX scorer takes the maximum instead of the sum, unless ``node`` is an intersection.
        """
        takes_best = self._name == b"DISMAX" and not isinstance(node, Intersection)
        at = slice(None) if len(subset) == len(ids) else ids.searchsorted(to_ids(subset))
        total[at] = np.maximum(total[at], scores) if takes_best else total[at] + scores

    def _score_term(self, node: Node, term: bytes, docs: BitMap) -> Floats:
        if isinstance(node, Tags):
            self._matches.budget.charge(STEP_NS + SCORE_NS * len(docs))
        ids = to_ids(docs)
        counts = np.ones(len(ids)) if isinstance(node, Tags) else self._count(term, docs, ids)
        return self._compute_idf(name_term(node, term)) * self._saturate(counts, ids)

    def _count(self, term: bytes, docs: BitMap, ids: Ids) -> Floats:
        if b"NOFREQS" in self._matches.index.schema.flags:
            return np.ones(len(ids))
        counts = np.zeros(len(ids))
        for text, word in list_lookups(self._matches.index, term, None):
            self._matches.budget.charge(STEP_NS + SCORE_NS * len(docs))
            counts += text.field.weight * text.postings.count(word, docs, ids)
        return counts

    def _compute_idf(self, term: bytes) -> float:
        """Return the inverse document frequency of a term.

        A term that was indexed after the statistics were gathered counts as occurring once.
        """
        having = self._statistics.frequencies.get(term) or 1
        total = max(self._statistics.doc_count, having)
        if self._is_standard:
            return log(1 + (total - having + 0.5) / (having + 0.5))
        return 1 if self._name == b"DISMAX" else floor(log2(1 + (total + 1) / having))

    def _saturate(self, counts: Floats, ids: Ids) -> Floats:
        """Return the term frequency factor of each document's score, saturated for BM25 scorers."""
        average = self._average_length
        if self._is_standard:
            # With a float as the alternative, mypyc would take the product below for a float too.
            ratios = self._find_lengths(ids) / average if average else np.ones(len(ids))
            return counts * (K1 + 1) / (counts + K1 * (1 - B + B * ratios))
        return counts / (counts + K1 * (0.5 + 0.5 * average)) if self._name == b"BM25" else counts

    def _find_lengths(self, ids: Ids) -> Floats:
        lengths = [text.field.weight * text.lengths.take(ids) for text in self._texts]
        return sum(lengths, np.zeros(len(ids)))

    def _find_top_counts(self) -> Floats:
        """Return how often the most frequent term of each document occurs in it."""
        matches = self._matches
        matches.charge_words(matches.docs, passes=3)
        top_counts = np.ones(len(matches.docs))
        for at, doc in enumerate(matches.docs if self._texts else ()):
            matches.budget.check_timeout()
            totals: defaultdict[bytes, float] = defaultdict(float)
            for text in self._texts:
                for term, count in text.count_terms(doc).items():
                    totals[term] += text.field.weight * count
            top_counts[at] = max(totals.values(), default=1)
        return top_counts

    def _measure_spreads(self) -> Floats:
        """Return each document's divisor, which penalizes query words that are far apart.

        Only the TFIDF and BM25 scorers use it.
        """
        matches = self._matches
        root = matches.query.root
        if not isinstance(root, Combination):
            return np.ones(len(matches.docs))
        ids = to_ids(matches.docs)
        parts = [np.empty(0)]
        nodes = NodeMatches(matches.found, matches.terms)
        for batch, words in locate_children(matches.index, matches.budget, nodes, root, ids):
            parts.append(measure_spreads(words, len(batch), matches.budget.check_timeout))
        spreads = np.concatenate(parts)
        # Without a distance, the divisor is one less than the number of conditions that match.
        matched = np.zeros(len(ids))
        for child in root.children:
            matches.budget.charge(STEP_NS + SCORE_NS * len(ids))
            matched[ids.searchsorted(to_ids(matches.docs & matches.found[child]))] += 1
        return np.where(spreads > 0, spreads, matched - 1).clip(1)
