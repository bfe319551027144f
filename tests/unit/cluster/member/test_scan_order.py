"""The order in which a router's SCAN returns a slot's keys."""

from __future__ import annotations

import random
from zlib import crc32

import pytest

from sentrio.cluster.member.scan_order import BUILD_STEP_KEYS, split_cursor
from sentrio.cluster.member.slot_keys import SlotIndex, scan_slots, slot_index
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.keyspace.listing import index_keys
from sentrio.node.protocol.slots import SLOTS
from sentrio.node.structures.collection import Limits
from tests.support.engine.keyspaces import TYPES


@pytest.mark.parametrize("size", [20, 2 * BUILD_STEP_KEYS + 100])
def test_a_scan_returns_each_key_once_although_keys_are_recreated(size: int) -> None:
    draw, db = random.Random(size), Keyspace(1, TYPES, Limits()).databases[0]
    index_keys(db, SlotIndex())
    keys = [b"{a}%d" % number for number in range(size)]
    for key in keys:
        db.put(key, b"")
    cursor, found, added = 1, [], 0
    while cursor:
        cursor, page = scan_slots(db, *split_cursor(cursor), SLOTS, max(size // 20, 15))
        found += [key for key in page if not key.startswith(b"{a}new")]
        for key in draw.sample(keys, size // 20):
            db.delete(key)
            db.put(key, b"")
        while added < 300:  # a small slot outgrows its buckets
            db.put(b"{a}new%d" % (added := added + 1), b"")
    assert found == sorted(keys, key=crc32)
    scan_slots(db, 0, 0, SLOTS, 1)
    for key in list(db.keys()):
        db.delete(key)
    assert db.value_memory == slot_index(db).memory == 0


def test_keys_with_the_same_checksum_are_on_one_page() -> None:
    db = Keyspace(1, TYPES, Limits()).databases[0]
    index_keys(db, SlotIndex())
    # All strings that end with their own checksum have the same checksum.
    names = [b"{a}%d" % number for number in range(30)]
    twins = [name + crc32(name).to_bytes(4, "little") for name in names]
    for key in [*names, *twins]:
        db.put(key, b"")
    cursor, page = scan_slots(db, 0, 0, SLOTS, 1)
    assert page[0] in names
    db.delete(twins.pop())
    pages = []
    while cursor:
        cursor, page = scan_slots(db, *split_cursor(cursor), SLOTS, 1)
        pages.append(sorted(page))
    assert sorted(twins) in pages
