"""The payload of DUMP: a value as in an RDB file, the version (2 bytes), the checksum (8 bytes)."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import u8

from sentrio.node.rdb.codec import Codecs, ValueReader
from sentrio.node.rdb.crc64 import crc64
from sentrio.node.rdb.dialects import FOR_ANY
from sentrio.node.rdb.foreign import FOREIGN_TYPES
from sentrio.node.rdb.format import (
    ARRAY,
    DEFAULT_VERSION,
    FUNCTION,
    STRING,
    VALKEY_VERSION,
    VERSION_WITH_TEMPLATES,
    RdbError,
    UnsupportedValue,
    find_type_version,
)
from sentrio.node.rdb.input import IncompleteInput, RdbInput
from sentrio.node.rdb.output import encode_string
from sentrio.node.rdb.values import describe_foreign, identify_type, load_value
from sentrio.node.structures.collection import Collection, Limits, Value

FOOTER_BYTES: Final = 10
_VERSION: Final = DEFAULT_VERSION.to_bytes(2, "little")
_NO_TEMPLATES: Final[dict[int, list[bytes]]] = {}
_STRING_TYPE: Final = bytes((STRING,))


class DumpError(Exception):
    """A payload that is too short, or whose checksum is wrong."""


def dump(codecs: Codecs, value: Value, compress: bool, dialect: int = FOR_ANY) -> bytes:
    """Return the DUMP payload of a value, as Redis 7.0 encodes it.

    A hash with fields that expire is encoded for Redis 7.4 and later, or for Valkey 9 and later if
    ``dialect`` says so. A stream is encoded for Redis 8.8 and later if it has idempotent producers,
    entries that XNACK has taken from consumers, or words of an ambiguous size.
    """
    if isinstance(value, bytes):
        signed = _STRING_TYPE + encode_string(value, compress) + _VERSION
    else:
        codec = codecs.of(value)
        rdb_type = codec.choose_type(value, dialect)
        out = BytesWriter()
        out.append(u8(rdb_type))
        for _ in codec.save(out, value, rdb_type, compress):
            pass
        out.write(_find_version(rdb_type, dialect))
        signed = out.getvalue()
    return signed + crc64(signed).to_bytes(8, "little")


def dump_chunks(
    codecs: Codecs, value: Value, compress: bool, dialect: int = FOR_ANY
) -> Iterator[bytes]:
    """Yield what :func:`dump` returns in chunks; the value must not change meanwhile."""
    codec = codecs.of(value)
    rdb_type = codec.choose_type(value, dialect)
    chunk = bytes((rdb_type,))
    crc = crc64(chunk)
    yield chunk
    for chunk in codec.encode(value, rdb_type, compress):
        crc = crc64(chunk, crc)
        yield chunk
    version = _find_version(rdb_type, dialect)
    yield version + crc64(version, crc).to_bytes(8, "little")


def serialized_size(codecs: Codecs, value: Value, compress: bool) -> int:
    """Return the size of an encoded value in bytes, without its type, version and checksum."""
    codec = codecs.of(value)
    return sum(map(len, codec.encode(value, codec.choose_type(value, FOR_ANY), compress)))


def _find_version(rdb_type: int, dialect: int) -> bytes:
    """Return the encoded RDB version to write for a value of type ``rdb_type``."""
    version = find_type_version(rdb_type, dialect)
    return _VERSION if version == DEFAULT_VERSION else version.to_bytes(2, "little")


def dump_libraries(texts: Sequence[bytes], compress: bool) -> bytes:
    """Return the payload of FUNCTION DUMP: the source texts of function libraries."""
    code = bytes((FUNCTION,))
    signed = b"".join([code + encode_string(text, compress) for text in texts]) + _VERSION
    return signed + crc64(signed).to_bytes(8, "little")


def load_libraries(payload: bytes, *, verify_checksum: bool = True) -> list[bytes]:
    """Return the source texts in a FUNCTION DUMP payload. Raises DumpError and RdbError."""
    source = RdbInput(payload[: _check_footer(payload, verify_checksum)])
    texts: list[bytes] = []
    try:
        while source.at < len(source.data):
            if source.read_byte() != FUNCTION:
                raise ValueError("given type is not a function")
            texts.append(source.read_string())
    except IncompleteInput:
        raise RdbError("Unexpected end", len(source.data)) from None
    except ValueError as error:
        raise RdbError(str(error), source.at) from None
    return texts


def is_portable(payload: bytes) -> bool:
    """Return whether the payload's version is readable by Valkey, and by Redis 7.0 and later."""
    return _read_version(payload) <= DEFAULT_VERSION


def _read_version(payload: bytes) -> int:
    # In compiled code, these shifts take a tenth of the time of int.from_bytes.
    start = len(payload) - FOOTER_BYTES
    return payload[start] | payload[start + 1] << 8


def _check_footer(payload: bytes, verify_checksum: bool) -> int:
    """Verify the footer of a payload and return its offset. Raises DumpError."""
    start = len(payload) - FOOTER_BYTES
    if start < 0:
        raise DumpError("DUMP payload version or checksum are wrong")
    if verify_checksum and crc64(payload[:-8]).to_bytes(8, "little") != payload[-8:]:
        # Since 8.10, Redis logs HIMPORT and imported slots as RESTORE without a checksum.
        may_lack_one = VERSION_WITH_TEMPLATES <= _read_version(payload) < VALKEY_VERSION
        if not may_lack_one or any(payload[-8:]):
            raise DumpError("DUMP payload version or checksum are wrong")
    return start


def load(codecs: Codecs, payload: bytes, limits: Limits, *, verify_checksum: bool = True) -> Value:
    """Return the value in a DUMP payload.

    Raises DumpError if, with ``verify_checksum``, the checksum is wrong. Raises UnsupportedValue
    for what only newer servers have, and RdbError if the payload contains no valid value.
    """
    start = _check_footer(payload, verify_checksum)
    if start > 1 and payload[0] == STRING and payload[1] == start - 2 < 64:
        return payload[2:start]  # a short string, the most common case
    if not start:
        raise RdbError("Unknown value type", 0)
    source = RdbInput(payload[1:start])
    try:
        rdb_type = identify_type(source, _read_version(payload), payload[0], None, 0)
        if rdb_type > ARRAY and rdb_type in FOREIGN_TYPES and not codecs.has_type(rdb_type):
            raise UnsupportedValue(None, describe_foreign(rdb_type), 0)
        head = load_value(codecs, source, rdb_type, limits, _NO_TEMPLATES)
        value = head.read(source) if isinstance(head, ValueReader) else head
    except IncompleteInput:
        raise RdbError("Unexpected end", len(source.data)) from None
    except ValueError as error:
        raise RdbError(str(error), source.at) from None
    if isinstance(value, Collection) and not len(value):
        raise RdbError("Empty collection", source.at)
    return value  # As in Redis, data after the value are ignored.
