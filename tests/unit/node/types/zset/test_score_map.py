"""The scores of a sorted set by member: packed, and in Python without a compiler."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from math import inf, nan
from random import Random
from typing import TYPE_CHECKING, cast

import pytest

from sentrio.node.structures.fields import ALL_BUCKETS
from sentrio.node.structures.sampling import random_name
from sentrio.node.types.zset.score_map import PlainScoreMap, make_score_map
from tests.plugins.implementations import Implementation
from tests.unit.node.structures.sizes import measure

if TYPE_CHECKING:
    from sentrio.node.native.containers import ScoreMap

PLAIN = cast("Callable[[], ScoreMap]", PlainScoreMap)


@pytest.fixture
def make(implementation: Implementation) -> Callable[[], ScoreMap]:
    return implementation.choose(make_score_map, PLAIN)


def check(scores: ScoreMap, model: dict[bytes, float]) -> None:
    assert len(scores) == len(model)
    assert sorted(scores.names(ALL_BUCKETS)) == sorted(model)
    assert sum(len(scores.names(bucket)) for bucket in range(scores.size)) == len(model)
    assert all(scores.get(member) == score for member, score in model.items())


@pytest.mark.parametrize("names", [3, 100, 3000])
@pytest.mark.parametrize("seed", range(3))
def test_random_changes(make: Callable[[], ScoreMap], names: int, seed: int) -> None:
    """Compare with a dict of Python after each kind of change."""
    draw = Random(f"{names} {seed}")
    model = {b"%d" % number: number / 7 for number in range(draw.choice([0, names]))}
    scores = make()
    scores.fill(model)
    check(scores, model)
    for step in range(6000):
        member, score = b"%d" % draw.randrange(names), draw.choice([-inf, 0.0, 1 / 3, inf])
        if draw.random() < (0.7 if step % 3000 < 2000 else 0.1):
            scores.put(score, member)
            model[member] = score
        elif member in scores:
            scores.delete(member)
            del model[member]
        else:
            assert member not in model
            assert scores.get(member) is None
            with pytest.raises(KeyError):
                scores.delete(member)
        if step % 1000 == 0:
            check(scores, model)
    copy = scores.copy()
    while len(scores):
        left = len(scores)
        assert scores.drain(100) == left - len(scores) > 0
    assert scores.names(ALL_BUCKETS) == []
    check(copy, model)


def test_random_members_are_equally_likely(make: Callable[[], ScoreMap]) -> None:
    scores, draw = make(), Random(1)
    with pytest.raises(IndexError):
        scores.draw(0.5)
    scores.fill({b"%d" % number: 0.0 for number in range(200)})
    counts = Counter(random_name(scores, draw) for _ in range(40_000))
    assert len(counts) == 200
    assert all(abs(count - 200) < 6 * 200**0.5 for count in counts.values())


@pytest.mark.parametrize("size", [10, 1000, 30_000])
def test_memory(size: int) -> None:
    """The account matches the real size, whether members came at once or one by one."""
    members = {b"member:%08d" % number: 0.5 for number in range(size)}
    at_once, one_by_one = make_score_map(), make_score_map()
    empty = measure(make_score_map())
    at_once.fill(members)
    for member in members:
        one_by_one.put(0.5, member)
    for scores in (at_once, one_by_one):
        assert scores.allocated == pytest.approx(measure(scores) - empty, rel=0.05, abs=512)


@pytest.mark.needs_c
def test_bad_arguments() -> None:
    scores = make_score_map()
    with pytest.raises(TypeError):
        scores.put(1.0, "text")  # type: ignore[arg-type]
    with pytest.raises(TypeError):
        scores.get("text")  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="NaN"):
        scores.put(nan, b"x")
    with pytest.raises(ValueError, match="NaN"):
        scores.fill({b"x": nan})
    with pytest.raises(IndexError):
        scores.names(7)
    assert not len(scores)
