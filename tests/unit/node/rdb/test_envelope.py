"""Snapshots that Valkey has compressed as a whole, and their LZ4 frames."""

from __future__ import annotations

import pytest

from sentrio.node.persistence.loading import check_end
from sentrio.node.rdb.format import RdbError, UnsupportedFormat
from sentrio.node.rdb.lz4 import Lz4Decompressor
from sentrio.node.rdb.reader import RdbReader
from sentrio.node.structures.collection import Limits
from tests.support.engine.keyspaces import CODECS
from tests.support.samples.newer_servers import VALKEY, compress, make_lz4_frame, make_snapshot

SNAPSHOT = make_snapshot(version=VALKEY)
each_codec = pytest.mark.parametrize("codec", ["lz4", "zstd"])


def read(data: bytes, step: int) -> tuple[RdbReader, list[bytes]]:
    reader = RdbReader(CODECS, Limits())
    chunks = [data[at : at + step] for at in range(0, len(data), step)]
    keys = [record.key for chunk in chunks for record in reader.feed(chunk)]
    check_end(reader)
    return reader, keys


@each_codec
@pytest.mark.parametrize("step", [1, 2, 7, 1000])
def test_chunks_of_any_size(codec: str, step: int) -> None:
    data = compress(SNAPSHOT, codec)
    reader, keys = read(data + b"*1\r\n", step)
    assert (keys, reader.rest, reader.offset) == ([b"key", b"user"], b"*1\r\n", len(data))


@each_codec
def test_no_damage_and_no_truncation_goes_unnoticed(codec: str) -> None:
    data = compress(SNAPSHOT, codec)
    for at in range(len(data)):
        for damaged in (data[:at], data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]):
            with pytest.raises(RdbError):
                read(damaged, 16)


@each_codec
@pytest.mark.parametrize("content", [SNAPSHOT[:-9], SNAPSHOT + bytes(8)], ids=["less", "more"])
def test_the_content_is_one_whole_snapshot(codec: str, content: bytes) -> None:
    with pytest.raises(RdbError):
        read(compress(content, codec), 16)


def test_an_unknown_codec_is_no_damage() -> None:
    with pytest.raises(UnsupportedFormat, match="rdbcompression yes"):
        read(b"VCS\x01\x03\x00\x01" + bytes(20), 16)


@pytest.mark.parametrize(
    ("blocks", "content"),
    [
        ([b"\x40abcd\x04\x00\x10e"], b"abcdabcde"),
        ([b"\x23ab\x02\x00\x00"], b"ababababa"),  # the match overlaps itself
        ([b"\x1fa\x01\x00\xff\x02\x00"], b"a" * 277),
        ([b"\xf0\xff\x00" + b"x" * 270], b"x" * 270),
        ([b"\x50abcde", b"\x00\x05\x00\x10f"], b"abcdeabcdf"),  # it is in the previous block
    ],
)
def test_lz4_sequences(blocks: list[bytes], content: bytes) -> None:
    frame = Lz4Decompressor()
    assert (frame.decompress(make_lz4_frame(blocks, content)), frame.eof) == (content, True)


@pytest.mark.parametrize(
    "block",
    [
        b"\x10a\x00\x00\x00",
        b"\x10a\x02\x00\x00",
        b"\x50ab",
        b"\x1fa\x01\x00" + b"\xff" * 300 + bytes(2),
    ],
    ids=["no distance", "before the start", "truncated", "too long"],
)
def test_invalid_lz4_sequences(block: bytes) -> None:
    with pytest.raises(ValueError, match="LZ4 block"):
        Lz4Decompressor().decompress(make_lz4_frame([block], b""))
