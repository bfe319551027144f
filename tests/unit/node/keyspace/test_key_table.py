"""The hash table of a database: both versions side by side, and bad arguments."""

from __future__ import annotations

import random
import struct
import sys
import tracemalloc
from typing import TYPE_CHECKING, Any, cast

import pytest

from sentrio.node.keyspace.key_table import (
    DEADLINE_MEMORY,
    HASH_MASK,
    INDEX_MEMORY,
    PlainTable,
    make_table,
)
from sentrio.node.protocol.slots import SLOTS, key_slot
from sentrio.node.structures.collection import Limits, Value
from sentrio.node.types.set.value import Set

if TYPE_CHECKING:
    from sentrio.node.native.key_table import KeyTable

SLOT_MEMORY = 9
HEAD = 23
"""The bytes of a compiled entry before its key."""
SMALL = 512
"""Up to this size of an entry, its value is within."""


def ask(tables: list[KeyTable], method: str, *arguments: object) -> Any:
    """Call a method of each table, and return the common answer."""
    answers: list[object] = []
    for table in tables:
        try:
            answers.append(getattr(table, method)(*arguments))
        except KeyError as error:
            answers.append(error.args)
    assert answers[0] == answers[1], (method, arguments)
    return answers[0]


def compare_indexes(tables: list[KeyTable], draw: random.Random) -> None:
    """Assert that both tables list each key under its cluster slot, and in the same order."""
    expected: dict[int, list[bytes]] = {}
    for key in tables[0].keys(0, len(tables[0]) + 1)[1]:
        expected.setdefault(key_slot(key), []).append(key)
    used = int.from_bytes(ask(tables, "used_cluster_slots"), "little")
    assert used == sum(1 << slot for slot in expected)
    for slot in [*expected, draw.randrange(SLOTS)]:
        count = ask(tables, "count_in_cluster_slot", slot)
        keys = ask(tables, "keys_in_cluster_slot", slot, 0, count, 1)
        assert sorted(keys) == sorted(expected.get(slot, []))
        start, stop, step = (draw.randrange(count + 2) for _ in range(3))
        ask(tables, "keys_in_cluster_slot", slot, start, stop, 1 + step % 5)


