"""The members of a small sorted set: in a block, and in Python without a compiler."""

from __future__ import annotations

from array import array
from collections.abc import Callable
from itertools import pairwise
from math import copysign, inf, nan
from random import Random
from typing import TYPE_CHECKING, cast

import pytest

from sentrio.node.protocol.resp import encode
from sentrio.node.structures.collection import MAX_SMALL_ELEMENTS
from sentrio.node.system.compilation import USE_C
from sentrio.node.types.zset.ranking import FULL, UNCHANGED, UPDATED
from sentrio.node.types.zset.small_scores import MAX_MEMBER_BYTES, PlainScores, make_scores
from tests.plugins.implementations import Implementation
from tests.unit.node.structures.sizes import measure

if TYPE_CHECKING:
    from sentrio.node.native.containers import Scores

PLAIN = cast("Callable[[], Scores]", PlainScores)


@pytest.fixture
def make(implementation: Implementation) -> Callable[[], Scores]:
    return implementation.choose(make_scores, PLAIN)


def draw_score(draw: Random) -> float:
    whole = float(draw.randrange(-3, 4))
    return draw.choice([whole, whole, draw.uniform(-3, 3), inf, -inf, 0.0, -0.0, 5e-324, 1e300])


def check(scores: Scores, model: dict[bytes, float]) -> None:
    """Assert that the scores have the same entries as a dict, in order."""
    entries = sorted((score, member) for member, score in model.items())
    count = len(entries)
    assert len(scores) == count
    assert scores.entries(0, count) == entries
    assert scores.members(0, count) == [member for _, member in entries]
    assert array("d", scores.packed_scores(0, count)).tolist() == [score for score, _ in entries]
    assert scores.as_dict() == model
    wire = scores.encode(0, count, False)
    assert wire == encode(scores.members(0, count), 2)
    assert scores.encode(1, count, True) == encode(scores.members(1, count)[::-1], 2)
    assert scores.items() == [(member, score) for score, member in entries]
    for member, score in model.items():
        assert scores.get(member) == scores[member] == score
        assert copysign(1, scores[member]) == copysign(1, score)


@pytest.mark.slow
@pytest.mark.parametrize("names", [3, 30, 300, 700])
@pytest.mark.parametrize("seed", range(3))
def test_random_changes(make: Callable[[], Scores], names: int, seed: int) -> None:
    """Compare with a dict."""
    draw = Random(f"{names} {seed}")
    scores = make()
    model: dict[bytes, float] = {}
    known = [b"%d" % number + b"x" * draw.choice([0, 0, 7, 8, 9, 60]) for number in range(names)]
    known[0] = b""
    copies = []
    for step in range(5000):
        member, score = draw.choice(known), draw_score(draw)
        old = model.get(member)
        action = draw.random()
        if action < (0.4 if step % 2500 < 1800 else 0.2):
            change = scores.put(score, member)
            if old is not None:
                assert change == (UNCHANGED if old == score else UPDATED)
            elif len(model) == MAX_SMALL_ELEMENTS:
                assert change == FULL
            else:
                assert change == scores.allocated > UPDATED
            if change in (UNCHANGED, FULL):  # Even the sign of zero is the same.
                continue
            model[member] = score
        elif action < (0.8 if step % 2500 < 1800 else 0.4):
            if old is not None:
                scores.move(old, score, member)
            elif not scores.insert(score, member):
                assert len(model) == MAX_SMALL_ELEMENTS
                continue
            model[member] = score
        elif action < 0.99:
            if old is None:
                with pytest.raises(KeyError):
                    scores.take(score, member)
                with pytest.raises(KeyError):
                    scores.move(score, 1.0, member)
            else:
                scores.take(model.pop(member), member)
        else:
            start = draw.randrange(len(model) + 1)
            stop = start + draw.choice([0, 1, 2, 9])
            expected = sorted((score, member) for member, score in model.items())[start:stop]
            assert scores.cut(start, stop) == expected
            for _, member in expected:
                del model[member]
        assert len(scores) == len(model)
        assert (member in scores) is (member in model)
        assert scores.get(member) == model.get(member)
        if step % 100 == 0:
            entries = [(score, member) for member, score in model.items()]
            assert scores.rank(score, member) == sum(each < (score, member) for each in entries)
            assert scores.count_below(score) == sum(each < score for each, _ in entries)
            assert scores.count_through(score) == sum(each <= score for each, _ in entries)
        if step % 500 == 0:
            check(scores, model)
            copies.append((scores.copy(), model.copy()))
    for each, expected_model in copies:
        check(each, expected_model)
        made = make()
        assert made.fill(expected_model)
        check(made, expected_model)
        if expected_model:
            ranked = sorted(expected_model.values())
            assert (made.first_score(), made.last_score()) == (ranked[0], ranked[-1])
        while len(each):
            before = len(each)
            last = each.members(0, max(before - 7, 0))
            each.drop_last(7)
            assert each.members(0, before) == last
        assert each.allocated == make().allocated
        assert each.insert(1.0, b"after")


