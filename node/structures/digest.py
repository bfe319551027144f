"""The digests of DEBUG DIGEST and DEBUG DIGEST-VALUE, equal to Redis's for equal data.

A digest has 20 bytes. Ordered elements are *mixed* into it one after the other. The SHA-1 hashes of
unordered elements are combined by XOR, so the order of iteration does not matter (`debug.c`).
During the computation a digest is kept as an integer, which makes XOR cheap.
"""

# Compiled by mypyc.
from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Final

SIZE: Final = 20

EXPIRES: Final = b"!!expire!!"
"""Mixed into the digest of a key that has an expiry time. The time itself is not included."""


def hash_bytes(data: bytes | bytearray) -> int:
    """Return the SHA-1 of ``data`` as an integer. Unordered elements are XORed in this form."""
    return int.from_bytes(hashlib.sha1(data).digest(), "big")


def mix(digest: int, data: bytes | bytearray) -> int:
    """Return a digest extended by the next ordered element."""
    return hash_bytes((digest ^ hash_bytes(data)).to_bytes(SIZE, "big"))


def hash_digest(digest: int) -> int:
    """Return the SHA-1 of a digest, to XOR in an unordered element that has several parts."""
    return hash_bytes(digest.to_bytes(SIZE, "big"))


def mix_number(digest: int, number: int) -> int:
    """Return a digest extended by a 32-bit number: a database index or a Redis object type."""
    return mix(digest, number.to_bytes(4, "big"))


def dataset_digest(databases: Iterable[tuple[int, Iterable[bytes]]]) -> bytes:
    """Return the digest of the whole dataset, from each database's number and key digests.

    Databases must be in ascending order of their numbers; empty ones do not count.
    """
    final = 0
    for number, digests in databases:
        first = True
        for digest in digests:
            if first:
                final = mix_number(final, number)
                first = False
            final ^= hash_bytes(digest)
    return final.to_bytes(SIZE, "big")
