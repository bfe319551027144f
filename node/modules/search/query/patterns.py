"""Expands a prefix, suffix, infix, wildcard or fuzzy pattern to the matching terms or tags."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from fnmatch import translate
from typing import Final

from rapidfuzz.distance import Levenshtein
from rapidfuzz.process import extract

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.fields.postings import Postings
from sentrio.node.modules.search.query.nodes import Pattern
from sentrio.node.modules.search.words import decode

MIN_AFFIX_BYTES: Final = 2  # Redis's MINPREFIX
MAX_PATTERN_BYTES: Final = 256  # the length limit for wildcard and fuzzy patterns
AFFIX_NS: Final = 150
DECODE_NS: Final = 250
DISTANCE_NS: Final = 60
MATCH_NS: Final = 3000
COMPILE_NS: Final = 200_000
_LITERAL: Final = re.compile(r"\\([*?\[])|(\[)|\\(.)", re.DOTALL)
_BEFORE_WILDCARDS: Final = re.compile(rb"(?:[^*?\\]|\\.)*", re.DOTALL)
_ESCAPE: Final = re.compile(rb"\\(.)", re.DOTALL)


def expand(pattern: Pattern, postings: Postings, budget: Budget) -> list[bytes]:
    """Return all matching terms. Raises ReplyError if the pattern is too long, or on a timeout."""
    if pattern.kind not in ("WILDCARD", "FUZZY"):
        return _expand_affix(pattern, postings, budget)
    if len(pattern.text) > MAX_PATTERN_BYTES:
        raise ReplyError(
            f"{pattern.kind} query string is too long: the limit is {MAX_PATTERN_BYTES} bytes"
        )
    if pattern.kind == "FUZZY":
        return SimilarWords(postings.terms, budget).find_similar(pattern.text, pattern.max_edits)
    prefix = _ESCAPE.sub(rb"\1", _BEFORE_WILDCARDS.findall(pattern.text)[0])
    terms = postings.list_prefixed(prefix, budget) if prefix else postings.terms
    budget.charge(COMPILE_NS + MATCH_NS * len(terms))
    matches = _compile(pattern)
    found = []
    for term in terms:
        budget.check_timeout()
        if matches(decode(term)):
            found.append(term)
    return found


def _expand_affix(pattern: Pattern, postings: Postings, budget: Budget) -> list[bytes]:
    text, terms = pattern.text, postings.terms
    if len(text) < MIN_AFFIX_BYTES:
        return []
    if pattern.kind == "PREFIX":
        return postings.list_prefixed(text, budget)
    budget.charge(AFFIX_NS * len(terms))
    if pattern.kind == "SUFFIX":
        return [term for term in terms if term.endswith(text)]
    return [term for term in terms if term.find(text) >= 0]


def _compile(pattern: Pattern) -> Callable[[str], object]:
    text = decode(pattern.text)
    # Convert backslash escapes to the brackets with which fnmatch quotes characters. The regexes
    # that fnmatch generates do not backtrack exponentially.
    glob = _LITERAL.sub(lambda match: match[3] or f"[{match[1] or match[2]}]", text)
    return re.compile(translate(glob)).match


class SimilarWords:
    """A list of words, in which similar words can be looked up."""

    def __init__(self, words: Collection[bytes], budget: Budget) -> None:
        budget.charge(DECODE_NS * len(words))
        self._budget = budget
        self._words = list(words)
        self._texts = [decode(word).lower() for word in self._words]

    def find_similar(self, word: bytes, max_edits: int) -> list[bytes]:
        """Return the words within a Levenshtein distance of a word in lower case.

        The case of the listed words is ignored. Raises ReplyError if the query has timed out.
        """
        self._budget.charge(DISTANCE_NS * len(self._words))
        found = extract(
            decode(word),
            self._texts,
            scorer=Levenshtein.distance,
            score_cutoff=max_edits,
            limit=None,
        )
        return [self._words[at] for _, _, at in found]
