"""DUMP payloads of documents, built without the server's codec."""

from __future__ import annotations

from typing import Final

from sentrio.node.rdb.crc64 import crc64
from sentrio.node.rdb.format import encode_length

# "ReJSON-RL" with six bits for each letter, followed by ten bits for the version.
TYPE_ID: Final = 0x45E25238DF912C00


def make_payload(data: bytes, version: int = 3) -> bytes:
    """Return the payload of a module value with one string."""
    header = b"\x07\x81" + (TYPE_ID + version).to_bytes(8, "big")
    signed = header + b"\x05" + encode_length(len(data)) + data + b"\x00\x0a\x00"
    return signed + crc64(signed).to_bytes(8, "little")
