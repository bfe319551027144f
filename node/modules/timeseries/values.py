"""The text of a sample's value, which follows other rules than the numbers of Redis's core."""

# Compiled by mypyc.
from __future__ import annotations

import math
import re
from typing import Final

from librt.strings import BytesWriter, read_f64_le, read_i64_le

from sentrio.node.module_api import ReplyError, format_double, parse_integer

INVALID_VALUE: Final = b"ERR TSDB: invalid value"
_match_number: Final = re.compile(rb"-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?").fullmatch
MAX_PLAIN_VALUE: Final = 2.0**52


def parse_value(word: bytes) -> float:
    """Return a finite number in JSON's notation, or NaN for "nan". Raises ReplyError."""
    whole = parse_integer(word)
    if whole is not None:
        return float(whole)
    if _match_number(word) is not None:
        value = float(word)
        if not math.isinf(value):
            return value
    elif word.lower() in (b"nan", b"-nan", b"+nan"):
        return math.nan
    raise ReplyError(INVALID_VALUE)


def format_value(value: float) -> bytes:
    """Return a value as RedisTimeSeries prints it in RESP2, with its copy of Dragonbox.

    >>> [format_value(each) for each in (100.0, -1.25, 0.5, 0.00125, 1e16, math.inf)]
    [b'100', b'-1.25', b'5E-1', b'1.25E-3', b'1E16', b'Infinity']
    """
    magnitude = abs(value)
    if magnitude == 0.0 or 1.0 <= magnitude < MAX_PLAIN_VALUE:
        text = format_double(value)
        return repr(value).encode() if b"e" in text else text
    if math.isnan(value):
        return b"NaN"
    sign = "-" if value < 0.0 else ""
    if math.isinf(value):
        return f"{sign}Infinity".encode()
    mantissa, _, power = repr(magnitude).partition("e")
    whole, _, fraction = mantissa.partition(".")
    digits = (whole + fraction).lstrip("0")
    exponent = int(power or "0") + len(digits) - len(fraction) - 1
    digits = digits.rstrip("0")
    if exponent == len(digits) - 1:
        return f"{sign}{digits}".encode()
    point = "." if len(digits) > 1 else ""
    return f"{sign}{digits[0]}{point}{digits[1:]}E{exponent}".encode()


def encode_values(values: list[float], protocol: int) -> bytes:
    """Return a RESP array of values, which are doubles in RESP3 and simple strings in RESP2."""
    items = [_encode_value(value, protocol) for value in values]
    return b"*%d\r\n" % len(values) + b"".join(items)


def _encode_value(value: float, protocol: int) -> bytes:
    return b",%b\r\n" % format_double(value) if protocol == 3 else b"+%b\r\n" % format_value(value)


def encode_rows(rows: bytes, columns: int, protocol: int) -> bytes:
    """Return one RESP array for each row, without a header for all of them.

    A row is a timestamp and ``columns`` values, of eight bytes each. With one column, the rows are
    a block of samples.
    """
    out = BytesWriter()
    header = b"*%d\r\n:" % (columns + 1)
    at = 0
    while at < len(rows):
        out.write(header)
        out.write(b"%d\r\n" % int(read_i64_le(rows, at)))
        for _ in range(columns):
            at += 8
            out.write(_encode_value(read_f64_le(rows, at), protocol))
        at += 8
    return out.getvalue()
