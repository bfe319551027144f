"""The values of expressions, and the conversions between their types."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, TypeAlias

from sentrio.node.module_api import ReplyError, parse_float

Value: TypeAlias = "bytes | float | tuple[Value, ...] | None"
Properties: TypeAlias = Mapping[bytes, Value]

MAX_INTEGER: Final = 2.0**63


def to_number(value: Value) -> float | None:
    """Convert a number or a numeric string to a float. Return None for any other value."""
    if isinstance(value, float):
        return value
    return parse_float(value) if isinstance(value, bytes) else None


def format_number(number: float) -> bytes:
    """Return all digits of an integer, and 12 significant digits of other numbers.

    >>> format_number(1e15), format_number(2 / 3)
    (b'1000000000000000', b'0.666666666667')
    """
    return (b"%d" if number.is_integer() and abs(number) < MAX_INTEGER else b"%.12g") % number


def to_string(value: Value) -> bytes:
    """Convert a string or number to bytes. Return empty bytes for any other value."""
    if isinstance(value, float):
        return format_number(value)
    return value if isinstance(value, bytes) else b""


def require_string(function: str, value: Value) -> bytes:
    """Return an argument of a function, or raise ReplyError unless it is a string."""
    if not isinstance(value, bytes):
        raise ReplyError(
            f"Invalid type for an argument in function '{function}': expected a string"
        )
    return value


def are_equal(left: Value, right: Value) -> bool:
    """Return whether two values are equal. If either is a number, compare them as numbers."""
    if isinstance(left, float) or isinstance(right, float):
        return to_number(left) == to_number(right)
    return left == right


def compare(left: Value, right: Value) -> int:
    """Compare two values, and return -1, 0 or 1. Null is less than any other value.

    Raises ReplyError if a number is compared with a value that is not numeric.
    """
    if left is None or right is None:
        return (left is not None) - (right is not None)
    if isinstance(left, tuple) and isinstance(right, tuple):
        return compare(left[0] if left else None, right[0] if right else None)
    if not (isinstance(left, float) or isinstance(right, float)):
        left, right = to_string(left), to_string(right)
        return (left > right) - (left < right)
    left, right = to_number(left), to_number(right)
    if left is None or right is None:
        raise ReplyError("Error converting string to number")
    return (left > right) - (left < right)
