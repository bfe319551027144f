"""Reduces the samples that several series have at each timestamp to one (GROUPBY ... REDUCE)."""

# Compiled by mypyc.
from __future__ import annotations

import math
from heapq import heapify, heappop, heapreplace
from typing import Final

from librt.strings import BytesWriter, read_f64_le, read_i64_le, write_f64_le, write_i64_le

from sentrio.node.modules.timeseries.aggregators import Accumulator, is_count
from sentrio.node.modules.timeseries.chunks import SAMPLE_BYTES

SAMPLES_PER_STEP: Final = 1000


class GroupReducer:
    """Merges blocks in steps, so that the caller can serve other clients in between.

    The samples of all blocks ascend, or all descend if ``is_reversed`` is set. The values at one
    timestamp are reduced in the order of the blocks, so rounding does not depend on the shards.
    """

    def __init__(self, blocks: list[bytes], kind: int, is_reversed: bool, limit: int) -> None:
        self._blocks = blocks
        self._sign = -1 if is_reversed else 1
        self._remaining = limit
        self._state = Accumulator(kind)
        # The next sample of each block: its timestamp times the sign, the block, and its offset.
        self._heap: list[tuple[int, int, int]] = [
            (self._sign * int(read_i64_le(block, 0)), number, 0)
            for number, block in enumerate(blocks)
            if block
        ]
        heapify(self._heap)

    def step(self) -> bytes:
        """Return a block with the next reduced samples, which is empty at the end."""
        out = BytesWriter()
        state, heap = self._state, self._heap
        taken = 0
        while heap and self._remaining > 0 and taken < SAMPLES_PER_STEP:
            position = heap[0][0]
            state.begin(0, 0)
            while heap and heap[0][0] == position:
                state.add(0, self._take())
                taken += 1
            has_value = state.count > 0 or is_count(state.kind)
            write_i64_le(out, self._sign * position)
            write_f64_le(out, state.finish(0, math.nan) if has_value else math.nan)
            self._remaining -= 1
        return out.getvalue()

    def _take(self) -> float:
        """Return the value of the heap's first sample, and advance within its block."""
        _, number, at = self._heap[0]
        block = self._blocks[number]
        following = at + SAMPLE_BYTES
        if following < len(block):
            position = self._sign * int(read_i64_le(block, following))
            heapreplace(self._heap, (position, number, following))
        else:
            heappop(self._heap)
        return read_f64_le(block, at + 8)
