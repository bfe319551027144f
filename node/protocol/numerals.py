"""Formatting of numbers as text."""

# Compiled by mypyc.
from __future__ import annotations

from librt.strings import BytesWriter
from mypy_extensions import i64

from sentrio.node.protocol.number import DIGITS, PADDED_DIGITS


def write_number(out: BytesWriter, number: i64) -> None:
    """Write a number in decimal, three digits at a time."""
    if number < 0:
        out.write(b"-")
        number = -number
    if number < 1000:
        out.write(DIGITS[number])
    else:
        write_number(out, number // 1000)
        out.write(PADDED_DIGITS[number % 1000])


def human_size(count: int) -> str:
    """Format a number of bytes as INFO does: 512B, 1.50K, 20.00M."""
    if count < 1024:
        return f"{count}B"
    size = float(count)
    for unit in "KMGTP":
        size /= 1024
        if size < 1024:
            return f"{size:.2f}{unit}"
    return f"{count}B"
