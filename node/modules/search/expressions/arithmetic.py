"""Numeric operators and functions. As in C, they return infinity or NaN instead of raising."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

import numpy as np

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.expressions.values import Value, to_number

EARTH_RADIUS_METERS: Final = 6372797.560856
MAX_LATITUDE: Final = 85.05112878
OPERATORS: Final[dict[bytes, np.ufunc]] = {
    b"+": np.add,
    b"-": np.subtract,
    b"*": np.multiply,
    b"/": np.divide,
    b"%": np.fmod,
    b"^": np.float_power,  # calls C's pow on every processor, whereas np.power may approximate it
}
FUNCTIONS: Final[dict[bytes, np.ufunc]] = {
    b"abs": np.abs,
    b"ceil": np.ceil,
    b"exp": np.exp,
    b"floor": np.floor,
    b"log": np.log,
    b"log2": np.log2,
    b"sqrt": np.sqrt,
}


def make_operator(function: np.ufunc) -> Callable[[Value, Value], Value]:
    """Wrap a numpy function of two numbers, so that it raises ReplyError for non-numeric values."""

    def apply(left: Value, right: Value) -> Value:
        left, right = to_number(left), to_number(right)
        if left is None or right is None:
            raise ReplyError("Could not convert value to a number")
        with np.errstate(all="ignore"):
            return float(function(left, right))

    return apply


def make_function(function: np.ufunc) -> Callable[[Value], Value]:
    """Wrap a numpy function of one number, so that it returns NaN for non-numeric values."""

    def apply(value: Value) -> Value:
        number = to_number(value)
        with np.errstate(all="ignore"):
            return math.nan if number is None else float(function(number))

    return apply


def measure_distance(
    first: Value, second: Value, third: Value = None, fourth: Value = None
) -> Value:
    """Return the meters between two points, each ``"longitude,latitude"`` or two numbers."""
    parts: list[Value] = []
    for value in (first, second, third, fourth):
        parts += value.replace(b",", b" ").split(None, 2) if isinstance(value, bytes) else [value]
    degrees = [number for part in parts if (number := to_number(part)) is not None]
    if len(degrees) != 4 or not (_is_point(*degrees[:2]) and _is_point(*degrees[2:])):
        return math.nan
    x1, y1, x2, y2 = map(math.radians, degrees)
    haversine = math.sin((y2 - y1) / 2) ** 2
    haversine += math.cos(y1) * math.cos(y2) * math.sin((x2 - x1) / 2) ** 2
    return round(2 * EARTH_RADIUS_METERS * math.asin(math.sqrt(min(haversine, 1))), 2)


def _is_point(longitude: float, latitude: float) -> bool:
    return abs(longitude) <= 180 and abs(latitude) <= MAX_LATITUDE
