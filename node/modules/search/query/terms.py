"""Looks up the words and tags of a query in an index."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from pyroaring import BitMap

from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.fields.columns import unite
from sentrio.node.modules.search.fields.text import STEM_MARK, TextIndex
from sentrio.node.modules.search.index import Index
from sentrio.node.modules.search.query.nodes import Pattern, Scope, Tags, TextMatch
from sentrio.node.modules.search.query.patterns import expand

LOOKUP_NS: Final = 3000
FILTER_NS: Final = 20
# The prefixes of the terms for a synonym group and for a phonetic code. These terms have no
# postings of their own, and stand for the words that `list_words` returns.
GROUP_MARK: Final = b"\3"
SOUND_MARK: Final = b"\4"


def find_terms(index: Index, node: TextMatch | Tags, budget: Budget) -> dict[bytes, BitMap]:
    """Expand a query condition to its terms, and return each term's documents in its fields."""
    if isinstance(node, Tags):
        postings = index.tags[node.field].postings
        tags: list[bytes] = []
        for tag in node.tags:
            tags += [tag] if isinstance(tag, bytes) else sorted(expand(tag, postings, budget))
        budget.charge(LOOKUP_NS * len(tags))
        return {tag: postings.find(tag) for tag in tags}
    terms = list_terms(index, node, budget)
    lookups = [list_lookups(index, term, node.scope) for term in terms]
    budget.charge(LOOKUP_NS * sum([len(each) for each in lookups]))
    return {term: _find_term(index, term, lookups[at], budget) for at, term in enumerate(terms)}


def _find_term(
    index: Index, term: bytes, lookups: list[tuple[TextIndex, bytes]], budget: Budget
) -> BitMap:
    if not index.skipped.added or not term.startswith(GROUP_MARK):
        return find_docs(lookups)
    parts: list[BitMap] = []
    for text, word in lookups:
        docs = text.postings.find(word)
        budget.charge(FILTER_NS * len(docs))
        parts.append(index.skipped.restrict(docs, word, term[1:]))
    return unite(parts)


def list_words(index: Index, field: bytes, term: bytes) -> list[bytes]:
    """Return the words or the stem whose postings in a TEXT field make up a term's postings."""
    if term.startswith(GROUP_MARK):
        return list(index.schema.synonyms.members.get(term[1:], ()))
    if term.startswith(SOUND_MARK):
        return list(index.sounds[field].words.get(term[1:], ())) if field in index.sounds else []
    return [term]


def is_in_scope(index: Index, field: bytes, scope: Scope) -> bool:
    """Return whether a condition searches a TEXT field. NOFIELDS makes all these fields one."""
    return scope is None or field in scope or (len(scope) > 0 and b"NOFIELDS" in index.schema.flags)


def list_lookups(index: Index, term: bytes, scope: Scope) -> list[tuple[TextIndex, bytes]]:
    """Return each field in a scope, paired with each of its :func:`list_words` for a term."""
    return [
        (text, word)
        for name, text in index.texts.items()
        if is_in_scope(index, name, scope)
        for word in list_words(index, name, term)
    ]


def find_docs(lookups: list[tuple[TextIndex, bytes]]) -> BitMap:
    """Return the documents that have any of these words, each in its field."""
    return unite([text.postings.find(word) for text, word in lookups])


def list_terms(index: Index, node: TextMatch, budget: Budget) -> list[bytes]:
    """Return the terms that a word or pattern expands to, across all TEXT fields."""
    word = node.word
    if isinstance(word, Pattern):
        texts = index.texts.values()
        terms = {term for text in texts for term in expand(word, text.postings, budget)}
        return sorted(term for term in terms if term and not term.startswith(STEM_MARK))
    expanded = [word, *[GROUP_MARK + group for group in node.groups]]
    if node.sound:
        expanded.append(SOUND_MARK + node.sound)
    return expanded if node.stem is None else [*expanded, STEM_MARK + node.stem, node.stem]
