"""Looks up the words and tags of a query in an index."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from pyroaring import BitMap

from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.fields.columns import unite
from sentrio.node.modules.search.fields.text import STEM_MARK
from sentrio.node.modules.search.index import Index
from sentrio.node.modules.search.query.nodes import Pattern, Tags, TextMatch
from sentrio.node.modules.search.query.patterns import expand

LOOKUP_NS: Final = 3000


def find_terms(index: Index, node: TextMatch | Tags, budget: Budget) -> dict[bytes, BitMap]:
    """Expand a query condition to its terms, and return each term's documents in its fields."""
    if isinstance(node, Tags):
        postings = index.tags[node.field].postings
        tags: list[bytes] = []
        for tag in node.tags:
            tags += [tag] if isinstance(tag, bytes) else sorted(expand(tag, postings.terms, budget))
        budget.charge(LOOKUP_NS * len(tags))
        return {tag: postings.find(tag) for tag in tags}
    texts = [text for name, text in index.texts.items() if node.scope is None or name in node.scope]
    terms = list_terms(index, node, budget)
    budget.charge(LOOKUP_NS * len(terms) * len(texts))
    return {term: unite([text.postings.find(term) for text in texts]) for term in terms}


def list_terms(index: Index, node: TextMatch, budget: Budget) -> list[bytes]:
    """Return the terms that a word or pattern expands to, across all TEXT fields."""
    word = node.word
    if isinstance(word, Pattern):
        texts = index.texts.values()
        terms = {term for text in texts for term in expand(word, text.postings.terms, budget)}
        return sorted(term for term in terms if term and not term.startswith(STEM_MARK))
    return [word] if node.stem is None else [word, STEM_MARK + node.stem, node.stem]
