"""Files and payloads in the format of Redis 8.10. They are hand-made, and no Redis has read them.

The numbers of the types and of the opcode are from redis/librdb#107. Sentrio refuses a template at
its first byte, so what follows that byte here is only a placeholder.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.rdb.crc64 import crc64

TEMPLATE_TYPES: Final = (29, 30, 31, 32)
FIELD_NAMES: Final = b"\xf2\x00\x01\x04name"
PLAIN_HASH: Final = b"\x04\x01\x04name\x03Ada"  # a type and a value, as in a payload
REFUSAL: Final = "hash templates of Redis 8.10"


def make_snapshot(*records: bytes, has_checksum: bool = True) -> bytes:
    """Return an RDB file with the string `key`, the hash `user`, and then ``records``."""
    head = b"REDIS0015\xfa\x09redis-ver\x068.10.0\xfe\x00"
    keys = b"\x00\x03key\x05value" + PLAIN_HASH[:1] + b"\x04user" + PLAIN_HASH[1:]
    return _append_checksum(head + keys + b"".join(records) + b"\xff", has_checksum)


def make_template_key(rdb_type: int) -> bytes:
    """Return the record of a hash that uses a template."""
    return bytes([rdb_type]) + b"\x07compact\x00\x03Ada"


def make_payload(value: bytes, *, has_checksum: bool = True) -> bytes:
    """Return the reply to DUMP for a type and a value."""
    return _append_checksum(value + b"\x0f\x00", has_checksum)


def _append_checksum(data: bytes, has_checksum: bool) -> bytes:
    return data + (crc64(data) if has_checksum else 0).to_bytes(8, "little")
