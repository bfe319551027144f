"""The checksum of RDB files and DUMP payloads: CRC-64/Jones, reflected, with initial value 0.

The C extension (``formats/crc64.h``) computes it. The fallback is the library anycrc.
"""

from __future__ import annotations

from collections.abc import Callable

from sentrio.node.system.compilation import USE_C

_update: Callable[[bytes, int], int]
if USE_C:
    from sentrio.node.native import bits

    _update = bits.checksum
else:
    import anycrc

    _update = anycrc.Model("CRC64-REDIS").calc


def crc64(data: bytes, crc: int = 0) -> int:
    """Return the checksum of ``data``, continuing from the checksum ``crc`` of preceding data.

    >>> hex(crc64(b"6789", crc64(b"12345")))
    '0xe9c6d914c4b8d9ca'
    """
    return _update(data, crc)
