"""Both implementations of MurmurHash give the verification values of its author's SMHasher."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from sentrio.node.structures import murmur


@pytest.mark.parametrize(
    ("function", "width", "expected"),
    [
        (murmur.murmur32, 4, 0x27864C1E),
        (murmur._murmur32, 4, 0x27864C1E),
        (murmur.murmur64, 8, 0x1F0D3804),
        (murmur._murmur64, 8, 0x1F0D3804),
    ],
)
def test_verification_value(
    function: Callable[[bytes, int], int], width: int, expected: int
) -> None:
    hashes = [function(bytes(range(size)), 256 - size) for size in range(256)]
    joined = b"".join(each.to_bytes(width, "little") for each in hashes)
    assert function(joined, 0) & 0xFFFFFFFF == expected
