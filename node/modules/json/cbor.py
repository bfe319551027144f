"""Reads version 4 of RedisJSON's RDB encoding: CBOR (RFC 8949) with typed arrays (RFC 8746).

Only what RedisJSON writes is accepted. A general decoder would also create dates, regular
expressions and circular references from a client's RESTORE.
"""

from __future__ import annotations

import struct
from io import BytesIO
from typing import Final

from sentrio.node.modules.json.precision import BF16, FP16, FP32
from sentrio.node.modules.json.tree import MAX_DEPTH, Json

# The major types, in the high three bits of an item's first byte.
UNSIGNED, NEGATIVE, BYTES, TEXT, ARRAY, MAP, TAG, SIMPLE = range(8)
# The meanings of the low five bits of an item's first byte. The strings are `struct` formats.
MAX_IMMEDIATE: Final = 23
ARGUMENTS: Final = {24: ">B", 25: ">H", 26: ">I", 27: ">Q"}
FLOATS: Final = {25: ">e", 26: ">f", 27: ">d"}
CONSTANTS: Final = {20: False, 21: True, 22: None}

# The `struct` format of the elements of a typed array, by the array's tag.
ELEMENTS: Final = {
    64: "<B",
    69: "<H",
    70: "<I",
    71: "<Q",
    72: "<b",
    77: "<h",
    78: "<i",
    79: "<q",
    84: "<e",
    85: "<f",
    86: "<d",
}
BF16_TAG: Final = 0x10000  # a nonstandard tag that RedisJSON uses
PRECISIONS: Final = {84: FP16, 85: FP32, BF16_TAG: BF16}


def decode_cbor(data: bytes) -> Json:
    """Return the tree of an encoded document. Raises ValueError.

    >>> decode_cbor(bytes.fromhex("a1 6161 82 20 f5"))
    {'a': [-1, True]}
    """
    source = BytesIO(data)
    try:
        tree = _read_value(source, 0)
    except (KeyError, OverflowError, struct.error) as error:
        raise ValueError(f"malformed CBOR before byte {source.tell()}") from error
    if source.read(1):
        raise ValueError("data after the end of the CBOR")
    return tree


def _read(source: BytesIO, form: str) -> Json:
    return struct.unpack(form, source.read(struct.calcsize(form)))[0]


def _read_head(source: BytesIO) -> tuple[int, Json]:
    """Return an item's major type, and its value, length or tag."""
    major, minor = divmod(_read(source, "B"), 32)
    if major == SIMPLE:
        return major, _read(source, FLOATS[minor]) if minor in FLOATS else CONSTANTS[minor]
    return major, minor if minor <= MAX_IMMEDIATE else _read(source, ARGUMENTS[minor])


def _read_string(source: BytesIO, expected: int) -> bytes:
    major, length = _read_head(source)
    if major != expected:
        raise ValueError("expected a CBOR string")
    return bytes(_read(source, f"{length}s"))


def _read_value(source: BytesIO, depth: int) -> Json:
    major, argument = _read_head(source)
    if major == BYTES or depth > MAX_DEPTH:
        raise ValueError("the CBOR is not a JSON document")
    if major == TEXT:
        return _read(source, f"{argument}s").decode()
    if major == ARRAY:
        return [_read_value(source, depth + 1) for _ in range(argument)]
    if major == MAP:
        return {
            _read_string(source, TEXT).decode(): _read_value(source, depth + 1)
            for _ in range(argument)
        }
    if major == TAG:
        return _unpack_array(argument, _read_string(source, BYTES))
    return -1 - argument if major == NEGATIVE else argument


def _unpack_array(tag: int, data: bytes) -> list[Json]:
    if tag == BF16_TAG:  # a BF16 is the upper half of a 32-bit float
        data = b"".join(b"\0\0" + half for (half,) in struct.iter_unpack("2s", data))
    form = "<f" if tag == BF16_TAG else ELEMENTS[tag]
    numbers = [number for (number,) in struct.iter_unpack(form, data)]
    return list(map(PRECISIONS[tag].shorten, numbers)) if tag in PRECISIONS else numbers
