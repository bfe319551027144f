"""Packs several strings into one string, each with a length prefix."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterable
from typing import Final

LENGTH_BYTES: Final = 4


def pack_words(words: Iterable[bytes]) -> bytes:
    """Pack ``words`` into one string, which :func:`unpack_words` can split again.

    >>> unpack_words(pack_words([b"one", b""]))
    [b'one', b'']
    """
    return b"".join(part for word in words for part in (len(word).to_bytes(LENGTH_BYTES), word))


def unpack_words(data: bytes) -> list[bytes]:
    """Return the strings that :func:`pack_words` has packed. Raises ValueError."""
    words = []
    end = 0
    while end < len(data):
        start = end + LENGTH_BYTES
        end = start + int.from_bytes(data[end:start])
        words.append(data[start:end])
    if end != len(data):
        raise ValueError("a string is truncated")
    return words
