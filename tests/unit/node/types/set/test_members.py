"""The members of a set: packed, and in Python without a compiler."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, cast

import pytest

from sentrio.node.structures.fields import ALL_BUCKETS
from sentrio.node.types.set.members import (
    DIFFERENCE,
    HASHTABLE,
    INTERSECTION,
    INTSET,
    UNION,
    PlainMembers,
    make_members,
)
from tests.plugins.implementations import Implementation
from tests.unit.node.structures.sizes import measure

if TYPE_CHECKING:
    from sentrio.node.native.containers import Members

PLAIN = cast("Callable[[], Members]", PlainMembers)


@pytest.fixture
def make(implementation: Implementation) -> Callable[[], Members]:
    return implementation.choose(make_members, PLAIN)


def draw_names(draw: Random, count: int) -> list[bytes]:
    """Return distinct members, some of them of a length at which their encoding changes."""
    sizes = [0, 0, 0, 1, 8, 126, 127, 250, 254, 255, 300, 4000]
    names = [b"%d" % number + draw.randbytes(draw.choice(sizes)) for number in range(count)]
    return [b"", *names[1:]]


@pytest.mark.parametrize("names", [3, 100, 140, 2000])
@pytest.mark.parametrize("seed", range(3))
def test_random_changes(make: Callable[[], Members], names: int, seed: int) -> None:
    """Compare with a set of Python after each kind of change."""
    draw = Random(f"{names} {seed}")
    members = make()
    members.encoding = HASHTABLE
    model: set[bytes] = set()
    known = draw_names(draw, names)
    copies = []
    for step in range(6000):
        name = draw.choice(known)
        action = draw.random()
        if action < (0.6 if step % 3000 < 2000 else 0.1):
            assert members.add(name) == (-1 if name in model else HASHTABLE)
            model.add(name)
        elif action < 0.95:
            assert members.remove(name) is (name in model)
            model.discard(name)
        elif model:
            popped = members.pop(draw.random())
            if popped is not None:
                model.remove(popped)
        assert len(members) == len(model)
        assert (name in members) is (name in model)
        if step % 500 == 0:
            copies.append((members.copy(), model.copy()))
    copies.append((members, model))
    for each, expected in copies:
        assert sorted(each.names(ALL_BUCKETS)) == sorted(expected)
        parts = [name for bucket in range(each.size) for name in each.names(bucket)]
        assert parts == each.names(ALL_BUCKETS)
        assert each.encoding == HASHTABLE
        while len(each):
            count = len(each)
            assert 1 <= each.drain(10) == count - len(each)
        assert each.allocated == make().allocated


@pytest.mark.parametrize("count", [0, 1, 100, 128, 129, 1000, 5000])
def test_add_all_memory_matches_single_adds(make: Callable[[], Members], count: int) -> None:
    """They take as much memory as if they were added in turn, however many are equal."""
    names = draw_names(Random(count), count + 1)
    members = make()
    members.encoding = HASHTABLE
    members.add_all(names)
    assert members.summarize() == (max(map(len, names)), 0)
    single = make()
    for name in names:
        single.add(name)
    assert sorted(members.names(ALL_BUCKETS)) == sorted(names)
    assert members.allocated == single.allocated
    assert members.allocated == pytest.approx(measure(members) - measure(make()), rel=0.02, abs=300)
    repeated = make()
    repeated.encoding = HASHTABLE
    repeated.add_all([b"same"] * 10 * count + [b"other"])
    assert len(repeated) == min(count, 1) + 1
    assert repeated.size == 1


@pytest.mark.slow
def test_no_room_is_left_for_former_members(make: Callable[[], Members]) -> None:
    names = [b"%d" % number for number in range(50_000)]
    few = make()
    few.add_all(names[:500])
    removed = make()
    removed.add_all(names)
    for name in names[500:]:
        removed.remove(name)
    repeated = make()
    repeated.add_all(names[:500] * 100)
    for members in (removed, repeated):
        assert len(members) == 500
        assert members.allocated < 4 * few.allocated


def test_integers_are_in_order(make: Callable[[], Members]) -> None:
    draw = Random(1)
    for count in (1, 50, 500):
        bits = [draw.choice([3, 10, 31, 63]) for _ in range(count)]
        numbers = {draw.randrange(-(1 << size), 1 << size) for size in bits}
        members = make()
        assert members.encoding == INTSET
        members.add_all([b"%d" % number for number in numbers])
        assert members.names(ALL_BUCKETS) == [b"%d" % number for number in sorted(numbers)]
        assert members.summarize()[1] == len(numbers)


def draw_set(
    draw: Random, make: Callable[[], Members], encoding: int
) -> tuple[Members, set[bytes]]:
    size = draw.choice([0, 3, 16, 17, 60, 128, 129, 800])
    names = {b"%d" % draw.randrange(2 * size) for _ in range(size)}
    if encoding != INTSET:
        names |= {b"x" * draw.randrange(245, 265) for _ in range(size // 9)}
    members = make()
    members.encoding = encoding
    members.add_all(list(names))
    return members, names


@pytest.mark.slow
@pytest.mark.parametrize("encoding", [INTSET, HASHTABLE])
@pytest.mark.parametrize("seed", range(150))
def test_operations(make: Callable[[], Members], encoding: int, seed: int) -> None:
    draw = Random(seed)
    drawn = [draw_set(draw, make, encoding) for _ in range(draw.choice([1, 2, 2, 3, 9]))]
    (first, names), *rest = drawn
    others = [members for members, _ in rest]
    sets = [model for _, model in rest]
    for operation, expected in (
        (UNION, names.union(*sets)),
        (INTERSECTION, names.intersection(*sets)),
        (DIFFERENCE, names.difference(*sets)),
    ):
        found = first.combine(operation, others)
        if encoding == INTSET:
            assert found == sorted(expected, key=int)
        assert sorted(found) == sorted(expected)
        merged = first.merge(operation, others)
        merged.encoding = HASHTABLE
        single = make()
        single.add_all(found)
        assert sorted(merged.names(ALL_BUCKETS)) == sorted(expected)
        assert merged.allocated == single.allocated
        for most in (1, 5, 100_000):
            assert first.count(operation, others, most) == min(len(expected), most)
    assert sorted(first.names(ALL_BUCKETS)) == sorted(names)


def test_the_order_of_a_small_result(make: Callable[[], Members]) -> None:
    """The members of the first set come first, each in the order in which they were added."""
    sets = []
    for text in ("zebra", "brick", "quartz"):
        members = make()
        members.encoding = HASHTABLE
        members.add_all([letter.encode() for letter in text])
        sets.append(members)
    assert b"".join(sets[0].combine(UNION, sets[1:])) == b"zebraickqut"
    assert b"".join(sets[0].combine(INTERSECTION, sets[1:])) == b"r"
    assert b"".join(sets[0].combine(DIFFERENCE, sets[1:])) == b"e"


def test_bad_arguments(make: Callable[[], Members]) -> None:
    members = make()
    with pytest.raises(IndexError):
        members.pop(0.5)
    with pytest.raises(IndexError):
        members.draw(0.5)
    if make is not PLAIN:
        members.add(b"x")
        for share in (-0.1, 1.0, float("nan")):
            with pytest.raises(ValueError, match="from 0 to below 1"):
                members.draw(share)
        for wrong in ("x", 1, None, bytearray(b"x")):
            for method in (members.add, members.remove, members.__contains__):
                with pytest.raises(TypeError, match="must be bytes"):
                    method(wrong)  # type: ignore[arg-type]
        with pytest.raises(TypeError, match="list of Members"):
            members.combine(UNION, [b"x"])  # type: ignore[list-item]
        with pytest.raises(TypeError, match="add_all takes a list"):
            members.add_all((b"x",))  # type: ignore[arg-type]
        with pytest.raises(TypeError, match="must be bytes"):
            members.add_all([b"y", "x"])  # type: ignore[list-item]
        with pytest.raises(TypeError, match="limit above 0"):
            members.count(UNION, [], 0)
        with pytest.raises(IndexError, match="no such bucket"):
            members.names(1)
