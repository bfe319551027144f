"""The stream: entries as in a plain dict at any size, trimming, blocks, memory, consumer groups."""

from __future__ import annotations

from random import Random

import pytest

from sentrio.node.structures.collection import Limits
from sentrio.node.types.stream.consumer_group import (
    UNKNOWN,
    ConsumerGroup,
    PendingEntry,
    PendingList,
)
from sentrio.node.types.stream.entry_id import MAX_ID, MAX_UINT64, format_id, join_id, parse_id
from sentrio.node.types.stream.value import BEYOND_MAX_ID, Stream
from tests.unit.node.structures.sizes import measure

Model = dict[int, list[bytes]]


def fill(count: int, limits: Limits | None = None) -> Stream:
    """Return a stream with the IDs 1-0, 2-0 and so on."""
    value = Stream(limits or Limits())
    for number in range(1, count + 1):
        value.add(join_id(number, 0), [b"field", b"%d" % number])
    return value


def times(value: Stream) -> list[int]:
    """Return the upper halves of all IDs."""
    return [entry.time for entry in value.read(0, MAX_ID)]


def check(value: Stream, model: Model) -> None:
    """Assert that the stream has exactly these entries."""
    found = value.read(0, MAX_ID)
    assert {entry.id: entry.words for entry in found} == model
    assert [entry.id for entry in found] == sorted(model)
    assert [entry.id for entry in value.read_reverse(0, MAX_ID)] == sorted(model, reverse=True)
    assert value.length == len(model)
    assert value.first_id == min(model, default=0)


def draw_words(rng: Random) -> list[bytes]:
    """Return fields and values of all encodings, mostly with the same fields."""
    if rng.random() < 0.7:
        return [
            b"a",
            b"%d" % rng.randint(-(1 << 63), 1 << 62),
            b"b",
            rng.randbytes(rng.randrange(9)),
        ]
    size = rng.choice((0, 1, 63, 64, 300, 4100, 20000))
    words: list[bytes] = []
    for _ in range(rng.randint(1, 3)):
        words += (b"%d" % (1 << rng.randrange(62)), bytes(size))
    return words


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("entries", [3, 100])
def test_random_changes(entries: int, seed: int) -> None:
    rng = Random(seed)
    limits = Limits()
    limits.stream_node_max_entries = entries
    value = Stream(limits)
    model: Model = {}
    # Times and sequence numbers beyond 63 bits, too.
    last = rng.choice((0, MAX_UINT64 << 63, join_id(5, MAX_UINT64 - 300), MAX_ID - (1000 << 64)))
    for step in range(1500):
        chance = rng.random()
        if chance < (0.7 if step < 1000 else 0.2):
            last += rng.choice((1, 1, 3, 1 << 64, MAX_UINT64))
            if last > MAX_ID:
                break
            words = draw_words(rng)
            value.add(last, words)
            model[last] = words
        elif model:
            identifier = rng.choice(list(model)) + rng.choice((0, 0, 0, 1))
            assert (identifier in value) is (identifier in model)
            assert value.delete(identifier) is (model.pop(identifier, None) is not None)
        if step % 300 == 0:
            check(value, model)
            low, high = sorted(
                rng.choice(list(model) or [0]) + rng.choice((-1, 0, 1)) for _ in "ab"
            )
            expected = sorted(each for each in model if low <= each <= high)
            assert [entry.id for entry in value.read(max(low, 0), high)] == expected
            assert [entry.id for entry in value.read(max(low, 0), high, 5)] == expected[:5]
            back = [entry.id for entry in value.read_reverse(max(low, 0), high, 5)]
            assert back == expected[::-1][:5]
            for identifier in (low, high):
                entry = value.get(max(identifier, 0))
                assert (entry.words if entry else None) == model.get(identifier)
    check(value, model)
    copy = value.copy()
    for identifier in model:
        assert value.delete(identifier)
    check(value, {})
    check(copy, model)


@pytest.mark.parametrize(
    ("most", "left"), [(1000, 250), (151, 250), (150, 150), (120, 150), (0, 0)]
)
def test_whole_blocks_are_trimmed(most: int, left: int) -> None:
    value = fill(250)
    assert len(value.blocks) == 3
    assert value.trim(most, BEYOND_MAX_ID, False, 0) == 250 - left
    assert times(value) == list(range(251 - left, 251))


def test_exact_trimming() -> None:
    value = fill(250)
    assert value.trim(120, BEYOND_MAX_ID, True, 0) == 130
    assert times(value) == list(range(131, 251))
    assert value.trim(0, join_id(140, 0), True, 0) == 9
    assert times(value) == list(range(140, 251))
    assert value.trim(0, join_id(240, 0), False, 0) == 61
    assert times(value) == list(range(201, 251))
    assert value.trim(0, BEYOND_MAX_ID, True, 0) == 50
    assert value.length == 0
    assert value.first_id == 0


def test_limited_trimming() -> None:
    value = fill(250)
    assert value.trim(0, BEYOND_MAX_ID, False, 99) == 0
    assert value.trim(0, BEYOND_MAX_ID, False, 199) == 100
    assert value.trim(0, BEYOND_MAX_ID, False, 0) == 150


