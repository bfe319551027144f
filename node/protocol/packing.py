"""Several strings in one, each after its length."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

LENGTH_BYTES: Final = 4


def pack_words(words: Iterable[bytes]) -> bytes:
    """Return one string from which :func:`unpack_words` gets these back.

    >>> unpack_words(pack_words([b"one", b""]))
    [b'one', b'']
    """
    return b"".join(part for word in words for part in (len(word).to_bytes(LENGTH_BYTES), word))


def unpack_words(data: bytes) -> list[bytes]:
    """Return the strings that have been packed. Raises ValueError."""
    words = []
    end = 0
    while end < len(data):
        start = end + LENGTH_BYTES
        end = start + int.from_bytes(data[end:start])
        words.append(data[start:end])
    if end != len(data):
        raise ValueError("a string is truncated")
    return words
