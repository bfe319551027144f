"""The digests of DEBUG DIGEST and DEBUG DIGEST-VALUE, equal to Redis's for equal data.

A digest has 20 bytes. Ordered elements are *mixed* into it one after the other. Of unordered
elements, the SHA-1 hashes are combined by exclusive or, so the order of iteration does not matter
(`debug.c`). While a digest is computed it is an integer, which makes exclusive or cheap.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Final

from sentrio.node.protocol.number import format_exact
from sentrio.node.structures.collection import Collection
from sentrio.node.types.hash.value import Hash
from sentrio.node.types.list.value import List
from sentrio.node.types.set.value import Set
from sentrio.node.types.stream.value import Stream
from sentrio.node.types.zset.value import SortedSet

SIZE: Final = 20

STRING: Final = 0
LIST: Final = 1
SET: Final = 2
SORTED_SET: Final = 3
HASH: Final = 4
STREAM: Final = 6

EXPIRES: Final = b"!!expire!!"
"""Mixed in for a key with an expiry, whatever its time."""

FIELD_EXPIRES: Final = b"!!hexpire!!"
"""The same for a field of a hash."""


def hash_bytes(data: bytes | bytearray) -> int:
    """Return the hash that an unordered element contributes by exclusive or."""
    return int.from_bytes(hashlib.sha1(data).digest(), "big")


def mix(digest: int, data: bytes | bytearray) -> int:
    """Return a digest extended by the next ordered element."""
    return hash_bytes((digest ^ hash_bytes(data)).to_bytes(SIZE, "big"))


def _mix_number(digest: int, number: int) -> int:
    return mix(digest, number.to_bytes(4, "big"))


def _mix_value(digest: int, value: bytes | bytearray | Collection, expires: bool) -> int:
    if isinstance(value, (bytes, bytearray)):
        digest = mix(_mix_number(digest, STRING), value)
    elif isinstance(value, List):
        digest = _mix_number(digest, LIST)
        for element in value:
            digest = mix(digest, element)
    elif isinstance(value, Set):
        digest = _mix_number(digest, SET)
        for member in value:
            digest ^= hash_bytes(member)
    elif isinstance(value, SortedSet):
        digest = _mix_number(digest, SORTED_SET)
        for member, score in value.items():
            pair = mix(mix(0, member), format_exact(score))
            digest ^= hash_bytes(pair.to_bytes(SIZE, "big"))
    elif isinstance(value, Hash):
        digest = _mix_number(digest, HASH)
        for field, content in value.items():
            pair = mix(mix(0, field), content)
            if value.deadline(field) is not None:
                pair ^= hash_bytes(FIELD_EXPIRES)
            digest ^= hash_bytes(pair.to_bytes(SIZE, "big"))
    elif isinstance(value, Stream):
        # The consumer groups do not count.
        digest = _mix_number(digest, STREAM)
        for block in value.blocks:
            for entry in block.entries():
                digest = mix(digest, b"%d.%d" % (entry.time, entry.sequence))
                for word in entry.words:
                    digest = mix(digest, word)
    else:
        raise TypeError(f"no digest of {type(value).__name__}")
    return digest ^ hash_bytes(EXPIRES) if expires else digest


def value_digest(value: bytes | bytearray | Collection, expires: bool = False) -> bytes:
    """Return the digest of one value, as 20 bytes (DEBUG DIGEST-VALUE)."""
    return _mix_value(0, value, expires).to_bytes(SIZE, "big")


def key_digest(key: bytes, value: bytes | bytearray | Collection, expires: bool = False) -> bytes:
    """Return a key's contribution to its database's digest: name, value and whether it expires."""
    return _mix_value(mix(0, key), value, expires).to_bytes(SIZE, "big")


def dataset_digest(databases: Iterable[tuple[int, Iterable[bytes]]]) -> bytes:
    """Return the digest of the whole dataset, from each database's number and key digests.

    Databases must be in ascending order of their numbers; empty ones do not count.
    """
    final = 0
    for number, digests in databases:
        first = True
        for digest in digests:
            if first:
                final = _mix_number(final, number)
                first = False
            final ^= hash_bytes(digest)
    return final.to_bytes(SIZE, "big")
