"""Strings: bytes, or a bytearray once APPEND, SETRANGE or SETBIT has changed it in place."""

from __future__ import annotations

from typing import Final

from sentrio.node.protocol.number import is_integer
from sentrio.node.structures.collection import ALIGNED, OBJECT_BYTES

EMBEDDED: Final = 44
"""The longest string that Redis allocates together with its header ("embstr"), in bytes."""


def encoding(value: bytes | bytearray) -> str:
    """Return the encoding that OBJECT ENCODING reports: int, embstr or raw."""
    if isinstance(value, bytearray):
        return "raw"
    if len(value) <= 20 and is_integer(value):
        return "int"
    return "embstr" if len(value) <= EMBEDDED else "raw"


def memory(value: bytes | bytearray) -> int:
    """Return the memory that the object takes in this process, in bytes."""
    if isinstance(value, bytearray):
        # The object and its separate buffer, which may have spare capacity.
        return 64 + ((value.__alloc__() + 15) & ALIGNED)
    return (len(value) + OBJECT_BYTES) & ALIGNED
