"""Decompresses one LZ4 frame, whose bytes may arrive in chunks of any size.

A frame is a header, blocks that each begin with their size, a size of 0, and optional checksums. A
block consists of sequences. A sequence has a token with two lengths, literal bytes, and the
distance to a match, which may lie in the 64 kB before the block. The last one has no match.

Of the libraries, `lz4` has no wheels for Python 3.15, and `cramjam` needs the whole frame at once.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from mypy_extensions import i64
from xxhash import xxh32, xxh32_intdigest

from sentrio.node.rdb.input import IncompleteInput, RdbInput

MAGIC: Final = b"\x04\x22\x4d\x18"
WINDOW_BYTES: Final = 1 << 16
MIN_MATCH_BYTES: Final = 4
IS_STORED: Final = 1 << 31  # in a block's size: the block is not compressed

# The bits of the header's first byte.
VERSION_AND_DICTIONARY: Final = 0xC3
VERSION_1: Final = 0x40
BLOCK_CHECKSUMS: Final = 0x10
CONTENT_SIZE: Final = 0x08
CONTENT_CHECKSUM: Final = 0x04


class Lz4Decompressor:
    """Has the interface of zstandard's streams: ``eof``, ``unused_data`` and `decompress`."""

    def __init__(self) -> None:
        self.eof = False
        self.unused_data = b""
        self._pending = b""
        self._flags = 0
        self._max_block_bytes = 0  # 0 until the header has been read
        self._window = b""
        self._digest = xxh32()

    def decompress(self, data: bytes) -> bytes:
        """Return the content of the blocks that these bytes complete. Raises ValueError."""
        source = RdbInput(self._pending + data)
        blocks: list[bytes] = []
        try:
            if not self._max_block_bytes:
                self._read_header(source)
            while not self.eof:
                source.begin_step()
                blocks.append(self._read_block(source))
            self.unused_data = source.data[source.at :]
        except IncompleteInput:
            self._pending = source.data[source.mark :]
        return b"".join(blocks)

    def _read_header(self, source: RdbInput) -> None:
        magic = source.read_bytes(len(MAGIC))
        flags, size_class = source.read_byte(), source.read_byte() >> 4
        if magic != MAGIC or flags & VERSION_AND_DICTIONARY != VERSION_1 or not 4 <= size_class < 8:
            raise ValueError("Invalid LZ4 header")
        if flags & CONTENT_SIZE:
            source.advance(8)
        expected = xxh32_intdigest(source.data[len(MAGIC) : source.at]) >> 8 & 255
        if source.read_byte() != expected:
            raise ValueError("Wrong checksum of the LZ4 header")
        self._flags = flags
        self._max_block_bytes = 1 << 8 + 2 * size_class

    def _read_block(self, source: RdbInput) -> bytes:
        head = _read_number(source)
        if not head:
            if self._flags & CONTENT_CHECKSUM and _read_number(source) != self._digest.intdigest():
                raise ValueError("Wrong checksum of the LZ4 content")
            self.eof = True
            return b""
        size = head & ~IS_STORED
        if size > self._max_block_bytes:
            raise ValueError("Invalid size of an LZ4 block")
        block = source.read_bytes(size)
        if self._flags & BLOCK_CHECKSUMS and _read_number(source) != xxh32_intdigest(block):
            raise ValueError("Wrong checksum of an LZ4 block")
        if not head & IS_STORED:
            try:
                block = _expand(block, self._window, self._max_block_bytes)
            except IndexError:
                raise ValueError("Truncated LZ4 block") from None
        self._window = (self._window + block)[-WINDOW_BYTES:]
        self._digest.update(block)
        return block


def _read_number(source: RdbInput) -> int:
    return int.from_bytes(source.read_bytes(4), "little")


def _expand(block: bytes, window: bytes, max_bytes: i64) -> bytes:
    """Return the content of a block that follows ``window``. Raises ValueError and IndexError."""
    out = bytearray(window)
    limit: i64 = len(window) + max_bytes
    at: i64 = 0
    while True:
        token: i64 = block[at]
        at += 1
        length: i64 = token >> 4
        is_continued = length == 15
        while is_continued:
            length += block[at]
            is_continued = block[at] == 255
            at += 1
        out.extend(block[at : at + length])
        at += length
        if at == len(block):
            return bytes(out[len(window) :])
        distance: i64 = block[at] | block[at + 1] << 8
        at += 2
        length = (token & 15) + MIN_MATCH_BYTES
        is_continued = token & 15 == 15
        while is_continued:
            length += block[at]
            is_continued = block[at] == 255
            at += 1
        start: i64 = len(out) - distance
        if not distance or start < 0 or len(out) + length > limit:
            raise ValueError("Invalid match in an LZ4 block")
        if length <= distance:
            out.extend(out[start : start + length])
        else:  # the match overlaps its own output, and so repeats
            out.extend((bytes(out[start:]) * (length // distance + 1))[:length])
