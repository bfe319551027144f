"""String values: bytes, or a bytearray after APPEND, SETRANGE or SETBIT changed it in place.

A database may store bytes as a :class:`CompressedString`. Commands get them expanded, unless they
ask for less with :func:`view_string`.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.arguments import WRONG_TYPE
from sentrio.node.keyspace.database import Database
from sentrio.node.protocol.number import is_integer
from sentrio.node.protocol.resp import ReplyError
from sentrio.node.structures.collection import Collection
from sentrio.node.structures.compressed_string import CompressedString

StoredString = bytes | bytearray | CompressedString

MAX_EMBSTR_BYTES: Final = 44
"""The longest string that Redis allocates together with its header ("embstr"), in bytes."""


def encoding(value: StoredString) -> str:
    """Return the encoding that OBJECT ENCODING reports: int, embstr or raw."""
    if not isinstance(value, bytes):
        return "raw"
    if len(value) <= 20 and is_integer(value):
        return "int"
    return "embstr" if len(value) <= MAX_EMBSTR_BYTES else "raw"


def copy(value: StoredString) -> StoredString:
    """Return a copy that is unaffected by later in-place changes to ``value``."""
    return bytearray(value) if isinstance(value, bytearray) else value


def to_bytes(value: StoredString) -> bytes:
    """Return the whole plain string."""
    return value.expand() if isinstance(value, CompressedString) else bytes(value)


def open_range(value: StoredString, start: int, stop: int) -> tuple[bytes | bytearray, int]:
    """Return a part of a string that covers ``start:stop``, and the offset at which it begins.

    The cost depends on the range, not on the length of the string.
    """
    if isinstance(value, CompressedString):
        return value.expand_range(start, stop)
    return value, 0


def view_string(db: Database, key: bytes) -> StoredString | None:
    """Like :func:`find_string`, for a command that needs only ``len()`` or :func:`open_range`."""
    value = db.view(key)
    if isinstance(value, Collection):
        raise ReplyError(WRONG_TYPE)
    return value


def find_string(db: Database, key: bytes) -> bytes | bytearray | None:
    """Return the string at ``key`` for reading, or None. Raises WRONG_TYPE for another type."""
    value = db.find(key)
    if value is None or type(value) is bytes or type(value) is bytearray:
        return value
    raise ReplyError(WRONG_TYPE)


def find_string_for_write(db: Database, key: bytes) -> bytes | bytearray | None:
    """Return the string at ``key`` for writing, or None. Raises WRONG_TYPE for another type."""
    value = db.find_for_write(key)
    if value is None or type(value) is bytes or type(value) is bytearray:
        return value
    raise ReplyError(WRONG_TYPE)
