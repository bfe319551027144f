"""Measures how close words are, in many documents at once.

The documents of a batch are numbered from 0. Each word is given as the ascending array of its
*places*. A place is ``document << DOC_SHIFT | position``. In each document, the words that do not
occur there are ignored.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias

import numpy as np
from numpy.typing import NDArray

Places: TypeAlias = NDArray[np.int64]

DOC_SHIFT: Final = 32
FAR: Final = 1 << DOC_SHIFT - 1  # places in different documents are at least this far apart


def find_close(
    words: list[Places],
    doc_count: int,
    slop: float,
    in_order: bool,
    check_timeout: Callable[[], object],
) -> NDArray[np.bool_]:
    """Return whether each document has the words with at most ``slop`` other words between them.

    >>> words = [np.array([4]), np.array([2, 9])]
    >>> [find_close(words, 1, 1, in_order, lambda: None).item() for in_order in (False, True)]
    [True, False]
    """
    occurs = [_mark_docs(places, doc_count) for places in words]
    counts = np.zeros(doc_count, np.int64)
    firsts = []
    for places, has_word in zip(words, occurs, strict=True):
        firsts.append(places[counts[places >> DOC_SHIFT] == 0] if in_order else places)
        counts += has_word
    # From each possible start, extend a span to the next occurrence of each word in turn.
    starts = np.concatenate(firsts)
    docs, ends = starts >> DOC_SHIFT, starts - 1
    for places, has_word in zip(words, occurs, strict=True):
        check_timeout()
        at = places.searchsorted(ends + 1 if in_order else starts)
        following = np.append(places, doc_count << DOC_SHIFT)[at]
        np.maximum(ends, following, out=ends, where=has_word[docs])
    is_short = (ends >> DOC_SHIFT == docs) & (ends - starts + 1 - counts[docs] <= slop)
    is_close = counts < 2
    is_close[docs[is_short]] = True
    return is_close


def measure_spreads(
    words: list[Places], doc_count: int, check_timeout: Callable[[], object]
) -> NDArray[np.float64]:
    """Return each document's Euclidean norm of the least gaps between consecutive words, floored.

    >>> measure_spreads([np.array([1]), np.array([4, 20]), np.array([8])], 1, lambda: None)
    array([5.])
    """
    totals = np.zeros(doc_count)
    previous = np.empty(0, np.int64)  # in each document, the places of the last word that it has
    for places in words:
        check_timeout()
        padded = np.concatenate([[-FAR], previous, [doc_count << DOC_SHIFT]])
        at = padded.searchsorted(places)
        distances = np.minimum(places - padded[at - 1], padded[at] - places)
        gaps = np.full(doc_count, FAR)
        np.minimum.at(gaps, places >> DOC_SHIFT, distances)
        totals += np.where(gaps < FAR, gaps, 0) ** 2
        kept = previous[~_mark_docs(places, doc_count)[previous >> DOC_SHIFT]]
        previous = np.sort(np.concatenate([kept, places]))
    return np.floor(np.sqrt(totals))


def _mark_docs(places: Places, doc_count: int) -> NDArray[np.bool_]:
    marks = np.zeros(doc_count, np.bool_)
    marks[places >> DOC_SHIFT] = True
    return marks
