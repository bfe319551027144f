"""The table of completion records must know what it has forgotten."""

from __future__ import annotations

import pytest

from sentrio.cluster.transactions.protocol.completions import (
    MAX_STREAM_BYTES,
    MAX_TABLE_BYTES,
    STREAM_OVERHEAD_BYTES,
    TAKEOVER,
    CompletionTable,
    encode_add,
    encode_begin,
    encode_close,
    encode_drop,
    encode_open,
    may_have_run,
)

EPOCH = b"epoch"
LARGE = b"x" * 1_000_000


def record(name: bytes, index: int, reply: bytes, floor: int = 0) -> bytes:
    return encode_add(name, floor, index, b"%d %d %b" % (index, len(reply), reply))


def make_table(*entries: bytes) -> CompletionTable:
    table = CompletionTable()
    for entry in (encode_begin(EPOCH), encode_open(b"1-a"), *entries):
        table.apply(entry)
    return table


def test_records_are_binary_safe_and_the_last_one_wins() -> None:
    odd = b"$12\r\n7 1 \nDROP 1-a\r\n"
    table = make_table(record(b"1-a", 0, odd) + record(b"1-a", 2, b""), record(b"1-a", 2, b"+OK"))
    assert table.find(EPOCH, b"1-a") == (0, {0: odd, 2: b"+OK"})


def test_acknowledged_records_are_freed() -> None:
    table = make_table(record(b"1-a", 0, LARGE), record(b"1-a", 1, b":1"))
    table.apply(encode_add(b"1-a", 1, 1, b""))
    assert table.find(EPOCH, b"1-a") == (1, {1: b":1"})
    table.apply(encode_add(b"1-a", 2, 1, b""))
    assert table.size == STREAM_OVERHEAD_BYTES


def test_a_stream_over_its_limit_raises_its_floor() -> None:
    table = make_table(*(record(b"1-a", index, LARGE) for index in range(20)))
    found = table.find(EPOCH, b"1-a")
    assert found is not None
    floor, replies = found
    assert floor > 0
    assert list(replies) == list(range(floor, 20))
    assert table.size <= MAX_STREAM_BYTES


def test_a_reply_over_the_limit_is_known_to_be_forgotten():
    table = make_table(record(b"1-a", 3, b"x" * MAX_STREAM_BYTES))
    assert table.find(EPOCH, b"1-a") == (4, {})


def test_a_missing_stream_is_unknown_unless_it_is_newer_than_all_that_were_dropped() -> None:
    table = make_table(encode_open(b"2-b"), encode_drop(b"2-b"))
    assert table.find(EPOCH, b"1-a") == table.find(EPOCH, b"3-c") == (0, {})
    assert table.find(EPOCH, b"2-b") is None
    assert table.find(b"other", b"1-a") is None
    assert CompletionTable().find(b"", b"1-a") is None


def test_closed_streams_are_evicted_first() -> None:
    table = make_table(record(b"1-a", 0, b":1"))
    for serial in range(2, 50):
        name = b"%d-x" % serial
        table.apply(encode_open(name) + record(name, 0, LARGE) + encode_close(name))
    assert table.size <= MAX_TABLE_BYTES
    assert table.evictions > 0
    assert table.find(EPOCH, b"2-x") is None
    assert table.find(EPOCH, b"1-a") == (0, {0: b":1"})
    assert table.find(EPOCH, b"49-x") == (0, {0: LARGE})


def test_reused_dropped_stream_raises_its_floor() -> None:
    table = make_table(record(b"1-a", 3, b":1"), encode_drop(b"1-a"), record(b"1-a", 5, b":2"))
    assert table.find(EPOCH, b"1-a") == (5, {5: b":2"})


def test_table_round_trips_through_its_snapshot() -> None:
    table = make_table(
        record(b"1-a", 4, b":1", floor=3) + TAKEOVER,
        encode_open(b"2-b") + encode_open(b"3-c") + encode_drop(b"3-c"),
    )
    copy = CompletionTable()
    copy.apply(table.encode())
    assert (list(copy.closed), list(copy.open)) == ([b"1-a"], [b"2-b"])
    assert (copy.serial, copy.horizon, copy.size) == (3, 3, table.size)
    assert copy.find(EPOCH, b"1-a") == (3, {4: b":1"})


@pytest.mark.parametrize(
    "entry", [b"OPEN", b"OPEN x\n", b"WHAT 1-a\n", b"ADD 1-a 0 0 9\nab", b"ADD 1-a 0 0 -20\n"]
)
def test_malformed_entries(entry: bytes) -> None:
    with pytest.raises(ValueError):  # noqa: PT011 the texts are Python's
        make_table(entry)


@pytest.mark.parametrize(
    ("floor", "records", "expected"),
    [
        (5, {}, False),
        (0, {4: b":1\r\n", 5: b"-NOPERM\r\n", 8: b":2\r\n"}, False),
        (6, {}, True),
        (None, {}, True),
        (0, {7: b""}, True),
        (0, {5: b"-NOPERM\r\n", 6: b":1\r\n"}, True),
    ],
    ids=["no record", "refused", "dropped", "unknown", "too large", "outside MULTI"],
)
def test_a_write_is_resent_only_if_the_records_show_that_it_has_not_run(
    floor: int | None, records: dict[int, bytes], expected: bool
) -> None:
    assert may_have_run(5, 7, floor, records) == expected
