"""The types of Redis and Valkey that Sentrio does not have, and how to find the end of a value.

A node skips such a value if the operator agrees, and the tools pass it on to a server that has the
type. Either way the key can be named, and so can all others in the same file.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple, TypeAlias

from sentrio.node.rdb.array import ARRAY_NAME, ArraySkipper
from sentrio.node.rdb.format import (
    ARRAY,
    BITMAP,
    PATH_HASH,
    SET_LISTPACK_EX,
    SET_METADATA,
    SET_WITHOUT_DEADLINES,
    VALKEY_PATH_HASH,
)
from sentrio.node.rdb.input import RdbInput
from sentrio.node.rdb.packed import decode_listpack

BITMAP_NAME: Final = "Roaring bitmap"
EXPIRING_SET_NAME: Final = "set with expiring members"
PATH_HASH_NAME: Final = "path hash"
BLESS_NAME: Final = "BLESS flag"

REMEDIES: Final = {
    BITMAP_NAME: "on the source, turn `bitmap-default-roaring` off, and store the bits as a string",
    EXPIRING_SET_NAME: "on the source, remove the TTLs with SPERSIST, or use a hash with HEXPIRE",
    PATH_HASH_NAME: "on the source, store each path as an ordinary hash",
    BLESS_NAME: "on the source, remove it with BLESS CLEAR; a `volatile-*` eviction policy also "
    "protects keys without a TTL",
}

Skip: TypeAlias = Callable[[RdbInput], None]
"""Skips the rest of a value in steps. It is called again after IncompleteInput."""


class ForeignType(NamedTuple):
    """A type's name for users, its byte in a file, and a function that reads a value's head."""

    name: str
    type_byte: int
    begin: Callable[[RdbInput], Skip]


def _skip_nothing(source: RdbInput) -> None:
    """Do nothing, because the head was the whole value."""


def _begin_bitmap(source: RdbInput) -> Skip:
    source.read_length()  # the length as a string
    source.read_string()
    return _skip_nothing


def _begin_packed_set(source: RdbInput) -> Skip:
    source.read_time()  # the earliest deadline
    source.read_string()
    return _skip_nothing


class _ExpiringSetSkipper:
    """Such a set has its earliest deadline, its size, and each member after a relative deadline."""

    def __init__(self, source: RdbInput) -> None:
        source.read_time()
        self._remaining = source.read_length()

    def read(self, source: RdbInput) -> None:
        while self._remaining:
            source.begin_step()
            source.read_length()
            source.read_string()
            self._remaining -= 1


class _PathHashSkipper:
    """A path hash has the number of its paths, and each path followed by an ordinary hash."""

    def __init__(self, source: RdbInput) -> None:
        self._paths = source.read_length()
        self._strings = 0  # the fields and values that are left of the current path

    def read(self, source: RdbInput) -> None:
        while self._paths or self._strings:
            source.begin_step()
            source.read_string()
            if self._strings:
                self._strings -= 1
            else:
                self._strings = 2 * source.read_length()
                self._paths -= 1


FOREIGN_TYPES: Final = {
    ARRAY: ForeignType(ARRAY_NAME, ARRAY, lambda source: ArraySkipper(source).read),
    BITMAP: ForeignType(BITMAP_NAME, BITMAP, _begin_bitmap),
    SET_LISTPACK_EX: ForeignType(EXPIRING_SET_NAME, SET_LISTPACK_EX, _begin_packed_set),
    SET_METADATA: ForeignType(
        EXPIRING_SET_NAME, SET_METADATA, lambda source: _ExpiringSetSkipper(source).read
    ),
    PATH_HASH: ForeignType(
        PATH_HASH_NAME, VALKEY_PATH_HASH, lambda source: _PathHashSkipper(source).read
    ),
}
"""By the number that :func:`.format.translate_type` returns."""


def refine_set_type(source: RdbInput) -> int:
    """Return the type of the SET_LISTPACK_EX that follows, without advancing. Raises ValueError.

    Redis keeps this encoding after the last TTL is gone, and the set is then an ordinary one.
    """
    start = source.at
    source.read_time()
    deadlines = decode_listpack(source.read_string())[1::2]
    source.at = start
    return SET_LISTPACK_EX if set(deadlines) - {b"0"} else SET_WITHOUT_DEADLINES


def add_remedy(text: str, name: str) -> str:
    """Append what the operator can do about the feature with this name, if that is known.

    >>> add_remedy("the key 'routes'", PATH_HASH_NAME)
    "the key 'routes' (on the source, store each path as an ordinary hash)"
    """
    return f"{text} ({REMEDIES[name]})" if name in REMEDIES else text
