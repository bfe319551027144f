"""Long strings, compressed in memory with zstd.

Each string is compressed alone. A shared dictionary would outlive deleted data, and would let the
size of one user's value reveal the contents of another's. A string is cut into blocks that are
compressed separately, so that reading a part of it costs the same however long it is::

    | plain length | size | frame | size | frame | ...

The length takes four bytes, and each size two, in little-endian order. A frame lacks zstd's magic
number. The format never leaves the process.

A shorter string than the lower limit shrinks by less than a fifth, for nearly the same time. A
string of twice the upper limit could take more than a millisecond to compress.

Command                        On a compressed string
-----------------------------  ---------------------------------------------------------------------
STRLEN, TYPE, EXISTS, EXPIRE,  Expands nothing
RENAME

GETRANGE, GETBIT, BITCOUNT,    Expands the blocks of 16 kB that it reads. The last 64 blocks are
BITPOS, BITFIELD_RO            cached

APPEND, SETRANGE, SETBIT,      Expands it, and it stays plain until it is replaced or loaded. The
BITFIELD                       check against `maxmemory` counts that growth first, also for EXEC.
                               EXEC's check misses a key that the transaction renames first, so EXEC
                               can then exceed `maxmemory`. In a script, the growth counts towards
                               the script's limit, which is at least 32 MB
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from functools import lru_cache
from typing import Final

from mypy_extensions import mypyc_attr
from zstandard import ZstdCompressor, ZstdDecompressor

MIN_PLAIN_BYTES: Final = 256
"""A shorter string saves too few bytes for the fixed cost of a frame."""

MAX_PLAIN_BYTES: Final = 128 * 1024
"""Compressing a longer string could stall the event loop for more than a millisecond."""

MIN_SAVED_PERCENT: Final = 20
"""A smaller saving is not worth expanding the string for each read."""

BLOCK_BYTES: Final = 16 * 1024

MAX_CACHED_BLOCKS: Final = 64
"""How many expanded blocks are kept for further reads of their parts."""

# Among 128 random bytes, 101 are distinct on average. Text and serialized data have fewer than 70.
_SAMPLE_BYTES: Final = 128
_MAX_DISTINCT_BYTES: Final = 85
_ALL_BYTES: Final = bytes(range(256))

_LENGTH_BYTES: Final = 4
_SIZE_BYTES: Final = 2
_ZSTD_MAGIC: Final = b"\x28\xb5\x2f\xfd"
_HYPERLOGLOG_MAGIC: Final = b"HYLL"


class _Context:
    """zstd's working memory, which serves one call at a time.

    The standard library's `compression.zstd` needs a new context for each frame that it expands.
    In a virtual machine, creating one takes about as long as expanding a short frame.
    """

    def __init__(self) -> None:
        self.compress = ZstdCompressor(level=1).compress
        self.decompress = ZstdDecompressor().decompress


# Embedded nodes run in threads, and two threads must not use one context at once. So a call removes
# a context from this list, and puts it back afterwards.
_idle_contexts: Final[list[_Context]] = []


def _take_context() -> _Context:
    try:
        return _idle_contexts.pop()
    except IndexError:
        return _Context()


@mypyc_attr(acyclic=True)
class CompressedString:
    """An immutable string in its compressed form. Its ``len()`` is that of the plain string.

    The key table stores only ``data``, and makes a new instance for each lookup.

    >>> value = compress(b"to be or not " * 100)
    >>> len(value), len(value.data) < 50, value.expand()[:12]
    (1300, True, b'to be or not')
    """

    __slots__ = ("data",)

    def __init__(self, data: bytes) -> None:
        self.data = data

    def __len__(self) -> int:
        data = self.data
        return data[0] | data[1] << 8 | data[2] << 16 | data[3] << 24

    def __eq__(self, other: object) -> bool:
        return isinstance(other, CompressedString) and self.data == other.data

    def __hash__(self) -> int:
        return hash(self.data)

    @property
    def saving(self) -> int:
        """How many bytes longer the plain string is."""
        return len(self) - len(self.data)

    def expand(self) -> bytes:
        """Return the plain string."""
        return b"".join([_expand_block(frame) for frame in self._list_frames(0, MAX_PLAIN_BYTES)])

    def expand_range(self, start: int, stop: int) -> tuple[bytes, int]:
        """Return a part of the plain string that covers ``start:stop``, and where it begins."""
        blocks: list[bytes] = [_expand_cached(frame) for frame in self._list_frames(start, stop)]
        return b"".join(blocks), start - start % BLOCK_BYTES

    def _list_frames(self, start: int, stop: int) -> list[bytes]:
        """Return the frames of the blocks that overlap the plain bytes ``start:stop``."""
        data = self.data
        frames: list[bytes] = []
        at = _LENGTH_BYTES
        offset = 0
        while at < len(data) and offset < stop:
            end = at + _SIZE_BYTES + (data[at] | data[at + 1] << 8)
            offset += BLOCK_BYTES
            if offset > start:
                frames.append(data[at + _SIZE_BYTES : end])
            at = end
        return frames


def _expand_block(frame: bytes) -> bytes:
    context = _take_context()
    block: bytes = context.decompress(_ZSTD_MAGIC + frame)
    _idle_contexts.append(context)
    return block


def _compress_block(block: bytes) -> bytes:
    context = _take_context()
    frame: bytes = context.compress(block)
    _idle_contexts.append(context)
    return frame[len(_ZSTD_MAGIC) :]


_expand_cached: Final = lru_cache(MAX_CACHED_BLOCKS)(_expand_block)


def is_compressible(value: bytes) -> bool:
    """Return whether compressing a string is worth a try, judging by its size and a sample."""
    length = len(value)
    # PFCOUNT rewrites a HyperLogLog. Expanding one would let a read use memory beyond `maxmemory`.
    if not MIN_PLAIN_BYTES <= length <= MAX_PLAIN_BYTES or value.startswith(_HYPERLOGLOG_MAGIC):
        return False
    # An even step would sample the same byte of each number in an array, which may look random.
    step = length // _SAMPLE_BYTES - 1 | 1
    unused = _ALL_BYTES.translate(None, value[: step * _SAMPLE_BYTES : step])
    return len(_ALL_BYTES) - len(unused) <= _MAX_DISTINCT_BYTES


def compress(value: bytes) -> bytes | CompressedString:
    """Return a string compressed, or unchanged if that saves too little."""
    if not is_compressible(value):
        return value
    length = len(value)
    parts = [length.to_bytes(_LENGTH_BYTES, "little")]
    for at in range(0, length, BLOCK_BYTES):
        frame = _compress_block(value[at : at + BLOCK_BYTES])
        parts.append(len(frame).to_bytes(_SIZE_BYTES, "little"))
        parts.append(frame)
    data = b"".join(parts)
    return value if len(data) * 100 > length * (100 - MIN_SAVED_PERCENT) else CompressedString(data)


def estimate_saving(value: bytes) -> int:
    """Return the bytes that :func:`compress` would save."""
    stored = compress(value)
    return stored.saving if isinstance(stored, CompressedString) else 0
