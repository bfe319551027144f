"""Expands a prefix, suffix, infix, wildcard or fuzzy pattern to the matching terms or tags."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from fnmatch import translate
from functools import partial
from typing import Final

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.query.nodes import Pattern
from sentrio.node.modules.search.words import decode

MIN_AFFIX_BYTES: Final = 2  # Redis's MINPREFIX
MAX_PATTERN_BYTES: Final = 256  # the length limit for wildcard and fuzzy patterns
AFFIX_NS: Final = 150
MATCH_NS: Final = 3000
COMPILE_NS: Final = 200_000
_LITERAL: Final = re.compile(r"\\([*?\[])|(\[)|\\(.)", re.DOTALL)


def expand(pattern: Pattern, terms: Collection[bytes], budget: Budget) -> list[bytes]:
    """Return all matching terms."""
    if pattern.kind not in ("WILDCARD", "FUZZY"):
        budget.charge(AFFIX_NS * len(terms))
        return _expand_affix(pattern, terms)
    budget.charge(COMPILE_NS + MATCH_NS * len(terms))
    matches = _compile(pattern)
    found = []
    for term in terms:
        budget.check_timeout()
        if matches(decode(term)):
            found.append(term)
    return found


def _expand_affix(pattern: Pattern, terms: Collection[bytes]) -> list[bytes]:
    text = pattern.text
    if len(text) < MIN_AFFIX_BYTES:
        return []
    if pattern.kind == "PREFIX":
        return [term for term in terms if term.startswith(text)]
    if pattern.kind == "SUFFIX":
        return [term for term in terms if term.endswith(text)]
    return [term for term in terms if term.find(text) >= 0]


def _compile(pattern: Pattern) -> Callable[[str], object]:
    if len(pattern.text) > MAX_PATTERN_BYTES:
        raise ReplyError(
            f"{pattern.kind} query string is too long: the limit is {MAX_PATTERN_BYTES} bytes"
        )
    text = decode(pattern.text)
    if pattern.kind == "FUZZY":
        return partial(is_similar, pattern.max_edits, text)
    # Convert backslash escapes to the brackets with which fnmatch quotes characters. The regexes
    # that fnmatch generates do not backtrack exponentially.
    glob = _LITERAL.sub(lambda match: match[3] or f"[{match[1] or match[2]}]", text)
    return re.compile(translate(glob)).match


def is_similar(max_edits: int, first: str, second: str) -> bool:
    """Return whether the Levenshtein distance of two words is at most ``max_edits``.

    >>> is_similar(2, "kitten", "sitting"), is_similar(3, "kitten", "sitting")
    (False, True)
    """
    if max_edits == 0 or abs(len(first) - len(second)) > max_edits:
        return first == second
    for at, (one, other) in enumerate(zip(first, second, strict=False)):
        if one != other:
            return (
                is_similar(max_edits - 1, first[at + 1 :], second[at + 1 :])
                or is_similar(max_edits - 1, first[at + 1 :], second[at:])
                or is_similar(max_edits - 1, first[at:], second[at + 1 :])
            )
    return True
