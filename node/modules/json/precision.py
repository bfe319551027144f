"""Rounds arrays of numbers to the floating-point types of JSON.SET's option FPHA.

Redis stores such an array in binary form. Here it is text, which shrinks because each number gets
the fewest digits that identify it within its type.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.json.tree import Json, is_number

MAX_DIGITS: Final = 9  # this many decimal digits identify any 32-bit float


class FloatType(NamedTuple):
    """A binary floating-point format.

    ``bits`` is the width of its significand. All of its numbers are below ``2**max_exponent``.
    """

    name: str
    bits: int
    max_exponent: int

    def shorten(self, number: float) -> float:
        """Return the shortest decimal that rounds to the same value as ``number`` in this type.

        Raises ReplyError if the number is out of range.

        >>> FP16.shorten(math.pi), BF16.shorten(1 / 3), FP32.shorten(math.pi)
        (3.14, 0.334, 3.1415927)
        """
        if self is FP64:
            return float(number)
        limit = 2.0**self.max_exponent
        nearest = self._round(min(abs(number), limit))
        if nearest == limit:
            raise ReplyError(f"value out of range for {self.name}")
        decimals = (float(f"{nearest:.{places}e}") for places in range(MAX_DIGITS))
        return math.copysign(next(d for d in decimals if self._round(d) == nearest), number)

    def _round(self, number: float) -> float:
        min_exponent = 3 - self.max_exponent  # smaller numbers are subnormal
        unit = max(math.frexp(number)[1], min_exponent) - self.bits
        return math.ldexp(round(math.ldexp(number, -unit)), unit)

    def convert_arrays(self, value: Json) -> Json:
        """Return a value in which all arrays that hold only numbers have this precision."""
        if isinstance(value, dict):
            return {name: self.convert_arrays(child) for name, child in value.items()}
        if not isinstance(value, list):
            return value
        return list(map(self.shorten if all(map(is_number, value)) else self.convert_arrays, value))


BF16: Final = FloatType("BF16", 8, 128)
FP16: Final = FloatType("F16", 11, 16)
FP32: Final = FloatType("F32", 24, 128)
FP64: Final = FloatType("F64", 53, 1024)
FLOAT_TYPES: Final = {b"bf16": BF16, b"fp16": FP16, b"fp32": FP32, b"fp64": FP64}
