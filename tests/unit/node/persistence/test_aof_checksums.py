"""Damage to a file of commands is found by the parser and by the verifier, at the same offset."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sentrio.node.persistence.aof_checksums import AofFormatError, AofVerifier, seal_batch
from sentrio.node.persistence.aof_parser import AofParser
from tests.unit.node.persistence.logged import wire

BATCHES = [
    seal_batch(b"#TS:1700000000\r\n" + wire("SELECT", "0") + wire("SET", "balance", "1000.00")),
    seal_batch(wire("SET", "a", "\r\n#CRC:1:1:00000000\r\n") + b"#REPL:%b:90\r\n" % (b"a" * 40)),
    seal_batch(wire("DEL", "a")),
]
WHOLE = b"".join(BATCHES)
STARTS = [0, len(BATCHES[0]), len(BATCHES[0]) + len(BATCHES[1])]
REQUESTS_BEFORE = dict(zip(STARTS, (0, 2, 3), strict=True))


def parse(octets: bytes, size: int) -> tuple[int, int]:
    """Return the number of requests, and the offset at which parsing has stopped."""
    parser = AofParser(len(octets), verify=True)
    count = 0
    try:
        for at in range(0, len(octets), size):
            count += len(parser.feed(octets[at : at + size]))
        count += len(parser.finish())
        parser.finish()
    except AofFormatError as error:
        return count, error.offset
    return count, parser.offset


def verify(octets: bytes, size: int) -> int:
    """Return the length of the intact part."""
    verifier = AofVerifier()
    try:
        for at in range(0, len(octets), size):
            verifier.feed(octets[at : at + size])
    except AofFormatError as error:
        return error.offset
    return verifier.verified


@pytest.mark.parametrize("size", [1, 37, 1000])
def test_every_flipped_bit_is_found_before_its_batch_is_returned(size: int) -> None:
    for at in range(len(WHOLE)):
        start = max(start for start in STARTS if start <= at)
        for bit in range(8):
            damaged = bytearray(WHOLE)
            damaged[at] ^= 1 << bit
            assert parse(bytes(damaged), size) == (REQUESTS_BEFORE[start], start), (at, bit)
            assert verify(bytes(damaged), size) == start, (at, bit)


def test_a_truncated_file_is_read_up_to_its_last_whole_batch() -> None:
    for cut in range(len(WHOLE)):
        start = max(start for start in STARTS if start <= cut)
        assert parse(WHOLE[:cut], 50) == (REQUESTS_BEFORE[start], start)
        assert verify(WHOLE[:cut], 50) == start


@given(size=st.integers(1, 300))
def test_commands_without_checksums_may_be_among_the_batches(size: int) -> None:
    plain = b"#TS:5\r\n" + wire("SET", "b", "#CRC:3:3:00000000\r\nabc")
    octets = plain + WHOLE + plain + WHOLE
    assert parse(octets, size) == (10, len(octets))
    assert verify(octets, size) == len(octets)


def test_a_reader_may_begin_within_a_batch_and_gets_the_timestamps() -> None:
    octets = WHOLE + seal_batch(b"#TS:1700000001\r\n" + wire("DEL", "b"))
    start = octets.index(wire("SET", "balance", "1000.00"))
    parser = AofParser(len(octets), start)
    assert [argv[1] for argv in parser.feed(octets[start:])] == [b"balance", b"a", b"a", b"b"]
    assert parser.timestamps == [(octets.rindex(b"#TS:"), 1700000001)]
    assert parser.ends[-1] == len(octets)
