"""The payload of DUMP: a value as in an RDB file, the version (2 bytes), the checksum (8 bytes)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from sentrio.node.rdb.crc64 import crc64
from sentrio.node.rdb.format import (
    FUNCTION,
    HASH_METADATA,
    NEWEST_TYPE,
    NEWEST_VERSION,
    STREAM_5,
    STRING,
    VALKEY_HASH,
    VALKEY_VERSION,
    VERSION_WITH_DEADLINES,
    VERSION_WRITTEN,
    RdbError,
)
from sentrio.node.rdb.reader import RdbReader, Value
from sentrio.node.rdb.writer import (
    encode_portions,
    encode_string,
    encode_value,
    value_type,
)
from sentrio.node.structures.collection import Limits

FOOTER: Final = 10
_VERSION: Final = VERSION_WRITTEN.to_bytes(2, "little")
_LATER_VERSION: Final = VERSION_WITH_DEADLINES.to_bytes(2, "little")
_NEWEST_VERSION: Final = NEWEST_VERSION.to_bytes(2, "little")
_VALKEY_VERSION: Final = VALKEY_VERSION.to_bytes(2, "little")
_STRING_TYPE: Final = bytes((STRING,))


class DumpError(Exception):
    """A payload whose version is too new or whose checksum is wrong."""


def dump(value: Value, compress: bool, valkey: bool = False) -> bytes:
    """Return the payload of a value, as Redis 7.0 encodes it.

    A hash with fields that expire is encoded for Redis 7.4 and later, or for Valkey 9 and later if
    ``valkey``. A stream is encoded for Redis 8.8 and later if it has idempotent producers, or
    entries that XNACK has taken from consumers.
    """
    if isinstance(value, bytes):
        signed = _STRING_TYPE + encode_string(value, compress) + _VERSION
    else:
        kind, body = encode_value(value, compress, valkey)
        signed = bytes((kind,)) + body + _find_version(kind)
    return signed + crc64(signed).to_bytes(8, "little")


def dump_portions(value: Value, compress: bool, valkey: bool = False) -> Iterator[bytes]:
    """Yield what :func:`dump` returns in portions; the value must not change meanwhile."""
    kind = value_type(value, valkey)
    portion = bytes((kind,))
    crc = crc64(portion)
    yield portion
    for portion in encode_portions(value, compress, valkey):
        crc = crc64(portion, crc)
        yield portion
    version = _find_version(kind)
    yield version + crc64(version, crc).to_bytes(8, "little")


def _find_version(kind: int) -> bytes:
    """Return the first version that has this type of value, among those written."""
    if kind == STREAM_5:
        return _NEWEST_VERSION
    if kind == HASH_METADATA:
        return _LATER_VERSION
    return _VALKEY_VERSION if kind == VALKEY_HASH else _VERSION


def dump_libraries(texts: Sequence[bytes], compress: bool) -> bytes:
    """Return the payload of FUNCTION DUMP: the source texts of function libraries."""
    code = bytes((FUNCTION,))
    signed = b"".join([code + encode_string(text, compress) for text in texts]) + _VERSION
    return signed + crc64(signed).to_bytes(8, "little")


def load_libraries(payload: bytes, *, checked: bool = True) -> list[bytes]:
    """Return the source texts in such a payload. Raises DumpError and RdbError.

    ``checked``: verify the checksum.
    """
    reader = RdbReader(Limits())
    return reader.read_libraries(payload[: _check(payload, checked)])


def is_common(payload: bytes) -> bool:
    """Return whether Redis 7.0, all later versions and Valkey read payloads of this version."""
    return _read_version(payload) <= VERSION_WRITTEN


def _read_version(payload: bytes) -> int:
    # Compiled, this takes a tenth of the time of int.from_bytes.
    start = len(payload) - FOOTER
    return payload[start] | payload[start + 1] << 8


def _check(payload: bytes, checked: bool) -> int:
    """Return where a payload's version begins. Raises DumpError."""
    start = len(payload) - FOOTER
    version = _read_version(payload) if start >= 0 else 0
    if start < 0 or (version > NEWEST_VERSION and version != VALKEY_VERSION):
        raise DumpError("DUMP payload version or checksum are wrong")
    if checked and crc64(payload[:-8]).to_bytes(8, "little") != payload[-8:]:
        raise DumpError("DUMP payload version or checksum are wrong")
    return start


def load(payload: bytes, limits: Limits, *, checked: bool = True) -> Value:
    """Return the value of a payload.

    Raises DumpError if the version or the checksum is wrong, and RdbError if the payload contains
    no value that this server supports. A value is returned whole or not at all. ``checked``: verify
    the checksum.
    """
    start = _check(payload, checked)
    if start > 1 and payload[0] == STRING and payload[1] == start - 2 < 64:
        return payload[2:start]  # a short string, the most common case
    if not start or payload[0] > NEWEST_TYPE:
        raise RdbError("Unknown value type", 0)
    reader = RdbReader(limits)
    reader.version = _read_version(payload)
    return reader.read_value(payload[0], payload[1:start])
