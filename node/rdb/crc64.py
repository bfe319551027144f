"""The checksum of RDB files and DUMP payloads: CRC-64/Jones, reflected, with initial value 0.

The C extension (``formats/crc64.h``) is at least four times as fast as the fallback, crcmod.
"""

# Compiled by mypyc.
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
    """Return the checksum of ``data``, continuing from the checksum ``crc`` of preceding data.

    >>> hex(crc64(b"6789", crc64(b"12345")))
    '0xe9c6d914c4b8d9ca'
    """
    return _update(data, crc)
