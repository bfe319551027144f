"""Hash slots: the slot of a key pattern, a hash tag for each slot, and slot ranges for replies."""

# Compiled by mypyc.
from __future__ import annotations

import re
from typing import Final

from sentrio.node.protocol.resp import encode
from sentrio.node.protocol.slots import SLOTS, crc16, key_slot

_WILDCARD: Final = re.compile(rb"[*?[\\]")


def pattern_slot(pattern: bytes) -> int | None:
    """Return the slot of all keys that match a glob-style pattern, or None if there are several.

    All matches are in one slot if the pattern has no wildcard, or if a complete hash tag precedes
    its first wildcard.

    >>> pattern_slot(b"{foo}:*")
    12182
    >>> pattern_slot(b"foo*") is None
    True
    """
    wildcard = _WILDCARD.search(pattern)
    if wildcard is None:
        return key_slot(pattern)
    head = pattern[: wildcard.start()]
    opening = head.find(b"{")
    if opening < 0 or head.find(b"}", opening + 1) <= opening + 1:
        return None
    return key_slot(head)


# The characters of a slot's tag, in the order of preference.
_LETTERS: Final = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
# The CRC of each byte, and the reverse map from a CRC's low 14 bits (which are unique) to its byte.
_CRCS: Final = [crc16(bytes([byte])) for byte in range(256)]
_BYTES: Final = {crc & (SLOTS - 1): byte for byte, crc in enumerate(_CRCS)}


def slot_tag(slot: int) -> bytes:
    """Return the shortest hash tag that maps to a slot: one to three digits and letters.

    Valkey uses the same tag in the cursors of CLUSTERSCAN.

    >>> key_slot(slot_tag(1000))
    1000
    """
    last = _find_last(0, slot)
    if last:
        return bytes([last])
    for first in _LETTERS:
        last = _find_last(_CRCS[first], slot)
        if last:
            return bytes([first, last])
    for first in _LETTERS:
        crc = _CRCS[first]
        for second in _LETTERS:
            last = _find_last(crc << 8 & 0xFFFF ^ _CRCS[crc >> 8 ^ second], slot)
            if last:
                return bytes([first, second, last])
    raise AssertionError("each slot has a text of three letters")


def _find_last(crc: int, slot: int) -> int:
    """Return the letter to append to a string with CRC ``crc`` so it hashes to ``slot``, or 0."""
    byte = _BYTES.get((crc << 8 ^ slot) & (SLOTS - 1))
    if byte is None:
        return 0
    letter = byte ^ crc >> 8
    return letter if letter in _LETTERS else 0


class SlotRanges:
    """Sorted, immutable (first, last) ranges of slots. Each format is encoded once and cached."""

    __slots__ = ("pairs", "_text", "_wire")

    def __init__(self, pairs: list[tuple[int, int]]) -> None:
        self.pairs = pairs
        self._text: str | None = None
        self._wire = b""

    @property
    def text(self) -> str:
        """The ranges in the format of CLUSTER NODES: `` 0-5460 7``, with a space before each."""
        if self._text is None:
            self._text = "".join([f" {a}" if a == b else f" {a}-{b}" for a, b in self.pairs])
        return self._text

    @property
    def wire(self) -> bytes:
        """The ranges encoded for CLUSTER SHARDS, for RESP2 and RESP3: an array of all bounds."""
        if not self._wire:
            self._wire = encode([bound for pair in self.pairs for bound in pair], 2)
        return self._wire
