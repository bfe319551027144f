"""The keyspace: slots that are split and merged one by one, complete scans, deadlines."""

from __future__ import annotations

import random
from collections import Counter
from typing import TYPE_CHECKING, cast

import pytest

from sentrio.node.keyspace.database import EVENT_EXPIRED, EVENT_GENERIC, EVENT_STRING, Database
from sentrio.node.keyspace.key_table import (
    DEADLINE_MEMORY,
    PlainTable,
)
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.keyspace.listing import random_key
from sentrio.node.keyspace.observer import KeyspaceObserver
from sentrio.node.structures.collection import Limits, Value
from sentrio.node.structures.table import find_position
from sentrio.node.types.set.value import Set
from tests.plugins.implementations import Implementation
from tests.support.engine.keyspaces import TYPES, observe_events

if TYPE_CHECKING:
    from sentrio.node.native.key_table import KeyTable


def contents(db: Database) -> dict[bytes, Value]:
    return {key: value for key, value, _, _ in db.rows()}


def make_keyspace(seed: int = 0, implementation: Implementation | None = None) -> Keyspace:
    keyspace = Keyspace(2, TYPES, Limits(), seed)
    keyspace.now = 1_000_000
    if implementation is not None and not implementation.is_c:
        for db in keyspace.databases:
            db.use_table(cast("KeyTable", PlainTable()))
    return keyspace


def check(db: Database) -> None:
    """Assert the invariants of a database."""
    table = db.table
    size = 0
    timed = {table.expiring_key(place) for place in range(table.volatile)}
    assert len(timed) == db.volatile
    for key, value, deadline, clock in db.rows():
        entry = table.get_entry(key)
        assert entry is not None
        assert (entry.key, entry.value) == (key, value)
        assert table.stored(key) == value
        assert (table.deadline(key), table.clock(key)) == (deadline, clock)
        assert ((key, deadline, clock) in timed) == (deadline is not None)
        size += entry.memory
    assert len(list(db.keys())) == len(set(db.keys())) == db.count == len(db)
    assert 0 <= table.memory - size - db.volatile * DEADLINE_MEMORY < 10 * table.size


