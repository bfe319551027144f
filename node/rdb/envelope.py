"""Unpacks a snapshot that Valkey 9.2 has compressed as a whole (`rdbcompression lz4` or `zstd`).

Such a file has a header of seven bytes, and one frame whose content is an ordinary RDB file. The
frame's checksum takes the place of the RDB checksum, which is 0.
"""

from __future__ import annotations

from typing import Final, Protocol

from zstandard import ZstdDecompressor, ZstdError

from sentrio.node.rdb.format import ENVELOPE_MAGIC, UnsupportedFormat
from sentrio.node.rdb.lz4 import Lz4Decompressor

# After the magic word: the envelope's version, the codec, a zero, and the kind of the content.
LZ4_HEADER: Final = ENVELOPE_MAGIC + b"\x01\x01\x00\x01"
ZSTD_HEADER: Final = ENVELOPE_MAGIC + b"\x01\x02\x00\x01"
HEADER_BYTES: Final = 7


class _Frame(Protocol):
    @property
    def eof(self) -> bool: ...

    @property
    def unused_data(self) -> bytes: ...

    def decompress(self, data: bytes, /) -> bytes: ...


class Envelope:
    """Decompresses one file: call :meth:`feed` until ``finished`` is true.

    ``rest`` then has the bytes after the frame, and ``size`` is the number of those before them.
    """

    def __init__(self) -> None:
        self.finished = False
        self.rest = b""
        self.size = 0
        self._header = b""
        self._frame: _Frame | None = None

    def feed(self, data: bytes) -> bytes:
        """Return the next bytes of the RDB file. Raises ValueError and UnsupportedFormat."""
        self.size += len(data)
        if self._frame is None:
            data = self._header + data
            self._header, data = data[:HEADER_BYTES], data[HEADER_BYTES:]
            if len(self._header) < HEADER_BYTES:
                return b""
            self._frame = self._open_frame()
        try:
            content = self._frame.decompress(data)
        except ZstdError as error:
            raise ValueError(str(error)) from None
        if self._frame.eof:
            self.finished, self.rest = True, self._frame.unused_data
            self.size -= len(self.rest)
        return content

    def _open_frame(self) -> _Frame:
        if self._header == LZ4_HEADER:
            return Lz4Decompressor()
        if self._header == ZSTD_HEADER:
            return ZstdDecompressor().decompressobj()
        raise UnsupportedFormat(
            "The snapshot is compressed in a way that Sentrio does not know. Set `rdbcompression "
            "yes` on the source, and save again",
            0,
        )
