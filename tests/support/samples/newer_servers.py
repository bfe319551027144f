"""Constructed files and payloads in the formats of Redis 8.10 and 8.12, and of Valkey 9.2."""

from __future__ import annotations

from typing import Final, NamedTuple

from xxhash import xxh32_intdigest
from zstandard import ZstdCompressor

from sentrio.node.rdb.crc64 import crc64
from sentrio.node.rdb.output import encode_string
from sentrio.node.rdb.packed import encode_listpack

REDIS: Final = 17
VALKEY: Final = 81
FAR: Final = 4_102_444_800_000
TIME: Final = FAR.to_bytes(8, "little")
PLAIN_HASH: Final = b"\x04\x01\x04name\x03Ada"  # a type and a value, as in a payload
TEMPLATE: Final = b"\xf2\x07\x02\x03age\x04name"  # number 7, with two fields
BLESSED_KEY: Final = b"\xf1\x00\x07session\x03ada"


def pack(*entries: bytes) -> bytes:
    """Return a listpack as a string."""
    return encode_string(encode_listpack(entries), False)


class Lacking(NamedTuple):
    """A type and a value that Sentrio lacks, and words of the remedy."""

    version: int
    value: bytes
    remedy: str


LACKING: Final = {
    "small set": Lacking(REDIS, b"\x22" + TIME + pack(b"a", b"%d" % FAR, b"b", b"0"), "SPERSIST"),
    "large set": Lacking(REDIS, b"\x23" + TIME + b"\x02\x01\x01a\x00\x01b", "SPERSIST"),
    "bitmap": Lacking(REDIS, b"\x21\x01\x04bits", "bitmap-default-roaring"),
    "path hash": Lacking(VALKEY, b"\x17\x02\x02/a\x01\x01f\x01v\x02/b\x01\x01g\x01w", "each path"),
}


def make_key(name: bytes, value: bytes) -> bytes:
    """Return the record of a key, given a type and a value."""
    return value[:1] + encode_string(name, False) + value[1:]


def make_snapshot(*records: bytes, version: int = REDIS, has_checksum: bool = True) -> bytes:
    """Return an RDB file with the string `key`, then ``records``, and the hash `user`."""
    head = b"REDIS%04d\xfa\x09redis-ver" if version < 80 else b"VALKEY%03d\xfa\x0avalkey-ver"
    keys = b"\x00\x03key\x05value" + b"".join(records) + make_key(b"user", PLAIN_HASH)
    return _append_checksum(head % version + b"\x0399.\xfe\x00" + keys + b"\xff", has_checksum)


def make_payload(value: bytes, *, version: int = REDIS, has_checksum: bool = True) -> bytes:
    """Return the reply to DUMP for a type and a value."""
    return _append_checksum(value + version.to_bytes(2, "little"), has_checksum)


def _append_checksum(data: bytes, has_checksum: bool) -> bytes:
    return data + (crc64(data) if has_checksum else 0).to_bytes(8, "little")


def make_lz4_frame(blocks: list[bytes], content: bytes, *, is_stored: bool = False) -> bytes:
    """Return a frame of linked blocks with all checksums. ``content`` is what they expand to."""
    descriptor = b"\x54\x40"
    parts = [b"\x04\x22\x4d\x18", descriptor, bytes([xxh32_intdigest(descriptor) >> 8 & 255])]
    for block in blocks:
        parts += [_encode(len(block) | is_stored << 31), block, _encode(xxh32_intdigest(block))]
    return b"".join([*parts, bytes(4), _encode(xxh32_intdigest(content))])


def _encode(number: int) -> bytes:
    return number.to_bytes(4, "little")


def compress(snapshot: bytes, codec: str) -> bytes:
    """Return a snapshot as Valkey saves it with `rdbcompression lz4` or `zstd`."""
    plain = snapshot[:-8] + bytes(8)
    if codec == "zstd":
        return b"VCS\x01\x02\x00\x01" + ZstdCompressor(write_checksum=True).compress(plain)
    return b"VCS\x01\x01\x00\x01" + make_lz4_frame([plain[:20], plain[20:]], plain, is_stored=True)
