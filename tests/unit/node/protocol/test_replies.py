"""The splitting of a server's output into whole replies."""

from __future__ import annotations

import random

import pytest

from sentrio.node.protocol.replies import MAX_HEADER_BYTES, MalformedReply, ReplySplitter

REPLIES = [
    b"+OK\r\n",
    b"-ERR no\r\n",
    b":-12\r\n",
    b"$-1\r\n",
    b"$0\r\n\r\n",
    b"$5\r\na\r\n$b\r\n",
    b"*-1\r\n",
    b"*0\r\n",
    b"*3\r\n*2\r\n:1\r\n$1\r\na\r\n*0\r\n+x\r\n",
    b"%1\r\n$1\r\na\r\n~2\r\n#t\r\n_\r\n",
    b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n",
    b"=7\r\ntxt:abc\r\n",
    b",1.5\r\n",
    b"(12345678901234567890\r\n",
    b"!5\r\nERR x\r\n",
    b"|1\r\n+ttl\r\n:3\r\n*1\r\n:5\r\n",
    b"$20000\r\n" + b"x" * 20000 + b"\r\n",
]


@pytest.mark.parametrize("seed", range(200))
def test_replies_are_whole_however_they_arrive(seed: int) -> None:
    chance = random.Random(seed)
    sent = chance.choices(REPLIES, k=30)
    data = b"".join(sent)
    splitter = ReplySplitter()
    found: list[bytes] = []
    at = 0
    while at < len(data):
        size = chance.choice([1, 2, 3, 10, 100, 30000])
        found += splitter.feed(data[at : at + size])
        at += size
    assert found == sent
    assert splitter.size == 0


def test_replies_are_split_when_fed_byte_by_byte() -> None:
    splitter = ReplySplitter()
    data = b"".join(REPLIES[:-1])
    found = [reply for at in range(len(data)) for reply in splitter.feed(data[at : at + 1])]
    assert found == REPLIES[:-1]


def test_size_counts_only_the_incomplete_reply() -> None:
    splitter = ReplySplitter()
    splitter.feed(b"$5\r\nab")
    splitter.feed(b"cde\r\n*2\r\n:1")
    assert splitter.size == len(b"*2\r\n:1")


@pytest.mark.parametrize("reply", [*REPLIES[:-1], b"+%b\r\n" % (b"x" * 99), b"$99\r\n%99d\r\n" % 0])
def test_a_reply_can_be_discarded_at_any_point(reply: bytes) -> None:
    for cut in range(1, len(reply)):
        splitter = ReplySplitter()
        splitter.feed(reply[:cut])
        assert splitter.is_push == reply.startswith(b">")
        splitter.discard(b"-gone\r\n")
        for at in range(cut, len(reply) - 1):
            assert splitter.feed(reply[at : at + 1]) == []
            assert splitter.size <= MAX_HEADER_BYTES
        assert splitter.feed(b"\n_\r\n$1\r\n") == [b"-gone\r\n", b"_\r\n"]
        assert splitter.feed(b"a\r\n") == [b"$1\r\na\r\n"]


def test_other_data_are_refused() -> None:
    with pytest.raises(MalformedReply):
        ReplySplitter().feed(b"HTTP/1.1 400 Bad Request\r\n")
