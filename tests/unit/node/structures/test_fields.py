"""The fields of a hash: packed, and in Python without a compiler."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, cast

import pytest

from sentrio.node.structures.fields import ALL_BUCKETS, PlainFields, make_fields
from tests.plugins.implementations import Implementation
from tests.support.clients.wire import encode
from tests.unit.node.structures.sizes import measure

if TYPE_CHECKING:
    from sentrio.node.native.containers import Fields

PLAIN = cast("Callable[[], Fields]", PlainFields)


@pytest.fixture
def make(implementation: Implementation) -> Callable[[], Fields]:
    return implementation.choose(make_fields, PLAIN)


def draw_text(draw: Random) -> bytes:
    """Return a text of a length at which its form may change."""
    return draw.randbytes(draw.choice([0, 1, 8, 9, 14, 126, 127, 128, 254, 255, 256, 300, 4000]))


@pytest.mark.slow
@pytest.mark.parametrize("names", [3, 100, 140, 2000])
@pytest.mark.parametrize("seed", range(3))
def test_random_changes(make: Callable[[], Fields], names: int, seed: int) -> None:
    """Compare with a dict after each kind of change."""
    draw = Random(f"{names} {seed}")
    fields = make()
    model: dict[bytes, tuple[bytes, int]] = {}
    known = [b"%d" % number + draw_text(draw) * (number % 9 == 0) for number in range(names)]
    copies = []
    for step in range(6000):
        name = draw.choice(known)
        old = model.get(name)
        action = draw.random()
        if action < (0.5 if step % 3000 < 2000 else 0.1):
            keep = draw.random() < 0.5
            text = draw_text(draw)
            lost = -1 if old is None else 0 if keep else old[1]
            assert fields.put(name, text, keep) == lost
            model[name] = text, old[1] if keep and old is not None else 0
        elif action < 0.6:
            time = draw.choice([0, 1, (1 << 46) - 1])
            if old is None:
                with pytest.raises(KeyError):
                    fields.set_deadline(name, time)
            else:
                assert fields.set_deadline(name, time) == old[1]
                model[name] = old[0], time
        else:
            assert fields.delete(name) == (-1 if old is None else old[1])
            model.pop(name, None)
        assert len(fields) == len(model)
        assert (name in fields) is (name in model)
        if step % 500 == 0:
            copies.append((fields.copy(), model.copy()))
    copies.append((fields, model))
    for each, expected in copies:
        assert {name: (each.get(name), each.deadline(name)) for name in expected} == expected
        assert sorted(each.names(ALL_BUCKETS)) == sorted(expected)
        words = each.entries(ALL_BUCKETS)
        assert dict(zip(words[::2], words[1::2], strict=True)) == {
            name: text for name, (text, _) in expected.items()
        }
        assert words[1::2] == each.values(ALL_BUCKETS)
        parts = [name for bucket in range(each.size) for name in each.names(bucket)]
        assert parts == each.names(ALL_BUCKETS) == words[::2]
        assert each.get(b"no such field") is None
        assert each.get(b"no such field", b"x") == b"x"
        while len(each):
            before = len(each)
            assert each.drain(10) == before - len(each) > 0
        assert each.allocated == make().allocated
        assert each.put(b"after", b"", False) == -1


@pytest.mark.parametrize("count", [0, 1, 20, 128, 129, 5000])
def test_memory(make: Callable[[], Fields], count: int) -> None:
    """The account matches the real size, and packed fields take little."""
    fields = make()
    empty = measure(fields)
    assert fields.fill([b"field:%08d" % (number // 2) for number in range(2 * count)]) == (
        14 if count else 0
    )
    assert fields.allocated == pytest.approx(measure(fields) - empty, rel=0.02, abs=64)
    if make is not PLAIN:
        assert fields.allocated <= 40 * count + 64


@pytest.mark.parametrize("count", [0, 3, 2000])
def test_encoding(make: Callable[[], Fields], count: int) -> None:
    draw = Random(count)
    fields = make()
    for number in range(count):
        name = b"%d" % number + draw_text(draw)
        fields.put(name, draw_text(draw), False)
        fields.set_deadline(name, number % 2)
    middle = fields.size // 2
    for start, stop in ((0, middle), (middle, fields.size)):
        words = [word for bucket in range(start, stop) for word in fields.entries(bucket)]
        assert fields.encode(start, stop) == encode(words)
    with pytest.raises(IndexError):
        fields.encode(0, fields.size + 1)


def test_an_error_about_arguments_names_the_method(make: Callable[[], Fields]) -> None:
    with pytest.raises(TypeError, match="set_deadline"):
        make().set_deadline(b"name")  # type: ignore[call-arg]


def test_order_of_a_small_hash(make: Callable[[], Fields]) -> None:
    fields = make()
    for number in range(128):
        fields.put(b"%d" % (number * 7 % 128), b"", False)
    fields.put(b"7", b"a longer value than before", False)
    assert fields.names(ALL_BUCKETS) == [b"%d" % (number * 7 % 128) for number in range(128)]


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 100, 600])
def test_draws(make: Callable[[], Fields], count: int) -> None:
    """Each field has the same share of the numbers from 0 to 1."""
    fields = make()
    for number in range(count):
        fields.put(b"%d" % number, b"", False)
    cells = count * 400
    found: dict[bytes | None, int] = {}
    for cell in range(cells):
        name = fields.draw((cell + 0.5) / cells)
        found[name] = found.get(name, 0) + 1
    found.pop(None, None)
    assert len(found) == count
    assert max(found.values()) <= min(found.values()) * 1.2 + 1


def test_bad_arguments(make: Callable[[], Fields]) -> None:
    fields = make()
    with pytest.raises(IndexError):
        fields.draw(0.5)
    with pytest.raises(IndexError):
        fields.names(1)
    fields.put(b"field", b"", False)
    if make is PLAIN:
        return
    for wrong in ("text", None, bytearray(b"x")):
        with pytest.raises(TypeError):
            fields.put(wrong, b"", False)  # type: ignore[arg-type]
        with pytest.raises(TypeError):
            fields.put(b"field", wrong, False)  # type: ignore[arg-type]
        with pytest.raises(TypeError):
            fields.get(wrong)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="below 1"):
        fields.draw(1.0)
