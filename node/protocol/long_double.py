"""The x87 `long double` arithmetic of INCRBYFLOAT and HINCRBYFLOAT, done with integers.

Redis computes with the 80-bit format of x86-64, which has a 64-bit mantissa and a 15-bit exponent.
Redis prints 17 decimals, so its results can be reproduced only by rounding in the same way: each
operand is rounded to 64 bits when it is read, and so is the sum, with ties to even.

A number is a pair (mantissa, exponent) with the value mantissa * 2**exponent; the mantissa is a
signed integer. Infinities are (1, INFINITE) and (-1, INFINITE). The sign of zero is not kept, since
the output never shows it.
"""

# Compiled by mypyc.
import re
from collections.abc import Callable
from typing import Final

from sentrio.node.system.compilation import USE_C

LongDouble = tuple[int, int]

MANTISSA_BITS: Final = 64
MIN_EXPONENT: Final = -16445
"""The exponent of the last mantissa bit of the smallest numbers (denormals)."""
MAX_TOP: Final = 16384
"""Numbers of 2**MAX_TOP or more are infinite."""
INFINITE: Final = 1 << 20
MAX_FINITE: Final = (1 << MANTISSA_BITS) - 1, MAX_TOP - MANTISSA_BITS
"""The largest finite number."""
MAX_TEXT_BYTES: Final = 5 * 1024
"""Texts of this length or more are not accepted (`string2ld` copies into a buffer of this size)."""

DECIMAL: Final = re.compile(rb"([+-]?)(?:([0-9]+)\.?([0-9]*)|\.([0-9]+))(?:[eE]([+-]?[0-9]+))?")
HEXADECIMAL: Final = re.compile(
    rb"([+-]?)0[xX](?:([0-9a-fA-F]+)\.?([0-9a-fA-F]*)|\.([0-9a-fA-F]+))(?:[pP]([+-]?[0-9]+))?"
)
INFINITIES: Final = frozenset((b"inf", b"infinity"))
MIN_MAGNITUDE: Final = -4960
MAX_MAGNITUDE: Final = 4940
"""A number whose power of ten is outside MIN_MAGNITUDE to MAX_MAGNITUDE is certainly out of range.
Within these bounds, the range is checked after the number has been rounded.
"""

EXPONENT_CLAMP: Final = 100_000
"""Parsed exponents are clamped to this value. It is so large that no mantissa of an accepted length
can bring the number back into range.
"""

SCALE: Final = 10**17
SPLIT_THRESHOLD: Final = 10**4000
"""Integers from this size on are formatted in two parts.

Python refuses to format more than 4300 digits at once, and a long double can have 4933.
"""


def parse_long_double(text: bytes) -> LongDouble | None:
    """Parse all of ``text`` as strtold does. Return None if Redis's `string2ld` rejects it.

    Infinities are accepted. NaN is invalid, and so are finite numbers that round to infinity and
    nonzero numbers that round to zero.
    """
    negative = text[:1] == b"-"
    whole, _, fraction = (text[1:] if negative else text).partition(b".")
    digits = whole + fraction
    if len(digits) < 20 and digits.isdigit():
        # The usual case: a short number without an exponent.
        number = int(digits)
        if number == 0:
            return 0, 0
        rounded = _divide(number, 10 ** len(fraction)) if fraction else (number, 0)
        return (-rounded[0] if negative else rounded[0]), rounded[1]
    return _parse_any(text)


def _parse_any(text: bytes) -> LongDouble | None:
    """Parse a number in any notation, as `parse_long_double` does."""
    if len(text) >= MAX_TEXT_BYTES:
        return None
    match = DECIMAL.fullmatch(text)
    if match is not None:
        sign, whole, fraction, bare, power = match.groups()
        if bare is not None:
            whole, fraction = b"", bare
        digits = (whole + fraction).lstrip(b"0")
        if not digits:
            return 0, 0
        exponent = _clamp(power) - len(fraction)
        magnitude = len(digits) + exponent
        if magnitude < MIN_MAGNITUDE or magnitude > MAX_MAGNITUDE:
            return None
        # Convert the digits in chunks, because Python limits one int() call to 4300 digits.
        number = 0
        for start in range(0, len(digits), 4000):
            part = digits[start : start + 4000]
            number = number * 10 ** len(part) + int(part)
        if exponent >= 0:
            rounded = _round(number * 10**exponent, 0, False)
        else:
            rounded = _divide(number, 10**-exponent)
    else:
        match = HEXADECIMAL.fullmatch(text)
        if match is None:
            return _parse_infinity(text)
        sign, whole, fraction, bare, power = match.groups()
        if bare is not None:
            whole, fraction = b"", bare
        number = int(whole + fraction, 16)
        if number == 0:
            return 0, 0
        rounded = _round(number, _clamp(power) - 4 * len(fraction), False)
    mantissa, exponent = rounded
    if mantissa == 0 or exponent == INFINITE:
        return None
    return (-mantissa if sign == b"-" else mantissa), exponent


