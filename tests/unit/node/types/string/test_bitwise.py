"""Operations on the bits of strings, in C and in Python."""

from __future__ import annotations

import random
from typing import Any

import pytest

from sentrio.node.types.string import bitwise
from sentrio.node.types.string.bitwise import (
    AND,
    ANDOR,
    DIFF,
    DIFF1,
    NOT,
    ONE,
    OR,
    XOR,
    combine_bits,
)
from sentrio.node.types.string.hyperloglog import EMPTY, REGISTERS, HllEditor, locate
from tests.plugins.implementations import Implementation


@pytest.mark.parametrize(
    ("operation", "result"),
    [
        (AND, 0b0001),
        (OR, 0b1111),
        (XOR, 0b0111),
        # What Redis 8.2.3 returns.
        (DIFF, 0b0010),
        (DIFF1, 0b1100),
        (ANDOR, 0b0001),
        (ONE, 0b0110),
    ],
)
def test_operations(implementation: Implementation, operation: int, result: int) -> None:
    """Combine three sources of different lengths."""
    combine = implementation.choose(combine_bits, bitwise.PYTHON_FALLBACKS[1])
    sources: list[Any] = [bytes([0b0011]), bytes([0b1001, 0xFF]), bytes([0b1101])]
    combined = combine(operation, sources, 2)
    assert combined[0] == result
    assert combined[1] == (0 if operation in (AND, DIFF, ANDOR) else 0xFF)
    assert combine(NOT, [b"\x0f"], 1) == b"\xf0"


@pytest.mark.needs_c
def test_both_versions_are_equal() -> None:
    draw = random.Random(1)
    for _ in range(300):
        sources: list[Any] = [
            draw.randbytes(draw.choice([0, 1, 7, 8, 9, 100, 9000]))
            for _ in range(draw.randint(1, 4))
        ]
        sources[0] = bytearray(sources[0])
        length = max(map(len, sources))
        operation = draw.choice([AND, OR, XOR, ONE, *([DIFF, DIFF1, ANDOR] * (len(sources) > 1))])
        fast = combine_bits(operation, sources, length)
        assert bitwise.PYTHON_FALLBACKS[1](operation, sources, length) == fast
        start, stop = sorted(draw.choices(range(length + 2), k=2))
        assert bitwise.PYTHON_FALLBACKS[0](fast, start, stop) == bitwise.count_bits(
            fast, start, stop
        )
        assert bitwise.PYTHON_FALLBACKS[2](fast) == bitwise.locate_element(fast)
    dense = bytearray(12304), bytearray(12304)
    for number in range(30_000):
        element = b"%d" % number
        assert bitwise.add_dense(dense[0], element) == bitwise.PYTHON_FALLBACKS[3](
            dense[1], element
        )
    assert dense[0] == dense[1]
    for head in (b"", b"HYLL", b"HYLL\0", b"HYLL\1", b"HYLL\2", b"HYLD\1"):
        for size in (4, 15, 16, 100, 12304):
            value = head.ljust(size, b"\x7f")
            assert bitwise.PYTHON_FALLBACKS[4](value) == bitwise.read_estimate(value)
            outdated = value[:15] + b"\x80" + value[16:]
            assert bitwise.PYTHON_FALLBACKS[4](outdated) == bitwise.read_estimate(
                bytearray(outdated)
            )


@pytest.mark.needs_c
@pytest.mark.parametrize("count", [0, 5, 300, 5000])
def test_registers_are_read_alike(count: int) -> None:
    """From sparse and dense HyperLogLogs, and from damaged ones."""
    draw = random.Random(count)
    editor = HllEditor(EMPTY, 3000)
    for number in range(count):
        editor.update_register(*locate(b"%d" % number))
    whole = bytes(editor.value)
    at = draw.randrange(16, len(whole))
    for value in (whole, whole[:-1], whole + b"\x80", whole[:at] + b"\x41" + whole[at + 1 :]):
        assert bitwise.count_registers(value, False) == bitwise.PYTHON_FALLBACKS[6](value, False)
        fast = bytearray(draw.choices(range(3), k=REGISTERS))
        slow = fast.copy()
        is_valid = bitwise.merge_registers(fast, value)
        assert is_valid == bitwise.PYTHON_FALLBACKS[5](slow, value)
        assert is_valid or value is not whole
        if is_valid:
            assert fast == slow
            assert bitwise.count_registers(fast, True) == bitwise.PYTHON_FALLBACKS[6](slow, True)
