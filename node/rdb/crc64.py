"""The checksum of RDB files and DUMP payloads: CRC-64 by Jones, reflected, with initial value 0.

With a compiler it is computed in C (``formats/crc64.h``), four times as fast as by crcmod, which
computes it otherwise.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from crcmod import mkCrcFun

from sentrio.node.system.compilation import USE_C

POLYNOMIAL: Final = 0x1AD93D23594C935A9

_update: Callable[..., int] = mkCrcFun(POLYNOMIAL, initCrc=0, rev=True, xorOut=0)

if USE_C:
    from sentrio.node.native import bits

    _update = bits.checksum


def crc64(data: bytes, crc: int = 0) -> int:
    """Return the checksum of data that follow data with the checksum ``crc``."""
    return _update(data, crc)
