"""The checksums of small text files."""

from __future__ import annotations

import pytest

from sentrio.node.system.checksums import COMMENT_SEAL, ChecksumError

CONTENT = b"file appendonly.aof.1.incr.aof seq 1 type i\n"
SEALED = COMMENT_SEAL.add(CONTENT)


def test_content_is_returned_with_or_without_a_checksum() -> None:
    assert COMMENT_SEAL.check(SEALED) == COMMENT_SEAL.check(CONTENT) == CONTENT


def test_every_flipped_bit_is_found() -> None:
    for at in range(len(SEALED)):
        for bit in range(8):
            damaged = bytearray(SEALED)
            damaged[at] ^= 1 << bit
            with pytest.raises(ChecksumError):
                COMMENT_SEAL.check(bytes(damaged))


def test_truncation_and_zeros_are_found() -> None:
    for cut in range(1, len(SEALED)):
        for damaged in (SEALED[:cut], bytes(cut) + SEALED[cut:]):
            with pytest.raises(ChecksumError):
                COMMENT_SEAL.check(damaged)
