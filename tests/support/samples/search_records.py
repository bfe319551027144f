"""The auxiliary records of RediSearch, assembled by hand after the layout in its source."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final, TypeAlias

from sentrio.node.rdb.format import module_id
from tests.support.samples.rdb_files import entry, file, length, string

Fields: TypeAlias = list[int | float | bytes]

BEFORE_KEYS, AFTER_KEYS = 1, 2
DEFAULT_FLAGS: Final = 0x53
NO_POSITION: Final = (1 << 64) - 1  # a signed -1
KIND: Final[Fields] = [b"kind\0", 0, 8, 0, NO_POSITION, 6, b","]


def encode_fields(fields: Fields) -> bytes:
    """Encode fields with their tags, but without the tag that ends a record."""
    parts = []
    for field in fields:
        if isinstance(field, bytes):
            parts.append(b"\x05" + string(field))
        elif isinstance(field, int):
            parts.append(b"\x02" + length(field))
        else:
            parts.append(b"\x04" + struct.pack("<d", field))
    return b"".join(parts)


def auxiliary(name: str, version: int, fields: Fields, when: int = BEFORE_KEYS) -> bytes:
    """Encode a module's auxiliary record."""
    return b"\xf7" + length(module_id(name, version)) + encode_fields([when, *fields]) + b"\0"


def module_key(key: bytes, type_name: str, body: bytes = b"\x02\x07\x05\x03abc") -> bytes:
    """Encode a key of a module's type. ``body`` holds its encoded fields."""
    return entry(7, key, length(module_id(type_name, 0)) + body + b"\0")


def make_index(
    name: bytes,
    version: int,
    *fields: Fields,
    flags: int = DEFAULT_FLAGS,
    aliases: Sequence[bytes] = (),
    words: Fields | None = None,
) -> Fields:
    """Return an index of the hashes `boat:*`. ``words`` are its stop words and synonyms."""
    saved: Fields = [name + b"\0", flags, len(fields), *(each for one in fields for each in one)]
    saved += [b"HASH\0", 1, b"boat:\0", 0, 0, 0, 0, 1.0, 0, *[0] * (version >= 24)]
    return [*saved, *(words or []), 60_000, len(aliases), *(each + b"\0" for each in aliases)]


def make_boat(key: bytes, kind: bytes) -> bytes:
    """Encode a hash with the field `kind`."""
    return entry(4, key, b"\x01" + string(b"kind") + string(kind))


def make_stack_snapshot(*more: bytes, indexes: Sequence[Fields] = ()) -> bytes:
    """Return a file as Redis Stack 7.4 writes it: two boats, their index, and a dictionary."""
    boats = make_index(b"boats", 23, KIND, aliases=[b"ships"])
    saved = [1 + len(indexes), *boats, *(each for index in indexes for each in index)]
    return file(
        12,
        auxiliary("scdtype00", 1, []),
        auxiliary("ft_index0", 23, saved),
        auxiliary("GearsType", 1, [0]),
        b"\xfe\0",
        make_boat(b"boat:1", b"canoe"),
        *more,
        make_boat(b"boat:2", b"kayak"),
        auxiliary("scdtype00", 1, [1, b"slang\0", 1, b"yak\0", 1.0], AFTER_KEYS),
    )


TEMPORARY: Final = make_index(b"brief", 23, KIND, flags=DEFAULT_FLAGS | 0x200, aliases=[b"short"])
"""An index that Sentrio refuses."""