def compare(tables: list[KeyTable], draw: random.Random, is_indexed: bool) -> None:
    """Assert that the compiled and the plain table have the same keys, and account for them."""
    size = len(tables[0])
    volatile = tables[0].volatile
    assert (len(tables[1]), tables[1].volatile) == (size, volatile)
    timed = [ask(tables, "expiring_key", place) for place in range(volatile)]
    if is_indexed:
        compare_indexes(tables, draw)
    listed = []
    for table, slot_memory in zip(tables, (SLOT_MEMORY, 0), strict=True):
        end, rows = table.rows(0, size + 1)
        assert end == table.size
        assert table.keys(0, size + 1) == (end, [row[0] for row in rows])
        notes = {(key, deadline, clock) for key, _, deadline, clock in rows}
        assert len(notes) == size
        assert {note for note in notes if note[1] is not None} == set(timed)
        cursor, scanned = table.scan(0, 1 + draw.randrange(50))
        while cursor:
            cursor, found = table.scan(cursor, 1 + draw.randrange(50))
            scanned += found
        assert sorted(scanned) == sorted(row[0] for row in rows)
        slot, skipped = table.keys(0, draw.randrange(size + 1))
        clocks = [(row[0], row[3]) for row in rows[len(skipped) :] + rows[: len(skipped)]]
        for count in (0, size // 2, size):
            assert clocks[:count] == [
                (table.keys(number >> 32, 1)[1][number >> 24 & 255], number & 0xFFFFFF)
                for number in struct.unpack(f"<{count}Q", table.clocks(slot, count))
            ]
        if size:
            assert table.random_key(draw) in table
        entries = [table.get_entry(row[0]) for row in rows]
        memory = sum(entry.memory for entry in entries if entry is not None)
        memory += slot_memory * (table.size - 1) + volatile * DEADLINE_MEMORY
        assert table.memory == memory + is_indexed * INDEX_MEMORY * size
        assert all(row[0] in table.keys_with_hash(hash(row[0])) for row in rows)
        listed.append(sorted(rows, key=lambda row: row[0]))
    assert listed[0] == listed[1]


@pytest.mark.slow
@pytest.mark.needs_c
@pytest.mark.parametrize("end", ["take", "drain", "drop"])
@pytest.mark.parametrize("is_indexed", [False, True])
def test_both_tables_give_the_same_answers(is_indexed: bool, end: str) -> None:
    objects: list[Value] = [Set(Limits()), bytearray(b"text"), bytes(100_000)]
    references = [sys.getrefcount(each) for each in objects]
    change_tables(random.Random(f"{is_indexed} {end}"), objects, is_indexed, end)
    assert [sys.getrefcount(each) for each in objects] == references


def change_tables(draw: random.Random, objects: list[Value], is_indexed: bool, end: str) -> None:
    """Change both tables at random, and empty them.

    Sizes are drawn around those at which a value's place changes.
    """
    tables = [make_table(), cast("KeyTable", PlainTable())]
    names = [b"", draw.randbytes(70_000)]
    names += [draw.randbytes(SMALL - HEAD - 64 + more) for more in range(-8, 73, 8)]
    names += [b"%d" % number * draw.choice([1, 1, 4, 30]) for number in range(1, 700)]
    names += [b"{%d}%d" % (number % 2, number) for number in range(300)]
    names += [draw.randbytes(size) for size in (254, 255, 256) * 3]
    if is_indexed:
        ask(tables, "index_cluster_slots")
    now = 1_000_000
    for step in range(12_000):
        key = draw.choice(names[: 20 if step % 5 == 0 else None])
        left = max(0, SMALL - HEAD - len(key))
        sizes = (0, 7, 8, 9, 17, 63, 64, 65, 80, left // 2, left, left + 1, SMALL, SMALL + 1)
        value = draw.choice(objects) if draw.random() < 0.1 else draw.randbytes(draw.choice(sizes))
        action = draw.random()
        now += draw.randrange(30)
        growing = step % 6000 < 4000
        if action < (0.4 if growing else 0.1):
            ask(tables, "put", key, value, now, draw.random() < 0.3)
        elif action < 0.5:
            ask(tables, "replace", key, value)
        elif action < (0.55 if growing else 0.8):
            ask(tables, "take", key, True)
        elif action < 0.9:
            deadline = draw.choice([-1, 0, now, now + 1000, now + 100_000, (1 << 63) - 1])
            ask(tables, "set_deadline", key, deadline)
            ask(tables, "set_clock", draw.choice(names), draw.randrange(1 << 24))
        elif action < 0.91:
            ask(tables, "drop_deadline", key)
        elif action < 0.92:
            tables[0].defragment(draw.randrange(tables[0].size), [])
        else:
            words = [b"MGET", *draw.choices(names, k=draw.randrange(40))]
            found = ask(tables, "find_many", words, now, draw.random() < 0.5)
            assert found == [ask(tables, "find", name, now, False) for name in words[1:]]
            ask(tables, "prefetch_keys", words)
            for method in ("stored", "deadline", "clock", "__contains__"):
                ask(tables, method, key)
        if step % 2000 == 0 or step == 11_999:
            compare(tables, draw, is_indexed)
    assert len(tables[0]) > 100
    assert tables[0].volatile > 10
    if end == "take":
        for key in names:
            ask(tables, "take", key, True)
        assert [table.size for table in tables] == [1, 1]
    if end == "drain":
        drained = [0, 0]
        while len(tables[0]) or len(tables[1]):
            for at, table in enumerate(tables):
                drained[at] += len(table.drain(30))
                # What is left can still be used.
                _, rows = table.rows(0, 1000)
                assert len(rows) == len(table)
                for key, stored, deadline_left, _ in rows:
                    assert (table.stored(key), table.deadline(key)) == (stored, deadline_left)
        assert drained[0] == drained[1] > 0
    if end != "drop":
        compare(tables, draw, is_indexed and end == "take")
        assert tables[0].memory == SLOT_MEMORY * (tables[0].size - 1)
        assert tables[1].memory == 0


@pytest.mark.slow
@pytest.mark.needs_c
@pytest.mark.parametrize("pattern", [b"%d", b"{tag}%d"])
def test_the_index_tells_apart_keys_with_the_same_hash_bits(pattern: bytes) -> None:
    """The keys have the same position in different slots, or different positions in one slot."""
    seen: dict[int, bytes] = {}
    key = twin = b""
    while twin == key:
        key = pattern % len(seen)
        twin = seen.setdefault(hash(key) & HASH_MASK, key)
    tables = [make_table(), cast("KeyTable", PlainTable())]
    ask(tables, "index_cluster_slots")
    for name in (key, twin):
        ask(tables, "put", name, b"", 0, False)
    compare_indexes(tables, random.Random(1))
    assert all(sorted(each.keys_with_hash(hash(key))) == sorted([key, twin]) for each in tables)
    ask(tables, "take", key, False)
    compare_indexes(tables, random.Random(1))


@pytest.mark.needs_c
def test_the_index_is_freed_in_batches() -> None:
    table = make_table()
    table.index_cluster_slots()
    for number in range(4000):
        table.put(b"%d" % number, b"", 0, False)
    before = table.memory
    table.drain(100)
    assert 100 <= (before - table.memory) // INDEX_MEMORY < 300


@pytest.mark.needs_c
def test_an_entry_wastes_less_than_a_word() -> None:
    table = make_table()
    for size in range(40):
        table.put(b"key", bytes(200), 0, False)
        table.put(b"key", bytes(size), 0, False)
        assert 0 <= table.memory - (HEAD + len(b"key") + size) < 8


@pytest.mark.needs_c
def test_dropping_deadlines_frees_their_memory() -> None:
    table = make_table()
    keys = [b"%d" % number for number in range(30_000)]
    for key in keys:
        table.put(key, b"", 0, False)
    tracemalloc.start()
    try:
        for key in keys:
            table.set_deadline(key, 1)
        assert tracemalloc.get_traced_memory()[0] > 16 * len(keys)
        for key in keys:
            table.drop_deadline(key)
        assert tracemalloc.get_traced_memory()[0] < 16 * 1000
    finally:
        tracemalloc.stop()


@pytest.mark.slow
@pytest.mark.needs_c
def test_large_arrays_grow_and_shrink() -> None:
    """Beyond half a million keys, the arrays have ranges of addresses of their own."""
    table = make_table()
    keys = [b"%d" % number for number in range(600_000)]
    for key in keys:
        table.put(key, key, 0, False)
        table.set_deadline(key, 1 << 50)
    assert table.volatile == len(table) == len(keys)
    assert all(table.find(key, 0, False) == key for key in keys)
    for key in keys[10_000:]:
        table.drop_deadline(key)
    assert sorted(table.expiring_key(place)[0] for place in range(10_000)) == sorted(keys[:10_000])
    for key in keys[10_000:]:
        table.take(key, False)
    assert all(table.find(key, 0, False) == key for key in keys[:10_000])
    assert all(table.deadline(key) == 1 << 50 for key in keys[:10_000])


@pytest.mark.needs_c
def test_prefetch_tolerates_keyless_requests_and_checks_arguments() -> None:
    table = make_table()
    table.put(b"key", b"value", 0, False)
    requests = [[b"PING"], [b"GET", b"key"], [b"GET", b"x" * 1000], [b"SET", b"other", b"value"]]
    for at in (0, 3, 4, 100):
        table.prefetch_requests(requests * 20, at)
    for wrong in ((requests, -1), (b"", 0), (requests, "")):
        with pytest.raises(TypeError):
            cast("Any", table).prefetch_requests(*wrong)


@pytest.mark.needs_c
def test_a_key_that_is_too_long_for_an_entry() -> None:
    table = make_table()
    with pytest.raises(OverflowError, match="a key must be shorter than 4 GiB"):
        table.put(bytes(1 << 32), b"", 0, False)  # these bytes are never written or read
    assert len(table) == 0


@pytest.mark.needs_c
def test_bad_arguments() -> None:
    class Name(bytes):
        """A key whose hash runs code."""

    class Unfair(random.Random):
        def random(self) -> float:
            return 1.0

    table = make_table()
    table.put(b"key", b"", 0, False)
    for wrong in ("key", None, bytearray(b"key"), Name(b"key")):
        with pytest.raises(TypeError, match="a key must be bytes"):
            table.find(wrong, 0, False)  # type: ignore[arg-type]
        with pytest.raises(TypeError, match="a key must be bytes"):
            table.create(Set, [b"SADD", b"new", wrong], 9, 9, 0)  # type: ignore[list-item]
    with pytest.raises(ValueError, match="from 0 to below 1"):
        table.random_key(Unfair())
    with pytest.raises(IndexError):
        table.rows(-1, 1)
    with pytest.raises(IndexError):
        table.clocks(0, 2)
    with pytest.raises(IndexError):
        table.expiring_key(0)
    for slot in (-1, SLOTS):
        with pytest.raises(IndexError):
            table.count_in_cluster_slot(slot)
        with pytest.raises(IndexError):
            table.keys_in_cluster_slot(slot, 0, 1, 1)
    for start, step in ((-1, 1), (0, 0)):
        with pytest.raises(ValueError, match="no such range"):
            table.keys_in_cluster_slot(0, start, 1, step)
    for method in (table.requests_in_cluster_slot, table.clear_marks_in_cluster_slot):
        with pytest.raises(IndexError):
            method(SLOTS, 0, 1)
        for start, stop in ((-1, 1), (2, 1), (0, 65)):
            with pytest.raises(ValueError, match="no such range"):
                method(0, start, stop)
    with pytest.raises(OverflowError):
        table.set_deadline(b"key", 1 << 63)
    with pytest.raises(TypeError):
        table.scan("0", 1 << 64)  # type: ignore[arg-type]
    assert table.rows(0, 1) == (1, [(b"key", b"", None, 0)])
