"""Measured error rates stay within those that were requested."""

from __future__ import annotations

import random
from collections import Counter
from typing import Any, Final

import pytest

from sentrio.node.modules.probabilistic.bloom import BloomLayer
from tests.support.engine.inprocess import LocalClient

PROBES: Final = 20_000


def measure_rate(client: LocalClient, family: str, count: int) -> float:
    """Check that a filter has the items below ``count``, and return its false-positive rate."""
    assert client(f"{family}.MEXISTS", "k", *range(count)) == [1] * count
    found: Any = client(f"{family}.MEXISTS", "k", *range(count, count + PROBES))
    return float(sum(found)) / PROBES


@pytest.mark.slow
@pytest.mark.parametrize("error", [0.1, 0.01, 0.002])
@pytest.mark.parametrize("capacity", [3500, 500], ids=["one layer", "three layers"])
def test_a_full_bloom_filter(client: LocalClient, error: float, capacity: int) -> None:
    client("BF.INSERT", "k", "ERROR", error, "CAPACITY", capacity, "ITEMS", *range(3500))
    assert error / 4 < measure_rate(client, "BF", 3500) <= error


def test_a_full_nonscaling_bloom_filter(client: LocalClient) -> None:
    """Such a filter has no reserve, so the measurement scatters around the requested rate."""
    client("BF.INSERT", "k", "ERROR", 0.05, "CAPACITY", 3500, "NONSCALING", "ITEMS", *range(3500))
    assert measure_rate(client, "BF", 3500) == pytest.approx(0.05, rel=0.1)


@pytest.mark.parametrize("bucket_size", [2, 4])
def test_a_cuckoo_filter(client: LocalClient, bucket_size: int) -> None:
    client("CF.RESERVE", "k", 4096, "BUCKETSIZE", bucket_size, "MAXITERATIONS", 500)
    client("CF.INSERT", "k", "ITEMS", *range(3000))
    assert 0 < measure_rate(client, "CF", 3000) <= 2 * bucket_size / 255


def test_a_sketch(client: LocalClient) -> None:
    draw = random.Random(1)
    counts = Counter({item: int(draw.paretovariate(1.2)) for item in range(2000)})
    client("CMS.INITBYPROB", "k", 0.005, 0.01)
    client("CMS.INCRBY", "k", *(word for pair in counts.items() for word in pair))
    found: Any = client("CMS.QUERY", "k", *counts)
    excesses = [estimate - count for estimate, count in zip(found, counts.values(), strict=True)]
    assert min(excesses) >= 0
    assert sum(excess > 0.005 * counts.total() for excess in excesses) <= 0.01 * len(counts)


def test_probing_equals_unsigned_64_bit_arithmetic() -> None:
    draw = random.Random(1)
    for _ in range(300):
        layer = BloomLayer(1, 0.001, 14.0, 0, bytearray(8 * draw.randint(1, 40)))
        first, second = (draw.choice([draw.getrandbits(64), 2**64 - 1, 2**32 - 1]) for _ in "12")
        layer.probe(first, second, True, None)
        bits = {(first + i * second) % 2**64 % (8 * len(layer.data)) for i in range(layer.hashes)}
        assert int.from_bytes(layer.data, "little") == sum(1 << bit for bit in bits)