def test_blocks_end_by_size() -> None:
    limits = Limits()
    value = Stream(limits)
    for number in range(1, 11):
        value.add(join_id(number, 0), [b"f", b"x" * 1000])
    assert [block.live for block in value.blocks] == [4, 4, 2]
    limits.stream_node_max_bytes = 0
    limits.stream_node_max_entries = 0
    for number in range(11, 1000):
        value.add(join_id(number, 0), [b"f", b"x" * 100])
    assert len(value.blocks) == 3
    assert times(value) == list(range(1, 1000))


def test_ids_may_be_used_again_in_an_empty_stream() -> None:
    value = fill(5)
    value.delete(join_id(5, 0))
    value.trim(0, join_id(5, 0), True, 0)
    value.max_deleted_id = 0
    assert value.length == 0
    value.set_last_id(join_id(1, 0))
    value.add(join_id(2, 0), [b"f", b"v"])
    assert times(value) == [2]


@pytest.mark.parametrize("count", [1, 90, 100, 1000])
@pytest.mark.parametrize("size", [1, 20, 300])
def test_memory(count: int, size: int) -> None:
    value = Stream(Limits())
    for number in range(count):
        value.add(join_id(1_700_000_000_000 + number, 0), [b"field", b"x" * size])
    assert value.memory == pytest.approx(measure(value), rel=0.15, abs=500)
    while not value.drain(50):
        assert value.memory > 0
    assert value.length == 0


def test_an_entry_takes_little_more_than_its_data() -> None:
    value = Stream(Limits())
    for number in range(10_000):
        value.add(join_id(1_700_000_000_000 + number, 0), [b"field", b"x" * 20])
    assert value.memory / 10_000 < 20 + 16


# --- IDs -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "identifier"),
    [
        (b"5", (5, 7)),
        (b"5-0", (5, 0)),
        (b"1700000000000-999", (1_700_000_000_000, 999)),
        (b"18446744073709551615-18446744073709551615", (MAX_UINT64, MAX_UINT64)),
        (b"18446744073709551616", None),
        (b"", None),
        (b"5-", None),
        (b"-5", None),
        (b"5-1-2", None),
        (b"5-x", None),
        (b"05- 6", (5, 6)),
        (b" 5-+6", (5, 6)),
        (b"5-6 ", None),
        (b"5--06", (5, MAX_UINT64 - 5)),
        (b"0" * 128, None),
    ],
)
def test_ids(text: bytes, identifier: tuple[int, int] | None) -> None:
    expected = None if identifier is None else join_id(*identifier)
    assert parse_id(text, 7) == expected
    if expected is not None:
        assert parse_id(format_id(expected), 0) == expected


# --- consumer groups -----------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(4))
def test_pending_lists(seed: int) -> None:
    """A pending_list has the behaviour of a sorted dict."""
    rng = Random(seed)
    pending_list = PendingList()
    model: dict[int, PendingEntry] = {}
    for step in range(6000):
        # Mostly in order, as entries are delivered.
        identifier = step if rng.random() < 0.5 else rng.randrange(6000)
        if rng.random() < (0.8 if step < 4000 else 0.2):
            assert pending_list.get(identifier) is model.get(identifier)
            if identifier not in model:
                model[identifier] = PendingEntry(identifier, b"", 0, 0)
                pending_list.add(model[identifier])
        else:
            identifier = rng.choice(list(model) or [0]) if step % 2 else identifier
            assert pending_list.remove(identifier) is model.pop(identifier, None)
        if step % 500 == 0:
            order = sorted(model)
            assert [note.id for note in pending_list] == order
            for start in (0, 1, identifier, identifier + 1, 6001):
                found = pending_list.seek(start)
                expected = next((each for each in order if each >= start), None)
                assert (found.id if found else None) == expected
            assert len(pending_list) == len(model)
            assert not model or pending_list.last.id == order[-1]
    while len(pending_list):
        assert pending_list.drain(100) >= 1


def make_groups(value: Stream, consumers: int, entries: int) -> ConsumerGroup:
    """Create a group whose consumers own the entries in turn."""
    assert value.create_group(b"group", 0, UNKNOWN)
    group = value.groups[b"group"]
    owners = [value.create_consumer(group, b"%d" % number, 1) for number in range(consumers)]
    for number in range(entries):
        group.deliver(join_id(number, 0), owners[number % consumers], 1000, 1)
    value.account_pending(entries)
    return group


@pytest.mark.parametrize(("consumers", "entries"), [(1, 1000), (50, 1000), (300, 300)])
def test_groups(consumers: int, entries: int) -> None:
    value = Stream(Limits())
    group = make_groups(value, consumers, entries)
    # `measure` leaves out the IDs.
    assert value.memory == pytest.approx(measure(value) + 48 * entries, rel=0.1, abs=500)
    copy = value.copy()
    assert value.delete_consumer(group, b"0") == -(-entries // consumers)
    assert value.delete_consumer(group, b"0") == UNKNOWN
    assert len(copy.groups[b"group"].pending) == entries
    assert value.delete_group(b"group")
    assert not value.delete_group(b"group")
    assert value.memory == Stream(Limits()).memory
    before = copy.memory
    while not copy.drain(100):
        assert copy.memory <= before
        before = copy.memory
    assert copy.memory == value.memory
