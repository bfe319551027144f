"""The format of compressed strings, and which strings get it."""

from __future__ import annotations

import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

from sentrio.node.structures.collection import expand
from sentrio.node.structures.compressed_string import (
    BLOCK_BYTES,
    CompressedString,
    compress,
    is_compressible,
)
from tests.support.samples.strings import COMPRESSED, PLAIN, make_noise


@pytest.mark.parametrize("name", COMPRESSED)
def test_a_string_and_each_of_its_ranges_come_back(name: str) -> None:
    plain = COMPRESSED[name]
    value = compress(plain)
    assert isinstance(value, CompressedString)
    assert (len(value), value.expand()) == (len(plain), plain)
    assert value.saving >= len(plain) // 5
    edges = {0, 1, len(plain) - 1, len(plain), BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1}
    for start, stop in itertools.combinations(sorted(edges), 2):
        part, offset = value.expand_range(start, stop)
        assert part[start - offset : stop - offset] == plain[start:stop]


@pytest.mark.parametrize("name", PLAIN)
def test_other_strings_stay_plain(name: str) -> None:
    assert compress(PLAIN[name]) is PLAIN[name]


def test_a_byte_is_read_by_expanding_one_block() -> None:
    value = compress(COMPRESSED["longest"])
    assert isinstance(value, CompressedString)
    for at in range(0, len(value), BLOCK_BYTES // 2):
        assert len(value.expand_range(at, at + 1)[0]) == BLOCK_BYTES


@pytest.mark.parametrize("size", [256, 3000, 100_000])
def test_noise_is_not_even_tried(size: int) -> None:
    assert not any(is_compressible(make_noise(size, seed)) for seed in range(100))


def test_a_string_is_compressed_without_regard_to_earlier_ones() -> None:
    page = COMPRESSED["beside-the-entry"]
    first = compress(page)
    assert compress(page) == first
    assert compress(COMPRESSED["longest"]) != first
    assert compress(page) == first


def test_threads_compress_and_expand_at_the_same_time() -> None:
    def come_back(plain: bytes) -> bool:
        return all(expand(compress(plain)) == plain for _ in range(20))

    pages = [b"%d" % number + COMPRESSED["longest"][1:] for number in range(8)]
    with ThreadPoolExecutor(len(pages)) as pool:
        assert all(pool.map(come_back, pages))