def _parse_infinity(text: bytes) -> LongDouble | None:
    bare = text[1:] if text[:1] in (b"+", b"-") else text
    if bare.lower() in INFINITIES:
        return (-1 if text[:1] == b"-" else 1), INFINITE
    return None


def _clamp(power: bytes | None) -> int:
    """Return an exponent's value, limited to EXPONENT_CLAMP in magnitude."""
    if power is None:
        return 0
    if len(power.lstrip(b"+-0")) > 6:
        return -EXPONENT_CLAMP if power[:1] == b"-" else EXPONENT_CLAMP
    return max(-EXPONENT_CLAMP, min(EXPONENT_CLAMP, int(power)))


def _round(mantissa: int, exponent: int, sticky: bool) -> LongDouble:
    """Round mantissa * 2**exponent, for a mantissa >= 0, to the 80-bit format.

    `sticky` means that nonzero lower bits have been cut off, so the true value is slightly larger.
    The mantissa must then have more than 64 bits, or reach below MIN_EXPONENT.
    """
    if mantissa == 0:
        return 0, 0
    top = mantissa.bit_length() + exponent
    last = max(top - MANTISSA_BITS, MIN_EXPONENT)
    drop = last - exponent
    if drop > 0:
        if drop > mantissa.bit_length() + 1:
            return 0, 0
        rest = mantissa & ((1 << drop) - 1)
        half = 1 << (drop - 1)
        mantissa >>= drop
        exponent = last
        if rest > half or (rest == half and (sticky or mantissa & 1)):
            mantissa += 1
            if mantissa >> MANTISSA_BITS:
                mantissa >>= 1
                exponent += 1
        if mantissa == 0:
            return 0, 0
        top = mantissa.bit_length() + exponent
    if top > MAX_TOP:
        return 1, INFINITE
    return mantissa, exponent


def _divide(numerator: int, denominator: int) -> LongDouble:
    """Return the rounded quotient of two positive integers."""
    shift = max(0, MANTISSA_BITS + 2 + denominator.bit_length() - numerator.bit_length())
    quotient, rest = divmod(numerator << shift, denominator)
    return _round(quotient, -shift, rest != 0)


def add(a: LongDouble, b: LongDouble) -> LongDouble:
    """Return the rounded sum. Raises OverflowError if it is infinite or not a number."""
    exponent = min(a[1], b[1])
    if a[1] == INFINITE or b[1] == INFINITE:
        raise OverflowError("increment would produce NaN or Infinity")
    total = (a[0] << (a[1] - exponent)) + (b[0] << (b[1] - exponent))
    mantissa, exponent = _round(abs(total), exponent, False)
    if exponent == INFINITE:
        raise OverflowError("increment would produce NaN or Infinity")
    return (-mantissa if total < 0 else mantissa), exponent


def compare(a: LongDouble, b: LongDouble) -> int:
    """Return a number below 0 if a < b, above 0 if a > b, and otherwise 0."""
    exponent = min(a[1], b[1])
    return (a[0] << (a[1] - exponent)) - (b[0] << (b[1] - exponent))


def format_long_double(number: LongDouble) -> bytes:
    """Format a finite number with up to 17 decimals, like Redis's `ld2string` in human mode."""
    mantissa, exponent = number
    scaled = abs(mantissa) * SCALE
    if exponent >= 0:
        scaled <<= exponent
    elif -exponent > scaled.bit_length() + 1:
        return b"0"
    else:
        half = 1 << (-exponent - 1)
        rest = scaled & ((1 << -exponent) - 1)
        scaled >>= -exponent
        if rest > half or (rest == half and scaled & 1):
            scaled += 1
    whole, fraction = divmod(scaled, SCALE)
    text = _print(whole)
    if fraction:
        text += (b".%017d" % fraction).rstrip(b"0")
    elif not whole:
        return b"0"
    return b"-" + text if mantissa < 0 else text


def _print(number: int) -> bytes:
    """Return the decimal digits of an integer that may exceed Python's limit for one conversion."""
    if number < SPLIT_THRESHOLD:
        return b"%d" % number
    high, low = divmod(number, SPLIT_THRESHOLD)
    return b"%d%04000d" % (high, low)


def add_long_double(a: bytes, b: bytes) -> bytes:
    """Add two numbers that are given as strings, and format the sum as INCRBYFLOAT does.

    Raises ValueError if a string is not a number, and OverflowError if the sum is not finite.
    """
    total = add_decimals(a, b)
    if total is not None:
        return total
    x = parse_long_double(a)
    y = parse_long_double(b)
    if x is None or y is None:
        raise ValueError("value is not a valid float")
    return format_long_double(add(x, y))


def _add_nothing(a: bytes, b: bytes) -> bytes | None:
    return None


# A fast path for `add_long_double` that uses the processor's `long double`. It returns None if the
# processor has another format, or if either argument is not a short decimal without an exponent.
add_decimals: Callable[[bytes, bytes], bytes | None] = _add_nothing

if USE_C:
    from sentrio.node.native import bits

    add_decimals = bits.add_decimals
