"""String values: bytes, or a bytearray after APPEND, SETRANGE or SETBIT changed it in place."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.arguments import WRONG_TYPE
from sentrio.node.keyspace.database import Database
from sentrio.node.protocol.number import is_integer
from sentrio.node.protocol.resp import ReplyError

MAX_EMBSTR_BYTES: Final = 44
"""The longest string that Redis allocates together with its header ("embstr"), in bytes."""


def encoding(value: bytes | bytearray) -> str:
    """Return the encoding that OBJECT ENCODING reports: int, embstr or raw."""
    if isinstance(value, bytearray):
        return "raw"
    if len(value) <= 20 and is_integer(value):
        return "int"
    return "embstr" if len(value) <= MAX_EMBSTR_BYTES else "raw"


def copy(value: bytes | bytearray) -> bytes | bytearray:
    """Return a copy that is unaffected by later in-place changes to ``value``."""
    return value if type(value) is bytes else bytearray(value)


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
