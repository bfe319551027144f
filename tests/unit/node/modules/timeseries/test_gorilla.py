"""The compression of chunks."""

from __future__ import annotations

import random
import struct

import pytest

from sentrio.node.modules.timeseries.chunks import MAX_TIMESTAMP
from sentrio.node.modules.timeseries.gorilla import GorillaChunk, load_gorilla_chunk


def to_bits(value: float) -> int:
    return int.from_bytes(struct.pack("<d", value), "little", signed=True)


def test_the_stream_has_the_layout_of_redis() -> None:
    chunk = GorillaChunk(64)
    for timestamp, value in [(100, 2.0), (110, 2.0), (120, 3.0), (30_120, 2.0), (30_121, 2.0)]:
        chunk.append(timestamp, to_bits(value))
    codes = [  # each with its lowest bit first
        *("10", "01010", "0"),  # the interval grows by 10, and the value stays
        *("0", "11", "00110", "000000", "1"),  # a window of one bit, after 12 zeros
        *("111110", f"{29_990:032b}"[::-1], "10", "1"),  # the same window
        *("111110", f"{-29_999 % 2**32:032b}"[::-1], "0"),
    ]
    stream = f"{int.from_bytes(chunk.get_stream(), 'little'):0{chunk.size_bits}b}"
    assert stream[::-1] == "".join(codes)


@pytest.mark.parametrize("seed", range(20))
def test_any_samples_survive_and_a_loaded_chunk_continues(seed: int) -> None:
    draw = random.Random(seed)
    samples = [(draw.getrandbits(seed), 0)]
    while len(samples) < 150:
        at, bits = samples[-1]
        flips = draw.getrandbits(draw.randrange(65)) << draw.choice([0, draw.randrange(64)])
        step = 1 + draw.getrandbits(draw.choice([0, 4, 5, 8, 11, 15, 32, 33, 55]))
        samples.append((at + step, ((bits ^ flips) + 2**63) % 2**64 - 2**63))
    samples += [(MAX_TIMESTAMP - 1, -1), (MAX_TIMESTAMP, 0)]
    chunk = GorillaChunk(4096)
    assert all(chunk.append(*sample) for sample in samples[:70])
    with_garbage = int.from_bytes(chunk.get_stream(), "little") | 31 << int(chunk.size_bits)
    data = with_garbage.to_bytes(4096, "little")
    loaded = load_gorilla_chunk(70, chunk.size_bits, chunk.first, chunk.first_value, data)
    assert all(each.append(*sample) for sample in samples[70:] for each in (chunk, loaded))
    assert list(struct.iter_unpack("<qq", loaded.decode())) == samples
    assert loaded.get_stream() == chunk.get_stream()


def test_a_full_chunk_refuses_a_sample_and_stays_intact() -> None:
    chunk = GorillaChunk(48)
    kept = [n for n in range(99) if n == chunk.count and chunk.append(n, to_bits(n / 7))]
    assert 40 < len(chunk.get_stream()) <= 48
    assert list(struct.iter_unpack("<qd", chunk.decode())) == [(n, n / 7) for n in kept]
