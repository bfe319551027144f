"""The table that all nodes share: its copies converge, and stay within their limits."""

from __future__ import annotations

import random

import pytest

from sentrio.cluster.machine.message import Malformed
from sentrio.cluster.machine.shared_table import (
    DIRECTIVE,
    EVAL_SCRIPT,
    LIMITS,
    MAX_ENTRY_BYTES,
    SharedEntry,
    SharedTable,
    decode_entries,
    encode_entries,
    make_watermark,
)


@pytest.mark.parametrize("seed", range(20))
def test_copies_converge_despite_losses_evictions_and_skewed_clocks(seed: int) -> None:
    draw = random.Random(seed)
    tables = [SharedTable(name) for name in "abc"]
    values = [bytes(size) for size in (0, 10, MAX_ENTRY_BYTES // 2, MAX_ENTRY_BYTES - 100)]
    for now in range(200):
        origin = draw.randrange(3)
        version = tables[origin].next_version(now + 50 * origin)
        entry = SharedEntry(EVAL_SCRIPT, b"%d" % draw.randrange(30), version, draw.choice(values))
        if draw.random() < 0.02:
            entry = make_watermark(EVAL_SCRIPT, version)
        for table in (tables[origin], *draw.sample(tables, draw.randrange(3))):
            table.merge(entry)
            assert sum(each.size for each in table.select(EVAL_SCRIPT)) <= LIMITS[EVAL_SCRIPT][1]
    for source, target in [(a, b) for a in tables for b in tables] * 3:
        for entry in source.select():
            target.merge(entry)
    assert sorted(tables[0].select()) == sorted(tables[1].select()) == sorted(tables[2].select())
    assert len({table.digest for table in tables}) == 1
    assert any(table.evicted for table in tables)


def test_a_later_change_wins_on_a_node_whose_clock_is_behind() -> None:
    ahead, behind = SharedTable("a"), SharedTable("b")
    first = SharedEntry(DIRECTIVE, b"hz", ahead.next_version(9000), b"1")
    assert behind.merge(first)
    assert behind.merge(SharedEntry(DIRECTIVE, b"hz", behind.next_version(1000), b"2"))
    assert not behind.merge(first)


def test_truncated_entries_are_malformed() -> None:
    entry = SharedEntry(DIRECTIVE, b"hz", 1, b"10")
    data = encode_entries([entry])
    assert decode_entries(data + encode_entries([entry._replace(kind=99)])) == [entry]
    for size in range(1, len(data)):
        with pytest.raises(Malformed):
            decode_entries(data[:size])
