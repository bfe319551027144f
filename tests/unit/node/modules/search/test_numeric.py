"""Numeric indexes, compared with a scan of their values."""

from __future__ import annotations

from collections.abc import Callable
from math import inf, nextafter
from random import Random
from sys import float_info

import pytest
from pyroaring import BitMap

from sentrio.modules import Context, Module
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.fields import numeric
from sentrio.node.modules.search.fields.numeric import NumericIndex
from tests.support.clients.wire import Null
from tests.support.samples.modules import serve

DOCS = 400
EXTREMES = [-inf, -float_info.max, -0.0, 0.0, 5e-324, 1, nextafter(1, 2), float_info.max, inf]
SMALL_LIMITS = {
    "MAX_BINS": 32,
    "MIN_SPLIT_DOCS": 2,
    "MAX_MARKS": 6,
    "MAX_BINS_PER_MARK": 4,
    "FEW_DOCS": 10,
}
Distribution = Callable[[Random, int], float]
DISTRIBUTIONS: dict[str, Distribution] = {
    "uniform": lambda random, _: random.uniform(-9, 9),
    "rising": lambda _, step: step,
    "falling": lambda _, step: -step,
    "mostly zero": lambda random, _: random.choice([0, 0, 0, random.randrange(50)]),
    "extreme": lambda random, _: random.choice(EXTREMES),
}


def compare_with_a_scan(draw: Distribution, budget: Budget) -> None:
    random, index = Random(0), NumericIndex()
    values: dict[int, float] = {}
    for step in range(3000):
        doc = random.choice([step % DOCS, random.randrange(DOCS)])
        if random.random() < 0.1:
            values.pop(doc, None)
            index.put(doc, [])
        else:
            values[doc] = draw(random, step)
            index.put(doc, [values[doc]])
        if step % 3:
            continue
        low, high = sorted(random.choices([*values.values(), *EXTREMES], k=2))
        within = BitMap(random.sample(range(DOCS), random.choice([10, 20, 100, DOCS])))
        expected = [doc for doc in within if doc in values and low <= values[doc] <= high]
        assert list(index.find(low, high, within, budget)) == expected
        limit = random.randrange(6)
        first, total = index.find_first(low, high, within, limit, budget)
        assert (list(first)[:limit], total) == (expected[:limit], len(expected))


@pytest.mark.slow
@pytest.mark.parametrize("name", DISTRIBUTIONS)
def test_ranges_equal_a_scan(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for constant, value in SMALL_LIMITS.items():
        monkeypatch.setattr(numeric, constant, value)
    module = Module("ranges")

    @module.command("compare", write=True)  # a write is never offloaded
    def compare(ctx: Context) -> None:
        compare_with_a_scan(DISTRIBUTIONS[name], Budget(ctx, 0))

    with serve(module) as server:
        assert server.connect()("COMPARE") == Null(b"$-1")
