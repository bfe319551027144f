"""The table of keys that clients may have in their caches, and the prefixes that they follow."""

from __future__ import annotations

from random import Random

import pytest

from sentrio.node.engine.tracker import TrackingClient
from sentrio.node.services.tracking.tracked_keys import MAX_TUPLE_READERS, TrackedKeys
from sentrio.node.services.tracking.tracked_prefixes import TrackedPrefixes
from tests.support.engine.inprocess import LocalServer


def make_trackers(keys: TrackedKeys, count: int) -> list[TrackingClient]:
    """Return the trackers of some clients."""
    with LocalServer() as server:
        return [keys.enter(server.connect().session) for _ in range(count)]


def sweep(keys: TrackedKeys) -> None:
    """Clear up completely, in small steps."""
    steps = 0
    while not keys.is_swept:
        keys.sweep(3)
        steps += 1
        assert steps < 100_000


@pytest.mark.parametrize(
    "count", [1, 2, MAX_TUPLE_READERS, MAX_TUPLE_READERS + 1, MAX_TUPLE_READERS + 2, 100]
)
def test_take_returns_each_reader_once(count: int) -> None:
    keys = TrackedKeys()
    trackers = make_trackers(keys, count + 5)[5:]
    order = trackers * 3
    Random(count).shuffle(order)
    for tracker in order:
        keys.add(b"key", tracker)
    assert (len(keys), keys.items) == (1, count)
    readers = keys.take(b"key")
    assert readers is not None
    assert sorted(tracker.number for tracker in readers) == [each.number for each in trackers]
    assert (len(keys), keys.items, keys.memory) == (0, 0, 0)
    assert keys.take(b"key") is None


def test_random_operations_match_a_model() -> None:
    random = Random(1)
    keys = TrackedKeys()
    trackers = make_trackers(keys, 30)
    model: dict[bytes, set[TrackingClient]] = {}
    for _ in range(20_000):
        key = b"%d" % random.randrange(500)
        if random.random() < 0.9:
            tracker = random.choice(trackers)
            keys.add(key, tracker)
            model.setdefault(key, set()).add(tracker)
        else:
            assert set(keys.take(key) or ()) == model.pop(key, set())
        assert len(keys) == len(model)
    assert keys.items == sum(map(len, model.values()))


@pytest.mark.parametrize("gone", [1, 20, 49, 50])
def test_disconnected_clients_are_swept_out(gone: int) -> None:
    random = Random(gone)
    keys = TrackedKeys()
    trackers = make_trackers(keys, 50)
    model: dict[bytes, set[TrackingClient]] = {}
    for number in range(1000):
        key = b"%d" % number
        model[key] = set(
            random.sample(
                trackers, random.choice([1, 2, MAX_TUPLE_READERS, MAX_TUPLE_READERS + 1, 40])
            )
        )
        for tracker in model[key]:
            keys.add(key, tracker)
    left = set(trackers[:gone])
    for tracker in left:
        keys.leave(tracker)
    sweep(keys)
    rest = {key: readers - left for key, readers in model.items() if readers - left}
    assert len(keys) == len(rest)
    assert keys.items == sum(map(len, rest.values()))
    # Their numbers are free again, and new clients with these numbers have read nothing.
    newcomers = make_trackers(keys, gone)
    assert {each.number for each in newcomers} == {each.number for each in left}
    for key, readers in rest.items():
        assert set(keys.take(key) or ()) == readers


def test_clearing_frees_in_steps() -> None:
    keys = TrackedKeys()
    (tracker,) = make_trackers(keys, 1)
    for number in range(1000):
        keys.add(b"%d" % number, tracker)
    keys.clear()
    assert (len(keys), keys.items, keys.is_swept) == (0, 0, False)
    keys.add(b"new", tracker)
    sweep(keys)
    assert keys.take(b"new") == [tracker]


def test_random_keys_are_drawn_evenly() -> None:
    keys = TrackedKeys()
    (tracker,) = make_trackers(keys, 1)
    for number in range(100):
        keys.add(b"%d" % number, tracker)
    assert len({keys.draw(Random(seed)) for seed in range(2000)}) == 100


def test_prefixes_that_match() -> None:
    (one, other) = make_trackers(TrackedKeys(), 2)
    prefixes = TrackedPrefixes()
    for text in (b"user:", b"user:1", b"", b"cart:"):
        prefixes.follow(text, one)
    prefixes.follow(b"user:", other)
    assert len(prefixes) == 4
    assert prefixes.note(b"user:12", None) is not None
    assert prefixes.note(b"user:12", other) is None  # the followers know that there is something
    prefixes.note(b"use", other)
    changed = prefixes.take_changed()
    assert [(prefix.text, prefix.changed) for prefix in changed] == [
        (b"", {b"user:12": None, b"use": other}),
        (b"user:", {b"user:12": None}),
        (b"user:1", {b"user:12": None}),
    ]
    assert prefixes.take_changed() == []


def test_prefixes_without_followers_are_forgotten() -> None:
    (one, other) = make_trackers(TrackedKeys(), 2)
    prefixes = TrackedPrefixes()
    prefixes.follow(b"a", one)
    prefixes.follow(b"a", other)
    prefixes.follow(b"b", one)
    prefixes.unfollow(b"a", one)
    assert prefixes.note(b"a1", None) is not None
    prefixes.unfollow(b"a", other)
    prefixes.unfollow(b"b", one)
    assert len(prefixes) == 0
    prefixes.take_changed()
    assert prefixes.note(b"a1", None) is None
