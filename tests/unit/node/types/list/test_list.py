"""The list: a list's behaviour at any size, Redis's encodings, memory.

All of this with elements in blocks and, as without a compiler, in Python.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any, cast

import pytest

from sentrio.node.protocol.resp import encode
from sentrio.node.structures.collection import Limits
from sentrio.node.structures.listpack import EMPTY_LISTPACK_BYTES, measure_entry
from sentrio.node.system.compilation import USE_C
from sentrio.node.types.list.elements import PlainElements, make_elements
from sentrio.node.types.list.value import BASE_BYTES, List
from tests.plugins.implementations import Implementation
from tests.unit.node.structures.sizes import measure

if TYPE_CHECKING:
    from sentrio.node.native.containers import Elements

PLAIN = cast("Callable[[], Elements]", PlainElements)
LONG = 255
"""The size from which on an element is an object of its own."""


@pytest.fixture
def make(implementation: Implementation) -> Callable[[], Elements]:
    return implementation.choose(make_elements, PLAIN)


def fill(
    values: list[bytes],
    limits: Limits | None = None,
    make: Callable[[], Elements] = make_elements,
) -> List:
    """Return a list of the given elements."""
    value = List(limits or Limits())
    value.elements = make()
    value.extend_right(values)
    return value


def check(value: List, model: list[bytes]) -> None:
    """Assert the invariants that hold between any two operations."""
    count = len(model)
    assert list(value) == model
    assert len(value) == value.count == count
    assert value.range(0, count) == model
    assert value.encode(0, count) == encode(model, 2)
    assert value.elements.listpack_size == EMPTY_LISTPACK_BYTES + sum(map(measure_entry, model))
    assert value.memory == BASE_BYTES + value.elements.allocated


class Script:
    """Random operations, applied to a Python list and to both kinds of lists alike."""

    def __init__(self, seed: int, length: int, grow: int) -> None:
        self.rng = Random(seed)
        self.grow = grow
        self.values = [
            b"%d" % self.rng.randrange(10 ** self.rng.randrange(1, 12)) for _ in "x" * 60
        ]
        self.values += [b"x" * self.rng.randrange(length) for _ in "x" * 40]
        self.values += [b"", b"-0", b"-5", b"%d" % -(2**63), b"x" * (LONG - 1), b"x" * LONG]
        self.limits = Limits()
        self.lists = [fill([], self.limits), fill([], self.limits, PLAIN)]
        self.model: list[bytes] = []

    def step(self) -> None:
        """Perform a random one of the operations below."""
        actions = [
            *(self.push, self.push, self.push, self.pop, self.get_and_set, self.range),
            *(self.insert, self.remove, self.trim, self.find, self.take),
        ]
        self.rng.choice(actions)()
        if self.rng.random() < 0.01:
            self.limits.list_max_listpack_size = self.rng.choice([-9, -5, -2, -1, 0, 7, 128])

    def call(self, method: str, *arguments: object) -> Any:
        """Return what a method returns, which is the same for both lists."""
        found, other = (getattr(value, method)(*arguments) for value in self.lists)
        assert found == other
        packed, plain = self.lists
        assert packed.compact == plain.compact, (method, arguments)
        return found

    def push(self) -> None:
        values = self.rng.choices(self.values, k=self.rng.randrange(1, 12 * self.grow))
        if self.rng.random() < 0.5:
            self.call("push_left", values[0])
            self.call("extend_left", values[1:])
            self.model[:0] = values[::-1]
        else:
            self.call("push_right", values[0])
            self.call("extend_right", values[1:])
            self.model += values

    def pop(self) -> None:
        for _ in range(self.rng.randrange(min(60, len(self.model) + 1))):
            if self.rng.random() < 0.5:
                assert self.call("pop_left") == self.model.pop(0)
            else:
                assert self.call("pop_right") == self.model.pop()

    def take(self) -> None:
        n = self.rng.choice([1, 3, self.rng.randrange(1, 100)])
        if self.rng.random() < 0.5:
            assert self.call("take_left", n) == self.model[:n]
            del self.model[:n]
        else:
            assert self.call("take_right", n) == self.model[::-1][:n]
            del self.model[-n:]

    def get_and_set(self) -> None:
        total = len(self.model)
        index = self.rng.randrange(-total - 2, total + 2)
        value = self.rng.choice(self.values)
        if -total <= index < total:
            assert self.call("get", index) == self.model[index]
            assert self.call("set", index, value)
            self.model[index] = value
        else:
            assert self.call("get", index) is None
            assert not self.call("set", index, value)

    def range(self) -> None:
        start = self.rng.randrange(len(self.model) + 1)
        stop = self.rng.randrange(start, len(self.model) + 1)
        assert self.call("range", start, stop) == self.model[start:stop]
        assert self.call("encode", start, stop) == encode(self.model[start:stop], 2)

    def insert(self) -> None:
        pivot, value = self.rng.choices(self.values, k=2)
        before = self.rng.random() < 0.5
        there = pivot in self.model
        assert self.call("insert", pivot, value, before) is there
        if there:
            self.model.insert(self.model.index(pivot) + (not before), value)

    def remove(self) -> None:
        value = self.rng.choice(self.values)
        count = self.rng.randrange(-3, 4)
        limit = abs(count) or len(self.model)
        removed = 0
        if count < 0:
            self.model.reverse()
        while removed < limit and value in self.model:
            self.model.remove(value)
            removed += 1
        if count < 0:
            self.model.reverse()
        assert self.call("remove", value, count) == removed

    def trim(self) -> None:
        if self.rng.random() < 0.1:
            start = self.rng.randrange(len(self.model) + 1)
            stop = self.rng.randrange(start, len(self.model) + 1)
            self.call("trim", start, stop)
            self.model = self.model[start:stop]

    def find(self) -> None:
        value = self.rng.choice(self.values)
        rank = self.rng.choice([1, 2, -1, -2, 5])
        count = self.rng.randrange(4)
        maxlen = self.rng.choice([0, 0, 5, 200])
        indexes = list(range(len(self.model)))
        if rank < 0:
            indexes.reverse()
        found = [i for i in indexes[: maxlen or None] if self.model[i] == value][abs(rank) - 1 :]
        assert self.call("find", value, rank, count, maxlen) == found[: count or None]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize(("length", "grow"), [(100, 1), (100, 6), (2000, 2), (4, 8)])
def test_random_changes(length: int, grow: int, seed: int) -> None:
    script = Script(seed, length, grow)
    for step in range(900):
        script.step()
        if step % 20 == 0:
            for value in script.lists:
                check(value, script.model)
    for value in script.lists:
        check(value, script.model)
        copy = value.copy()
        assert copy.encoding() == value.encoding()
        value.drain(len(script.model))
        check(value, [])
        check(copy, script.model)
        for element in script.model:
            assert copy.pop_left() == element
        assert copy.memory == BASE_BYTES


@pytest.mark.parametrize("left_in", [True, False])
@pytest.mark.parametrize("left_out", [True, False])
def test_many_pushes_and_pops(make: Callable[[], Elements], left_in: bool, left_out: bool) -> None:
    value = fill([], make=make)
    model = [b"%d" % i for i in range(3000)]
    for element in model:
        if left_in:
            value.push_left(element)
        else:
            value.push_right(element)
    if left_in:
        model.reverse()
    check(value, model)
    assert [value.get(i) for i in range(3000)] == model
    assert [value.get(-1 - i) for i in range(3000)] == model[::-1]
    while model:
        if left_out:
            assert value.pop_left() == model.pop(0)
        else:
            assert value.pop_right() == model.pop()
    check(value, [])


def test_a_queue_of_constant_length(make: Callable[[], Elements]) -> None:
    """Elements wander through a list without leaving room behind."""
    for length in (1, 10, 900):
        value = fill([b"%06d" % i for i in range(length)], make=make)
        memory = value.memory
        for i in range(20_000):
            value.push_right(b"%06d" % (i + length))
            assert value.pop_left() == b"%06d" % i
        assert value.memory < memory * 1.3 + 100
        for i in range(2000):
            value.push_left(b"%06d" % i)
            value.push_right(b"%06d" % i)
            assert value.pop_left() == value.pop_right()
        assert value.memory < memory * 1.3 + 100


def test_nothing_to_pop(make: Callable[[], Elements]) -> None:
    value = fill([], make=make)
    with pytest.raises(IndexError):
        value.pop_left()
    with pytest.raises(IndexError):
        value.pop_right()


def test_find_with_64_bit_extremes(make: Callable[[], Elements]) -> None:
    value = fill([b"one", b"two", b"one"], make=make)
    most = (1 << 63) - 1
    assert value.find(b"one", 1, most, most) == [0, 2]
    assert value.find(b"one", -2, most, most) == [0]
    assert value.find(b"one", most, most, 0) == value.find(b"one", -most, 2, 0) == []


def test_many_removals_leave_few_blocks() -> None:
    value = fill([b"%d" % (i % 100) for i in range(20000)])
    for i in range(99):
        assert value.remove(b"%d" % i, i % 3 - 1) == (1 if i % 3 - 1 else 200)
        assert value.remove(b"%d" % i) == (199 if i % 3 - 1 else 0)
    check(value, [b"99"] * 200)
    assert value.elements.size <= 4


@pytest.mark.slow
def test_insertions_at_one_place(make: Callable[[], Elements]) -> None:
    """Blocks that are divided again and again are not left nearly empty."""
    for before in (True, False):
        model = [b"%d" % i for i in range(2000)]
        value = fill(model, make=make)
        for i in range(5000):
            assert value.insert(b"1000", b"x%04d" % i, before)
            model.insert(model.index(b"1000") + (not before), b"x%04d" % i)
        check(value, model)
        assert value.elements.size <= 2 * sum(map(len, model)) // 2048


@pytest.mark.needs_c
def test_bad_arguments() -> None:
    elements = make_elements()
    elements.push_left(b"one", -2)
    for wrong in ("text", None, bytearray(b"x")):
        with pytest.raises(TypeError):
            elements.push_left(wrong, -2)  # type: ignore[arg-type]
        with pytest.raises(TypeError):
            elements.extend([b"x", wrong], True, -2)  # type: ignore[list-item]
        with pytest.raises(TypeError):
            elements.insert(b"one", wrong, True, -2)  # type: ignore[arg-type]
        with pytest.raises(TypeError):
            elements.set(0, wrong, -2)  # type: ignore[arg-type]
        with pytest.raises(TypeError):
            elements.find(wrong, 1, 1, 0)  # type: ignore[arg-type]
    for start, stop in ((-1, 1), (0, 2), (1, 0)):
        with pytest.raises(IndexError):
            elements.range(start, stop)
        with pytest.raises(IndexError):
            elements.encode(start, stop)
        with pytest.raises(IndexError):
            elements.trim(start, stop, -2)
    with pytest.raises(IndexError):
        elements.node_values(1)
    assert elements.node_values(0) == [b"one"]


@pytest.mark.parametrize(
    ("value", "size"),
    [
        *((b"", 2), (b"a", 3), (b"0", 2), (b"127", 2), (b"128", 3), (b"-1", 3), (b"4095", 3)),
        *((b"4096", 4), (b"-4096", 3), (b"-4097", 4), (b"32767", 4), (b"32768", 5)),
        *((b"8388607", 5), (b"8388608", 6), (b"2147483648", 10), (b"-9223372036854775808", 10)),
        *((b"9223372036854775808", 21), (b"007", 5), (b"x" * 63, 65), (b"x" * 64, 67)),
        *((b"x" * 125, 128), (b"x" * 126, 130), (b"x" * 4095, 4099), (b"x" * 4096, 4103)),
        *(
            (b"x" * 16377, 16384),
            (b"x" * 16378, 16386),
        ),
    ],
)
def test_sizes_in_a_listpack(value: bytes, size: int) -> None:
    assert measure_entry(value) == size


def test_encoding_by_size() -> None:
    # A listpack has a header of 7 bytes, and each of these elements takes 12.
    value = List(Limits())
    while value.encoding() == "listpack":
        value.push_right(b"abcdefghij")
    assert 7 + 12 * (len(value) - 1) + 10 > 8192
    assert 7 + 12 * (len(value) - 2) + 10 <= 8192
    # The encoding changes back below half of the limit.
    while value.encoding() == "quicklist":
        value.pop_left()
    assert 7 + 12 * len(value) <= 4096 < 7 + 12 * (len(value) + 1)
    value.extend_left([b"abcdefghij"] * 2)
    assert value.encoding() == "listpack"


def test_encoding_by_what_a_command_brings() -> None:
    value = fill([b"x" * 100] * 82)
    assert value.encoding() == "quicklist"
    value = fill([b"x" * 100] * 81)
    assert value.encoding() == "listpack"
    # The existing elements count with their listpack overhead, added ones by their bytes alone.
    assert value.elements.listpack_size == 7 + 81 * 103


@pytest.mark.parametrize(("size", "limit"), [(0, 1), (1, 1), (5, 5), (128, 128)])
def test_encoding_by_count(size: int, limit: int) -> None:
    limits = Limits()
    limits.list_max_listpack_size = size
    value = fill([b"x"] * limit, limits)
    assert value.encoding() == "listpack"
    value.push_left(b"x")
    assert value.encoding() == "quicklist"
    while len(value) > limit // 2 + 1:
        value.pop_right()
        assert value.encoding() == "quicklist"
    if limit > 1:
        value.pop_right()
        assert value.encoding() == "listpack"


def test_encoding_of_few_large_elements() -> None:
    limits = Limits()
    limits.list_max_listpack_size = 128
    assert fill([b"x" * 8000], limits).encoding() == "listpack"
    assert fill([b"x" * 8190], limits).encoding() == "quicklist"
    assert fill([b"x" * 8190]).encoding() == "quicklist"
    limits.list_max_listpack_size = -9
    assert fill([b"x" * 65000], limits).encoding() == "listpack"


def test_encoding_after_each_way_to_shrink() -> None:
    def large() -> List:
        value = fill([b"a" * 1000] * 20)
        assert value.encoding() == "quicklist"
        return value

    value = large()
    value.trim(0, 3)
    assert value.encoding() == "listpack"
    value = large()
    value.remove(b"a" * 1000, 17)
    assert value.encoding() == "listpack"
    value = large()
    for i in range(16):
        assert value.encoding() == "quicklist"
        value.set(i, b"")
    assert value.encoding() == "listpack"


def test_encoding_when_a_pivot_is_missing() -> None:
    value = fill([b"a" * 1000] * 7)
    assert not value.insert(b"missing", b"b" * 2000, True)
    assert value.encoding() == "quicklist"


@pytest.mark.parametrize("length", [0, 5, 19, 100, 600])
@pytest.mark.parametrize("size", [0, 1, 5, 100, 500, 5000, 30000])
def test_memory(size: int, length: int) -> None:
    """The account matches the real size, and packed elements take little."""
    value = fill([b"%0*d" % (length, i) for i in range(size)])
    text = sum(map(len, value))
    assert value.memory == pytest.approx(measure(value), rel=0.15, abs=160)
    if USE_C and length < LONG:
        assert value.memory <= 1.13 * (text + 2 * size) + 200


@pytest.mark.parametrize("size", [3, 300, 20000])
def test_drain(make: Callable[[], Elements], size: int) -> None:
    value = fill([b"%d" % i for i in range(size)], make=make)
    steps = 0
    memory = value.memory
    while not value.drain(1000):
        steps += 1
        assert value.memory < memory
        memory = value.memory
    assert steps >= size // 2000
    check(value, [])
    assert value.compact
