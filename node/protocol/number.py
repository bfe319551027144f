"""Numbers as Redis parses and prints them: 64-bit integers and doubles.

Parsing is stricter than Python's, since a number that Redis refuses must be refused, and a double
must print exactly as Redis 7.2 prints it. See `long_double` for the arithmetic of INCRBYFLOAT.
"""

# Compiled by mypyc with -O2.
import re
from math import inf, nan
from typing import Final

from mypy_extensions import i64

MIN_INTEGER: Final = -(1 << 63)
MAX_INTEGER: Final = (1 << 63) - 1


# The numbers below 1000, without and with leading zeros.
DIGITS: Final = [b"%d" % number for number in range(1000)]
PADDED_DIGITS: Final = [b"%03d" % number for number in range(1000)]
# Lookup tables for the digits after the decimal point, in groups of three. The first group includes
# the point, and the last group has no trailing zeros. A group that is both first and last
# (`_ONLY_DECIMALS`) has the point and no trailing zeros.
_FIRST_DECIMALS: Final = [b"." + digits for digits in PADDED_DIGITS]
_LAST_DECIMALS: Final = [digits.rstrip(b"0") for digits in PADDED_DIGITS]
_ONLY_DECIMALS: Final = [b"." + digits for digits in _LAST_DECIMALS]


def fits_integer(number: int) -> bool:
    """Return whether a number fits into a signed 64-bit integer."""
    # Test a smaller range first. To compare with a number of more than 62 bits, compiled code must
    # allocate objects for both operands.
    return -(1 << 61) < number < 1 << 61 or MIN_INTEGER <= number <= MAX_INTEGER


def parse_integer(text: bytes) -> int | None:
    """Parse a 64-bit signed integer. Return None if ``text`` is not a valid integer.

    As strict as `string2ll`: only digits, without a plus sign, spaces, leading zeros or
    underscores. A minus sign may precede a number other than zero.

    >>> parse_integer(b"-12"), parse_integer(b"012"), parse_integer(b"+1")
    (-12, None, None)
    """
    return to_integer(text) if is_integer(text) else None


def convert_integer(text: bytes) -> int:
    """Return ``int(text)``, but faster in compiled code. Raises ValueError.

    >>> convert_integer(b"-12"), convert_integer(b"012")
    (-12, 12)
    """
    return to_integer(text) if is_integer(text) else int(text)


def to_integer(text: bytes) -> int:
    """Convert ``text`` to an integer. `is_integer` must have accepted it."""
    length: i64 = len(text)
    if length > 18:
        return int(text)
    at: i64 = 1 if text[0] == 45 else 0
    number: i64 = 0
    while at < length:
        number = number * 10 + text[at] - 48
        at += 1
    return -number if text[0] == 45 else number


def is_integer(text: bytes) -> bool:
    """Return whether `parse_integer` accepts ``text``."""
    length: i64 = len(text)
    if length == 0 or length > 20:
        return False
    at: i64 = 0
    first: i64 = text[0]
    if first == 45:
        if length == 1:
            return False
        at = 1
        first = text[1]
    if first <= 48 or first > 57:
        return first == 48 and length == 1
    while at < length:
        digit: i64 = text[at]
        if digit < 48 or digit > 57:
            return False
        at += 1
    return length < 19 or MIN_INTEGER <= int(text) <= MAX_INTEGER


def format_integer(number: i64) -> bytes:
    """Format a 64-bit integer."""
    if 0 <= number < 1000:
        return DIGITS[number]
    large: int = number  # mypyc formats an `int` faster than an `i64`
    return b"%d" % large


_POWERS: Final = [10.0**places for places in range(18)]
_MAX_EXACT_INTEGER: Final = 9007199254740992  # 2**53


