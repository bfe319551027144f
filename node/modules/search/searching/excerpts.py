"""Marks the matching words of a text, and cuts excerpts around them (Redis's `fragmenter.c`).

Like Redis, this module measures context in bytes, at an assumed number of bytes per word.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from sentrio.node.modules.search.searching.markup import Summary
from sentrio.node.modules.search.words import SEPARATORS

BYTES_PER_WORD: Final = 6
MAX_GAP_WORDS: Final = 8  # matches that are further apart belong to different fragments

_TOKEN: Final = re.compile(rb"(?:[^%b\\]|\\.?)++" % re.escape(SEPARATORS), re.DOTALL)
_NON_SEPARATORS: Final = bytes(set(range(256)) - set(SEPARATORS))
_SPACES: Final = re.compile(rb"\s+")


class MarkedWord(NamedTuple):
    """A matching word of a text.

    start, stop   its offsets in bytes
    position      its number among the text's words, not counting stop words
    term          the number of the query's term that it matches
    weight        that term's inverse document frequency
    """

    start: int
    stop: int
    position: int
    term: int
    weight: float


def iter_tokens(text: bytes) -> Iterator[re.Match[bytes]]:
    """Yield the parts of a text between its separators. Each has at most one word."""
    return _TOKEN.finditer(text)


def highlight(
    text: bytes, marks: list[MarkedWord], tags: tuple[bytes, bytes], span: range
) -> bytes:
    """Return the bytes of a text in ``span``, with tags around the marks, which are all in it.

    >>> highlight(b"green tea", [MarkedWord(6, 9, 1, 0, 1)], (b"<", b">"), range(9))
    b'green <tea>'
    """
    parts: list[bytes] = []
    at = span.start
    for mark in marks:
        parts += text[at : mark.start], tags[0], text[mark.start : mark.stop], tags[1]
        at = mark.stop
    return b"".join(parts) + text[at : span.stop]


def summarize(
    text: bytes, marks: list[MarkedWord], tags: tuple[bytes, bytes], summary: Summary
) -> bytes:
    """Return the best fragments in their order in the text, each followed by the separator."""
    chosen = sorted(sorted(_group(marks), key=_score, reverse=True)[: summary.fragments])
    parts = []
    for at, fragment in enumerate(chosen):
        low = chosen[at - 1][-1].stop if at else 0
        high = chosen[at + 1][0].start if at + 1 < len(chosen) else len(text) - 1
        span = _add_context(text, fragment, summary.words, low, high)
        parts.append(_SPACES.sub(b" ", highlight(text, fragment, tags, span)) + summary.separator)
    return b"".join(parts)


def _group(marks: list[MarkedWord]) -> list[list[MarkedWord]]:
    fragments: list[list[MarkedWord]] = []
    for mark in marks:
        if not fragments or mark.position - fragments[-1][-1].position > MAX_GAP_WORDS:
            fragments.append([])
        fragments[-1].append(mark)
    return fragments


def _score(fragment: list[MarkedWord]) -> float:
    return sum({mark.term: mark.weight for mark in fragment}.values())


def _add_context(text: bytes, fragment: list[MarkedWord], words: int, low: int, high: int) -> range:
    """Return the offsets of a fragment with its context, which lies within ``low`` and ``high``.

    Both limits are inclusive. The other words between the fragment's marks count as context.
    """
    start, stop = fragment[0].start, fragment[-1].stop
    words -= fragment[-1].position - fragment[0].position + 1 - len(fragment)
    if words <= 0:
        return range(start, stop)
    reach = words // 2 * BYTES_PER_WORD
    before = text[max(start - reach, low) : start].lstrip(_NON_SEPARATORS).lstrip(SEPARATORS)
    # The byte after the last mark is always kept.
    after = text[stop + 1 : min(stop + reach, high) + 1].rstrip(_NON_SEPARATORS).rstrip(SEPARATORS)
    return range(start - len(before), stop + 1 + len(after))


def abridge(text: bytes, summary: Summary) -> bytes:
    """Return the beginning of a text without matches. As in Redis, its last word is cut off.

    >>> abridge(b"Green  tea, loose", Summary())
    b'Green tea,'
    """
    head = _SPACES.sub(b" ", text[: BYTES_PER_WORD * (summary.words * summary.fragments + 1)])
    return (head[:1] + head[1:].rstrip(_NON_SEPARATORS)).rstrip()
