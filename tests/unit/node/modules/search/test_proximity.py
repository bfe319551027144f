"""The distances of words in a batch of documents equal those that brute force finds."""

from __future__ import annotations

from itertools import pairwise, product
from math import inf, isqrt
from random import Random

import numpy as np
import pytest

from sentrio.node.modules.search.query.proximity import DOC_SHIFT, find_close, measure_spreads

DOCS = 60


def is_close(words: list[list[int]], slop: float, in_order: bool) -> bool:
    return len(words) < 2 or any(
        max(choice) - min(choice) + 1 - len(words) <= slop
        for choice in product(*words)
        if not in_order or all(a < b for a, b in pairwise(choice))
    )


def measure_spread(words: list[list[int]]) -> int:
    return isqrt(sum(min(abs(a - b) for a, b in product(*pair)) ** 2 for pair in pairwise(words)))


@pytest.mark.parametrize("count", [1, 2, 3, 4])
def test_batches_equal_brute_force(count: int) -> None:
    random = Random(count)
    docs = [
        [sorted(random.sample(range(12), random.randrange(4))) for _ in range(count)]
        for _ in range(DOCS)
    ]
    places = [
        np.array([doc << DOC_SHIFT | at for doc in range(DOCS) for at in docs[doc][word]])
        for word in range(count)
    ]
    present = [list(filter(None, words)) for words in docs]
    for slop, in_order in product([0, 2, inf], [False, True]):
        found = find_close(places, DOCS, slop, in_order, lambda: None)
        assert found.tolist() == [is_close(words, slop, in_order) for words in present]
    spreads = measure_spreads(places, DOCS, lambda: None)
    assert spreads.tolist() == list(map(measure_spread, present))