def parse_decimal(text: bytes) -> float:
    """Parse a decimal without an exponent, of up to about 16 digits. Return NaN otherwise.

    The digits and the power of ten that divides them are both exact as doubles, so a single
    division gives the correctly rounded result.
    """
    length: i64 = len(text)
    if length == 0 or length > 18:
        return nan
    at: i64 = 1 if text[0] == 45 else 0
    number: i64 = 0
    digits: i64 = 0
    before: i64 = -1  # digits before the point
    while at < length:
        byte: i64 = text[at]
        if 48 <= byte <= 57:
            number = number * 10 + byte - 48
            digits += 1
        elif byte == 46 and before < 0:
            before = digits
        else:
            return nan
        at += 1
    if digits == 0 or number > _MAX_EXACT_INTEGER:
        return nan
    result = float(number)
    if before >= 0:
        result /= _POWERS[digits - before]
    return -result if text[0] == 45 else result


def is_decimal(text: bytes) -> bool:
    """Return whether ``text`` is a short number without an exponent, such as ``-1.5``."""
    number = parse_decimal(text)
    return number == number


def to_double(text: bytes) -> float:
    """Parse a double like ``float``, but faster. Raises ValueError for invalid input."""
    number = parse_decimal(text)
    return number if number == number else float(text)


HEX_FLOAT: Final = re.compile(
    rb"[+-]?0[xX](?:[0-9a-fA-F]+\.?[0-9a-fA-F]*|\.[0-9a-fA-F]+)(?:[pP][+-]?[0-9]+)?"
)
"""The hexadecimal notation of strtod; `float.fromhex` would also accept spaces and a missing 0x."""


def parse_float(text: bytes) -> float | None:
    """Parse all of ``text`` as strtod does. Return None if it is invalid.

    Accepts decimal and hexadecimal notation, and infinities in upper or lower case. Refuses NaN, an
    empty string, surrounding spaces, finite numbers that overflow a double, and nonzero numbers
    that underflow to zero (`getDoubleFromObject`).

    >>> parse_float(b"1e3"), parse_float(b"-inf"), parse_float(b"nan")
    (1000.0, -inf, None)
    """
    number = parse_decimal(text)
    if number == number:
        return number
    try:
        number = float(text)
    except ValueError:
        return _parse_hex_float(text)
    if text[0] <= 32 or text[-1] <= 32 or b"_" in text or number != number:
        return None
    if number == 0.0:
        # A mantissa other than zero means that the number has underflowed.
        mantissa = text.lower().partition(b"e")[0]
        if mantissa.strip(b"+-0."):
            return None
    elif (number == inf or number == -inf) and b"n" not in text and b"N" not in text:
        return None
    return number


def _parse_hex_float(text: bytes) -> float | None:
    if HEX_FLOAT.fullmatch(text) is None:
        return None
    try:
        number = float.fromhex(text.decode("ascii"))
    except OverflowError:
        return None
    if number == 0.0 and text.lower().partition(b"p")[0].strip(b"+-0x."):
        return None
    return number


LEADING_SPACE: Final = b" \t\n\v\f\r"


def parse_bound(text: bytes) -> tuple[float, bool] | None:
    """Parse a bound of a score range into (score, is exclusive). Return None if it is invalid.

    A bound is a number after an optional "(". Redis parses the number with strtod and no further
    checks. So leading white space is allowed, an empty string is zero, and a number out of a
    double's range becomes infinite or zero.
    """
    exclusive = len(text) > 0 and text[0] == 40  # "("
    if exclusive:
        text = text[1:]
    number = parse_decimal(text)
    if number == number:
        return number, exclusive
    if text in (b"-inf", b"+inf"):
        return -inf if text[0] == 45 else inf, exclusive
    text = text.partition(b"\0")[0]
    if not text:
        return 0.0, exclusive
    text = text.lstrip(LEADING_SPACE)
    if not text or text[-1] <= 32 or b"_" in text:
        return None
    try:
        number = float(text)
    except ValueError:
        if HEX_FLOAT.fullmatch(text) is None:
            return None
        parsed = _parse_hex_float(text)
        if parsed is None:
            huge = b"p-" not in text.lower()
            parsed = (-inf if huge else -0.0) if text[:1] == b"-" else (inf if huge else 0.0)
        number = parsed
    if number != number:
        return None
    return number, exclusive


MAX_PLAIN_INTEGER: Final = 4611686018427387904.0
"""Whole numbers up to this value (2**62) are formatted as integers, without an exponent."""