@pytest.mark.parametrize("count", [0, 1, 10, 128, 512])
def test_memory(make: Callable[[], Scores], count: int) -> None:
    """The account matches the real size, and a block takes little."""
    if make is PLAIN and USE_C:
        pytest.skip("is used, and measured, only without a compiler")
    scores = make()
    empty = measure(scores)
    for number in range(count):
        assert scores.insert(number / 7, b"member:%08d" % number)
    assert scores.allocated == pytest.approx(measure(scores) - empty, rel=0.03, abs=64)
    if make is not PLAIN:
        assert scores.allocated <= 27 * count + 128


def test_member_count_and_total_bytes_are_limited(make: Callable[[], Scores]) -> None:
    scores = make()
    assert scores.insert(1.0, b"x" * (MAX_MEMBER_BYTES - 1))
    assert not scores.insert(1.0, b"yy")
    assert scores.put(1.0, b"yy") == FULL
    assert scores.insert(1.0, b"y")
    assert scores.insert(1.0, b"")
    assert [len(member) for member in scores.members(0, 3)] == [0, MAX_MEMBER_BYTES - 1, 1]
    many = {b"%d" % number: 0.0 for number in range(MAX_SMALL_ELEMENTS + 1)}
    assert not make().fill(many)
    assert not make().fill({b"x" * MAX_MEMBER_BYTES: 0.0, b"y": 0.0})
    del many[b"0"]
    scores = make()
    assert scores.fill(many)
    assert not scores.insert(1.0, b"0")
    assert all(one < other for one, other in pairwise(scores.entries(0, MAX_SMALL_ELEMENTS)))


def test_ranges_beyond_the_ends(make: Callable[[], Scores]) -> None:
    scores = make()
    assert scores.entries(0, 5) == scores.cut(0, 5) == []
    with pytest.raises(IndexError):
        scores.first_score()
    with pytest.raises(IndexError):
        scores.last_score()
    scores.insert(1.0, b"one")
    assert scores.members(0, 5) == [b"one"]
    assert scores.members(3, 5) == []
    scores.drop_last(5)
    assert len(scores) == 0


@pytest.mark.needs_c
def test_failed_allocation_adds_no_member() -> None:
    memory = pytest.importorskip("_testcapi")
    scores = make_scores()
    model = {b"%d" % number: float(number) for number in range(100)}
    scores.fill(model)
    failures = 0
    while not failures:  # Not every member needs more memory.
        memory.set_nomemory(0, 1)
        try:
            scores.put(0.5, b"new:%d" % len(model))
        except MemoryError:
            failures += 1
        else:
            model[b"new:%d" % len(model)] = 0.5
        finally:
            memory.remove_mem_hooks()
        check(scores, model)


@pytest.mark.needs_c
def test_bad_arguments() -> None:
    scores = make_scores()
    scores.insert(1.0, b"one")
    for wrong in ("text", None, bytearray(b"x")):
        with pytest.raises(TypeError):
            scores.insert(1.0, wrong)  # type: ignore[arg-type]
        with pytest.raises(TypeError):
            scores.put(1.0, wrong)  # type: ignore[arg-type]
        with pytest.raises(TypeError):
            scores.put(wrong, b"one")  # type: ignore[arg-type]
        with pytest.raises(TypeError):
            scores.get(wrong)  # type: ignore[arg-type]
        with pytest.raises(TypeError):
            scores.rank(wrong, b"one")  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="NaN"):
        scores.insert(nan, b"x")
    with pytest.raises(ValueError, match="NaN"):
        scores.put(nan, b"one")
    with pytest.raises(ValueError, match="NaN"):
        make_scores().fill({b"x": nan})
    with pytest.raises(TypeError, match="no members must be there"):
        scores.fill({b"x": 1.0})
    with pytest.raises(KeyError):
        scores[b"x"]
    check(scores, {b"one": 1.0})
