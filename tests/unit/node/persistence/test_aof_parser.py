"""The parser of append-only files: the same requests and offsets however the bytes are split."""

from __future__ import annotations

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sentrio.node.persistence.aof_checksums import AofFormatError
from sentrio.node.persistence.aof_parser import AofParser
from sentrio.node.protocol.resp import encode_request

requests = st.lists(
    st.lists(st.one_of(st.binary(max_size=30), st.binary(min_size=300, max_size=600)), min_size=1),
    max_size=8,
)


def parse(octets: bytes, sizes: list[int]) -> tuple[list[list[bytes]], list[int], int]:
    """Return the requests, their ends, and the end of the last complete request or comment."""
    parser = AofParser(len(octets))
    found: list[list[bytes]] = []
    ends: list[int] = []
    at = 0
    for size in [*sizes, len(octets)]:
        chunk = octets[at : at + size]
        at += size
        if chunk:
            found += parser.feed(chunk)
            ends += parser.ends
    found += parser.finish()
    ends += parser.ends
    return found, ends, parser.offset


@pytest.mark.slow
@given(wanted=requests, sizes=st.lists(st.integers(1, 400)), times=st.booleans(), data=st.data())
def test_parsing_is_independent_of_chunk_sizes(
    wanted: list[list[bytes]], sizes: list[int], times: bool, data: st.DataObject
) -> None:
    octets = b""
    ends: list[int] = []
    for number, argv in enumerate(wanted):
        if times:
            octets += b"#TS:%d\r\n" % number
        octets += encode_request(argv)
        ends.append(len(octets))
    assert parse(octets, sizes) == (wanted, ends, len(octets))
    # All complete requests of a truncated file are read.
    cut = data.draw(st.integers(0, len(octets)))
    found, found_ends, offset = parse(octets[:cut], sizes)
    count = sum(end <= cut for end in ends)
    assert (found, found_ends) == (wanted[:count], ends[:count])
    assert (ends[count - 1] if count else 0) <= offset <= cut


@pytest.mark.slow
@given(octets=st.binary(max_size=100), head=requests, sizes=st.lists(st.integers(1, 50)))
def test_any_bytes_are_read_or_refused(
    octets: bytes, head: list[list[bytes]], sizes: list[int]
) -> None:
    whole = b"".join(map(encode_request, head)) + octets
    with contextlib.suppress(AofFormatError):
        found, ends, _ = parse(whole, sizes)
        assert found[: len(head)] == head
        assert len(found) == len(ends)


@pytest.mark.slow
def test_huge_request_is_parsed_across_many_chunks() -> None:
    argv = [b"%d" % number for number in range(200_000)]
    octets = encode_request(argv)
    parser = AofParser(len(octets))
    found: list[list[bytes]] = []
    for at in range(0, len(octets), 4096):
        found += parser.feed(octets[at : at + 4096])
    found += parser.finish()
    assert found == [argv]


def test_length_beyond_end_of_file_is_detected_immediately() -> None:
    head = b"*2\r\n$3\r\nGET\r\n$1000000000\r\nabc"
    parser = AofParser(len(head) + 5000)
    assert parser.feed(head) == []
    assert parser.is_truncated


@pytest.mark.parametrize(
    ("octets", "offset"),
    [(b"x", 0), (b"*x\r\n", 1), (b"*1\r\nx", 4), (b"*1\r\n$x\r\n", 5), (b"*1\r\n$1\r\nabc", 9)],
)
def test_format_error_has_the_offset_of_the_first_bad_byte(octets: bytes, offset: int) -> None:
    head = encode_request([b"PING"])
    parser = AofParser(1000)
    with pytest.raises(AofFormatError) as refusal:
        parser.feed(head + octets)
    assert refusal.value.offset == len(head) + offset
