"""The ranking of a large sorted set: in C, and in Python without a compiler."""

from __future__ import annotations

from array import array
from bisect import bisect_left, insort
from collections.abc import Callable
from math import inf, nan
from random import Random
from typing import TYPE_CHECKING, cast

import pytest

from sentrio.node.system.compilation import USE_C
from sentrio.node.types.zset.ranking import (
    UNCHANGED,
    UPDATED,
    Entry,
    PlainRanking,
    iterate_entries,
    make_ranking,
)
from sentrio.node.types.zset.score_map import PlainScoreMap, make_score_map
from tests.plugins.implementations import Implementation
from tests.unit.node.structures.sizes import measure

if TYPE_CHECKING:
    from sentrio.node.native.containers import Ranking, ScoreMap

PLAIN = cast("Callable[[], Ranking]", PlainRanking)


@pytest.fixture
def make(implementation: Implementation) -> Callable[[], Ranking]:
    return implementation.choose(make_ranking, PLAIN)


def check(ranking: Ranking, entries: list[Entry], draw: Random) -> None:
    """Assert that a ranking has the same entries as a sorted list."""
    count = len(entries)
    assert len(ranking) == count
    assert list(iterate_entries(ranking)) == entries
    for _ in range(30):
        start = draw.randrange(count + 1)
        stop = start + draw.choice([0, 1, 10, 1000, count])
        assert ranking.entries(start, stop) == entries[start:stop]
        assert ranking.members(start, stop) == [member for _, member in entries[start:stop]]
        keys = array("d", ranking.packed_scores(start, stop)).tolist()
        assert keys == [score for score, _ in entries[start:stop]]
    for rank in (-1, count):
        with pytest.raises(IndexError):
            ranking.members_at([rank])
    if entries:
        ranks = draw.choices(range(count), k=20)
        assert ranking.members_at(ranks) == [entries[rank][1] for rank in ranks]
        assert (ranking.first_score(), ranking.last_score()) == (entries[0][0], entries[-1][0])


@pytest.mark.slow
@pytest.mark.parametrize("scores", [[0.0], [-inf, 0.0, 1.0, inf], [n / 7 for n in range(4000)]])
@pytest.mark.parametrize("size", [0, 10, 1000, pytest.param(20_000, marks=pytest.mark.slow)])
def test_random_changes(make: Callable[[], Ranking], size: int, scores: list[float]) -> None:
    """Compare with a sorted list, while the ranking grows, shrinks and grows again."""
    draw = Random(f"{size} {len(scores)}")
    model = {b"%d" % number: draw.choice(scores) for number in range(size)}
    ranking = make()
    ranking.fill(model)
    entries = sorted((score, member) for member, score in model.items())
    for step in range(9000):
        action = draw.random()
        score, member = draw.choice(scores), b"%d" % draw.randrange(size + 5000)
        at = draw.randrange(len(entries)) if entries else 0
        if action < (0.6 if step % 3000 < 2000 else 0.1):
            if member not in model:
                model[member] = score
                assert ranking.insert(score, member)
                insort(entries, (score, member))
        elif not entries:
            continue
        elif action < 0.8:
            old, member = entries.pop(at)
            ranking.move(old, score, member)
            insort(entries, (score, member))
            model[member] = score
        elif action < 0.998:
            old, member = entries.pop(at)
            ranking.take(old, member)
            del model[member]
        else:
            stop = at + draw.choice([1, 10, 300])
            assert ranking.cut(at, stop) == entries[at:stop]
            for _, member in entries[at:stop]:
                del model[member]
            del entries[at:stop]
        if step % 10 == 0:
            assert ranking.rank(score, b"5") == bisect_left(entries, (score, b"5"))
            assert ranking.count_below(score) == bisect_left(entries, (score, b""))
            assert ranking.count_through(score) == bisect_left(entries, (score, b"\xff"))
        if step % 3000 == 0:
            check(ranking, entries, draw)
    check(ranking, entries, draw)
    copy = ranking.copy()
    with pytest.raises(KeyError):
        ranking.take(0.5, b"absent")
    with pytest.raises(KeyError):
        ranking.move(0.5, 1.0, b"absent")
    while len(ranking):
        ranking.drop_last(700)
        entries_left = entries[: len(ranking)]
        assert ranking.entries(0, len(ranking)) == entries_left
    check(copy, entries, draw)
    assert ranking.insert(1.0, b"after")
    check(ranking, [(1.0, b"after")], draw)


@pytest.mark.parametrize("names", [30, 3000])
def test_changes_with_a_map(make: Callable[[], Ranking], names: int) -> None:
    draw = Random(names)
    ranking = make()
    scores = make_score_map() if make is make_ranking else cast("ScoreMap", PlainScoreMap())
    model: dict[bytes, float] = {}
    for _ in range(12_000):
        member, score = b"%d" % draw.randrange(names), draw.choice([-inf, -0.0, 0.0, 0.5, 7.0, inf])
        old = model.get(member)
        change = ranking.put(scores, score, member)
        if old is None:
            assert change == scores.allocated + ranking.overhead > UPDATED
        else:
            assert change == (UNCHANGED if old == score else UPDATED)
        if change != UNCHANGED:
            model[member] = score
        if draw.random() < 0.1:
            ranking.take(model.pop(member), member)
            scores.delete(member)
    assert len(scores) == len(model)
    assert all(scores.get(member) == score for member, score in model.items())
    check(ranking, sorted((score, member) for member, score in model.items()), draw)


@pytest.mark.parametrize("size", [0, 1000, 30_000])
def test_memory(make: Callable[[], Ranking], size: int) -> None:
    """The account matches the real size, whether members came at once or one by one."""
    if make is PLAIN and USE_C:
        pytest.skip("is used, and measured, only without a compiler")
    members = {b"member:%08d" % (number * 7919 % 30_011): number / 3 for number in range(size)}
    at_once, one_by_one = make(), make()
    empty = measure(make())
    at_once.fill(members)
    for member, score in members.items():
        one_by_one.insert(score, member)
    texts = measure(list(members)) - measure([None] * size)
    for ranking in (at_once, one_by_one):
        size = measure(ranking)
        held = texts if make is not PLAIN else 0
        assert ranking.allocated == pytest.approx(size + held - empty, rel=0.05, abs=512)


@pytest.mark.needs_c
def test_bad_arguments() -> None:
    ranking = make_ranking()
    with pytest.raises(IndexError):
        ranking.last_score()
    ranking.insert(1.0, b"one")
    with pytest.raises(TypeError):
        ranking.insert(1.0, "text")  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="NaN"):
        ranking.insert(nan, b"x")
    with pytest.raises(TypeError, match="a map"):
        ranking.put(PlainScoreMap(), 1.0, b"one")  # type: ignore[arg-type]
    with pytest.raises(TypeError):
        ranking.put(make_score_map(), 1.0, "text")  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="NaN"):
        ranking.put(make_score_map(), nan, b"one")
    with pytest.raises(ValueError, match="NaN"):
        make_ranking().fill({b"x": nan})
    with pytest.raises(TypeError, match="no members must be there"):
        ranking.fill({b"x": 1.0})
    assert ranking.entries(0, 9) == [(1.0, b"one")]