MAX_SHORT_DECIMAL: Final = 4e9
"""The limit for a fast path that formats numbers with up to six decimal places.

Below this value, adjacent doubles are less than a millionth apart. So at most one number with six
decimal places rounds to a given double, and that number is the double's shortest form. Prices and
Unix times can thus be formatted without searching for the shortest digits.
"""


def format_double(number: float) -> bytes:
    """Return a double as Redis 7.2 prints it: the shortest digits that parse to the same double.

    Whole numbers up to 2**62 print as integers. For others the choice between plain and scientific
    notation is that of the fpconv library, which differs from C's and from Python's: 1e+20, 1.5e-7,
    but 0.000001 and 123456789012345680000. (fpconv's Grisu2 sometimes prints a digit more than
    needed; here the digits are always the fewest.)

    >>> format_double(3.0), format_double(0.1), format_double(1e20)
    (b'3', b'0.1', b'1e+20')
    """
    if -MAX_PLAIN_INTEGER <= number <= MAX_PLAIN_INTEGER:
        whole = int(number)
        if whole == number:
            if whole == 0 and str(number)[0] == "-":
                return b"-0"
            return b"%d" % whole
        if -MAX_SHORT_DECIMAL < number < MAX_SHORT_DECIMAL:
            magnitude = abs(number)
            millionths: i64 = int(magnitude * 1e6 + 0.5)
            if float(millionths) / 1e6 == magnitude:
                digits = _format_millionths(millionths)
                return digits if number > 0.0 else b"-" + digits
    elif number != number:
        return b"nan"
    elif number in (inf, -inf):
        return b"inf" if number > 0 else b"-inf"
    text = repr(number)
    if "e" not in text:
        # `repr` has used plain notation, so the number is below 1e16. fpconv prints it the same way
        # if it has at most six decimals, or a decimal exponent between -3 and 3.
        if len(text) - text.index(".") <= 7 or 1e-3 <= number < 1e4 or 1e-3 <= -number < 1e4:
            return text.encode("ascii")
    return _format_digits(text)


def _format_millionths(number: i64) -> bytes:
    """Format ``number / 1e6`` in decimal. The quotient must be positive and not whole."""
    whole = format_integer(number // 1_000_000)
    first: i64 = number // 1000 % 1000
    last: i64 = number % 1000
    if last == 0:
        return whole + _ONLY_DECIMALS[first]
    return b"%b%b%b" % (whole, _FIRST_DECIMALS[first], _LAST_DECIMALS[last])


def _format_digits(text: str) -> bytes:
    """Convert the `repr` of a float to the notation of fpconv, the library that Redis uses."""
    sign = ""
    if text[0] == "-":
        sign = "-"
        text = text[1:]
    mantissa, _, exponent = text.partition("e")
    whole, _, fraction = mantissa.partition(".")
    power = int(exponent or "0") - len(fraction)
    digits = (whole + fraction).lstrip("0")
    stripped = digits.rstrip("0")
    power += len(digits) - len(stripped)
    digits = stripped
    count = len(digits)
    magnitude = power + count - 1
    if power >= 0 and magnitude < count + 7:
        plain = digits + "0" * power
    elif power < 0 and (power > -7 or abs(magnitude) < 4):
        point = count + power
        if point <= 0:
            plain = "0." + "0" * -point + digits
        else:
            plain = digits[:point] + "." + digits[point:]
    else:
        plain = digits[0]
        if count > 1:
            plain += "." + digits[1:]
        plain += f"e{magnitude:+d}"
    return (sign + plain).encode("ascii")


def format_four_decimals(number: float) -> bytes:
    """Return a double in C's "%.4f" format."""
    if 0.0 < number < 1e8:
        scaled = number * 1e4
        rounded: i64 = int(scaled + 0.5)
        # Near a tie, the rounding error of the multiplication could change the result, so such
        # numbers take the slow path.
        if abs(scaled - float(rounded)) < 0.49:
            whole = format_integer(rounded // 10_000)
            return b"%b%b%b" % (whole, _FIRST_DECIMALS[rounded // 10 % 1000], DIGITS[rounded % 10])
    return b"%.4f" % number


def format_exact(number: float) -> bytes:
    """Format a double with C's "%.17g", as DEBUG DIGEST and older Redis versions do for scores."""
    return b"%.17g" % number