@pytest.mark.parametrize("seed", range(5))
def test_random_changes_keep_the_invariants(seed: int, implementation: Implementation) -> None:
    rng = random.Random(seed)
    keyspace = make_keyspace(seed, implementation=implementation)
    db = keyspace.databases[0]
    model: dict[bytes, bytes] = {}
    deadlines: dict[bytes, int] = {}
    empty = db.memory
    for step in range(12_000):
        key = b"%d" % rng.randrange(8000 if (step // 2000) % 2 == 0 else 300)
        action = rng.random()
        if action < 0.5:
            model[key] = b"v" * rng.randrange(100)
            keep = rng.random() < 0.3
            if not keep or db.table.get_entry(key) is None:
                deadlines.pop(key, None)
            db.put(key, model[key], keep)
        elif action < 0.8 or (step // 2000) % 2 == 1:
            assert db.delete(key) == (key in model)
            model.pop(key, None)
            deadlines.pop(key, None)
        elif key in model:
            if action < 0.9:
                deadlines[key] = keyspace.now + rng.randrange(1, 10**6)
                db.set_deadline(key, deadlines[key])
            else:
                assert db.persist(key) == (deadlines.pop(key, None) is not None)
    check(db)
    assert contents(db) == model
    assert {key: db.deadline(key) for key in deadlines} == deadlines
    for key in list(model):
        db.delete(key)
    check(db)
    assert db.table.size == 1
    assert db.memory == empty


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("trend", [-1, 0, 1])
def test_scan_returns_all_stable_keys_during_resizing(
    seed: int, trend: int, implementation: Implementation
) -> None:
    rng = random.Random(seed)
    db = make_keyspace(seed, implementation=implementation).databases[0]
    stable = [b"stable:%d" % i for i in range(2000)]
    for key in stable:
        db.put(key, b"")
    passing = [b"passing:%d" % i for i in range(20_000)]
    if trend < 0:
        for key in passing:
            db.put(key, b"")
    found: set[bytes] = set()
    cursor = 0
    calls = 0
    while True:
        cursor, keys = db.table.scan(cursor, rng.choice([1, 10, 100]))
        found.update(keys)
        calls += 1
        if cursor == 0:
            break
        for _ in range(rng.randrange(400)):
            key = rng.choice(passing)
            if rng.random() < 0.5 + trend * 0.5:
                db.put(key, b"")
            else:
                db.delete(key)
    assert found >= set(stable)
    assert calls < 50_000


def test_scan_keeps_to_its_count(implementation: Implementation) -> None:
    db = make_keyspace(implementation=implementation).databases[0]
    for i in range(5000):
        db.put(b"%d" % i, b"")
    for count in (1, 10, 1000):
        cursor, keys = db.table.scan(0, count)
        assert len(keys) == count
        assert 0 < cursor < 2**32
    assert sorted(db.table.scan(0, 10**6)[1]) == sorted(db.keys())


@pytest.mark.parametrize("cursor", [1, 2**31, 2**32 - 1, 2**32, 2**64 - 1, 12345678901234567890])
def test_scan_takes_any_cursor(cursor: int, implementation: Implementation) -> None:
    db = make_keyspace(implementation=implementation).databases[0]
    for i in range(1000):
        db.put(b"%d" % i, b"")
    after, keys = db.table.scan(cursor, 10)
    assert after >= 0
    assert all(find_position(key) >= cursor & (2**32 - 1) for key in keys)


def test_a_sparse_database_is_scanned_in_bounded_steps(implementation: Implementation) -> None:
    db = make_keyspace(implementation=implementation).databases[0]
    db.table.reserve(100_000)
    for i in range(3):
        db.put(b"%d" % i, b"")
    cursor, calls, found = 0, 0, 0
    while True:
        cursor, keys = db.table.scan(cursor, 10)
        found += len(keys)
        calls += 1
        if cursor == 0:
            break
    assert found == db.count
    assert calls >= db.table.size // 100


@pytest.mark.slow
def test_random_key_is_uniform(implementation: Implementation) -> None:
    db = make_keyspace(7, implementation=implementation).databases[0]
    for i in range(1000):
        db.put(b"%d" % i, b"")
    counts = Counter(random_key(db) for _ in range(100_000))
    assert len(counts) == 1000
    chi = sum((count - 100) ** 2 / 100 for count in counts.values())
    assert 800 < chi < 1200  # 999 degrees of freedom


def test_lazy_expiry_notifies_observers_and_updates_stats(implementation: Implementation) -> None:
    keyspace = make_keyspace(implementation=implementation)
    db = keyspace.databases[0]
    events: list[tuple[bytes, bytes]] = []
    gone: list[bytes] = []
    observe_events(
        keyspace,
        EVENT_EXPIRED | EVENT_STRING | EVENT_GENERIC,
        lambda event, key: events.append((event, key)),
    )

    class Deletions(KeyspaceObserver):
        def deleted_automatically(self, db: Database, request: list[bytes]) -> None:
            gone.append(request[1])

    keyspace.observe(Deletions())
    db.put(b"k", b"v")
    db.set_deadline(b"k", keyspace.now + 10)
    assert db.find(b"k") == b"v"
    keyspace.now += 10
    assert db.find(b"k") is None
    assert (events, gone) == ([(b"expired", b"k")], [b"k"])
    assert keyspace.statistics.expired == 1
    assert (keyspace.statistics.hits, keyspace.statistics.misses) == (1, 1)
    check(db)


def test_disabled_expiry_only_hides_expired_keys(implementation: Implementation) -> None:
    keyspace = make_keyspace(implementation=implementation)
    keyspace.expiring = False
    db = keyspace.databases[0]
    db.put(b"k", b"v")
    db.set_deadline(b"k", keyspace.now)
    assert db.find(b"k") is None
    assert db.find_for_write(b"k") is None
    assert db.peek(b"k") is None
    assert db.count == 1


def test_overwriting_an_expired_key_expires_it_first(implementation: Implementation) -> None:
    keyspace = make_keyspace(implementation=implementation)
    db = keyspace.databases[0]
    db.put(b"k", b"v")
    db.set_deadline(b"k", keyspace.now)
    db.put(b"k", b"w", keep_ttl=True)
    assert db.find(b"k") == b"w"
    assert db.deadline(b"k") is None
    assert keyspace.statistics.expired == 1
    check(db)


def test_large_values_are_freed_bit_by_bit(implementation: Implementation) -> None:
    keyspace = make_keyspace(implementation=implementation)
    db = keyspace.databases[0]
    big = Set(keyspace.limits)
    for i in range(100_000):
        big.add(b"member:%d" % i)
    db.put(b"big", big)
    before = keyspace.used_memory
    assert before > 1_500_000
    db.delete(b"big")
    assert db.memory < 1000
    assert before - 1000 < keyspace.used_memory <= before
    rounds = 0
    while not keyspace.trash.drain(256):
        rounds += 1
    assert rounds > 100
    assert keyspace.used_memory == 0


def test_a_flushed_database_is_freed_bit_by_bit(implementation: Implementation) -> None:
    keyspace = make_keyspace(implementation=implementation)
    db = keyspace.databases[0]
    for i in range(20_000):
        db.put(b"%d" % i, b"v")
    big = Set(keyspace.limits)
    for i in range(10_000):
        big.add(b"member:%d" % i)
    db.put(b"big", big)
    assert db.keyspace.flush([db]) == 20_001
    check(db)
    assert keyspace.used_memory > 0
    rounds = 0
    while not keyspace.trash.drain(256):
        rounds += 1
    assert rounds > 80
    assert keyspace.used_memory == 0


def test_swap_exchanges_the_data(implementation: Implementation) -> None:
    keyspace = make_keyspace(implementation=implementation)
    first, second = keyspace.databases
    first.put(b"a", b"1")
    second.put(b"b", b"2")
    second.set_deadline(b"b", keyspace.now + 5)
    keyspace.swap(0, 1)
    assert (contents(first), contents(second)) == ({b"b": b"2"}, {b"a": b"1"})
    assert first.deadline(b"b") == keyspace.now + 5
    check(first)
    check(second)


def test_the_lfu_counter_grows_slowly_and_decays(implementation: Implementation) -> None:
    keyspace = make_keyspace(3, implementation=implementation)
    keyspace.lfu = True
    counter = keyspace.lfu_initial()
    for _ in range(1000):
        counter = keyspace.lfu_incremented(counter)
    assert 10 < keyspace.lfu_decayed(counter) < 40
    keyspace.now += 60_000 * 7
    assert keyspace.lfu_decayed(counter) == (counter & 255) - 7


@pytest.mark.slow
@pytest.mark.parametrize("count", [0, 1, 2, 47, 64, 1000, 5000])
def test_reserved_table_acts_like_a_grown_one(count: int, implementation: Implementation) -> None:
    """The table has the structure of one that has grown, and grows and shrinks from there."""
    db = make_keyspace(implementation=implementation).databases[0]
    db.table.reserve(count)
    assert db.table.size == (max(1, count) if implementation.is_c else 1)
    keys = [b"key:%d" % number for number in range(3000)]
    assert all(db.add(key, b"value") for key in keys)
    assert not any(db.add(key, b"other") for key in keys)
    assert sorted(db.keys()) == sorted(keys)
    assert {db.peek(key) for key in keys} == {b"value"}
    found: list[bytes] = []
    cursor, part = db.table.scan(0, 100)
    while True:
        found += part
        if not cursor:
            break
        cursor, part = db.table.scan(cursor, 100)
    assert sorted(found) == sorted(keys)
    check(db)
    assert all(db.delete(key) for key in keys)
    assert db.table.size < 10
    db.table.reserve(1 << 40)
    assert db.table.size == (1 << 20 if implementation.is_c else 1)  # TABLE_MAX_RESERVED_SLOTS


def test_random_key_works_in_a_sparse_reserved_table(implementation: Implementation) -> None:
    db = make_keyspace(1, implementation=implementation).databases[0]
    db.table.reserve(1 << 40)
    db.put(b"a", b"")
    db.put(b"b", b"")
    assert {random_key(db) for _ in range(100)} == {b"a", b"b"}
    check(db)


@pytest.mark.slow
@pytest.mark.parametrize("lfu", [False, True])
@pytest.mark.parametrize("seed", range(2))
def test_put_many_matches_repeated_put(
    seed: int, lfu: bool, implementation: Implementation
) -> None:
    rng = random.Random(seed)
    pair = (
        make_keyspace(seed, implementation=implementation),
        make_keyspace(seed, implementation=implementation),
    )
    for keyspace in pair:
        keyspace.lfu = lfu
    one, other = (keyspace.databases[0] for keyspace in pair)
    for step in range(300):
        # Some keys repeat, new keys split slots in the meantime, and old values have several types.
        words = [b"MSET"]
        for _ in range(rng.randrange(1, 40)):
            words += [b"%d" % rng.randrange(step + 20), bytes(rng.randrange(100))]
        for at in range(1, len(words), 2):
            one.put(words[at], words[at + 1])
        other.put_many(words, EVENT_STRING, b"set")
        for db in (one, other):
            db.keyspace.now += 1000
            key = words[1]
            if step % 3 == 0:
                db.set_deadline(key, db.keyspace.now + step % 2 * 100_000)
            elif step % 3 == 1:
                db.put(key, Set.from_members(db.keyspace.limits, [b"a", b"b"]))
            check(db)
    assert set(one.keys()) == set(other.keys())
    for key, value in contents(one).items():
        if isinstance(value, bytes):
            assert other.stored(key) == value
        assert other.deadline(key) == one.deadline(key)
        assert lfu or other.clock(key) == one.clock(key)
    assert one.memory == other.memory


@pytest.mark.parametrize("lfu", [False, True])
def test_view_many_matches_repeated_find(lfu: bool, implementation: Implementation) -> None:
    rng = random.Random(1)
    pair = (
        make_keyspace(1, implementation=implementation),
        make_keyspace(1, implementation=implementation),
    )
    for keyspace in pair:
        keyspace.lfu = lfu
        db = keyspace.databases[0]
        for i in range(300):
            db.put(b"%d" % i, b"v%d" % i)
            if i % 3 == 0:
                db.set_deadline(b"%d" % i, keyspace.now + i * 10)
    one, other = (keyspace.databases[0] for keyspace in pair)
    for step in range(100):
        words = [b"MGET", *(b"%d" % rng.randrange(400) for _ in range(rng.randrange(1, 30)))]
        for keyspace in pair:
            keyspace.now += 20
            keyspace.now += 1000 * step
        assert other.view_many(words) == [one.find(key) for key in words[1:]]
    first, second = (keyspace.statistics for keyspace in pair)
    assert (first.hits, first.misses) == (second.hits, second.misses)
    assert first.expired == second.expired > 0
    assert all(lfu or other.clock(key) == one.clock(key) for key in contents(one))
    check(other)
