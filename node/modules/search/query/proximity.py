"""Measures how close words are in a document. Each word is given as its ascending positions."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable
from itertools import chain, pairwise
from math import isqrt


def are_close(
    words: list[list[int]], slop: float, in_order: bool, check_timeout: Callable[[], object]
) -> bool:
    """Return whether the words occur with at most ``slop`` other words between them.

    >>> [are_close([[4], [2, 9]], 1, in_order, lambda: None) for in_order in (False, True)]
    [True, False]
    """
    if len(words) < 2:
        return True
    for start in words[0] if in_order else chain(*words):
        check_timeout()
        end = start - 1
        for positions in words:
            at = bisect_right(positions, end) if in_order else bisect_left(positions, start)
            if at == len(positions):
                break
            end = max(end, positions[at])
        else:
            if end - start + 1 - len(words) <= slop:
                return True
    return False


def measure_spread(words: list[list[int]], check_timeout: Callable[[], object]) -> int:
    """Return the Euclidean norm of the minimum distances between consecutive words, floored.

    >>> measure_spread([[1], [4, 20], [8]], lambda: None)
    5
    """
    total = 0
    for pair in pairwise(words):
        check_timeout()
        total += _measure_gap(*pair) ** 2
    return isqrt(total)


def _measure_gap(first: list[int], second: list[int]) -> int:
    merged = sorted([(at, 0) for at in first] + [(at, 1) for at in second])
    return min(right[0] - left[0] for left, right in pairwise(merged) if left[1] != right[1])
