"""Version 2 of MurmurHash, by Austin Appleby, which the formats of Redis depend on.

`murmur32(data, seed)` is MurmurHash2, and `murmur64(data, seed)` is MurmurHash64A. Both take
`bytes` and an unsigned seed of the result's width, and return an unsigned integer. This module
selects the C implementations (bits.c) if available.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.node.system.compilation import USE_C

_FACTOR_32: Final = 0x5BD1E995
_FACTOR_64: Final = 0xC6A4A7935BD1E995
_MASK_32: Final = (1 << 32) - 1
_MASK_64: Final = (1 << 64) - 1


def _murmur32(data: bytes, seed: int) -> int:
    size = len(data)
    whole = size & ~3
    found = (seed ^ size) & _MASK_32
    for at in range(0, whole, 4):
        word = int.from_bytes(data[at : at + 4], "little") * _FACTOR_32 & _MASK_32
        word ^= word >> 24
        found = (found * _FACTOR_32 ^ word * _FACTOR_32) & _MASK_32
    if size > whole:
        found = (found ^ int.from_bytes(data[whole:], "little")) * _FACTOR_32 & _MASK_32
    found = (found ^ found >> 13) * _FACTOR_32 & _MASK_32
    return found ^ found >> 15


def _murmur64(data: bytes, seed: int) -> int:
    size = len(data)
    whole = size & ~7
    found = (seed ^ size * _FACTOR_64) & _MASK_64
    for at in range(0, whole, 8):
        word = int.from_bytes(data[at : at + 8], "little") * _FACTOR_64 & _MASK_64
        word ^= word >> 47
        found = (found ^ word * _FACTOR_64 & _MASK_64) * _FACTOR_64 & _MASK_64
    if size > whole:
        found = (found ^ int.from_bytes(data[whole:], "little")) * _FACTOR_64 & _MASK_64
    found = (found ^ found >> 47) * _FACTOR_64 & _MASK_64
    return found ^ found >> 47


murmur32: Callable[[bytes, int], int] = _murmur32
murmur64: Callable[[bytes, int], int] = _murmur64

if USE_C:
    from sentrio.node.native import bits

    murmur32 = bits.murmur32
    murmur64 = bits.murmur64
