"""Validates common JSON without creating objects, which is most of what parsing costs.

The scanner accepts only text that is already canonical (:mod:`.text`) or, if ``spaced``, has a
space after its commas and colons, as Python's `json` writes it. It leaves the rest to the parser,
whether valid or not: exponents, long numbers, Unicode escapes, and names that may occur twice.

Each ``_skip`` function takes the position at which something starts, and returns the position after
it, or UNSURE. The text gets a final NUL, which is valid nowhere. UNSURE is an index of that byte,
so neither the end nor a failure needs a test of its own.
"""

from __future__ import annotations

from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64, u8

UNSURE: Final[i64] = -1
MAX_SCANNED_DEPTH: Final = 16
MAX_MEMBERS: Final = 64  # beyond this, the search for a repeated name would take quadratic time
MAX_INTEGER_DIGITS: Final = 18  # always fit in 64 bits
MAX_FLOAT_DIGITS: Final = 15  # always survive a round trip through a double
MAX_LEADING_ZEROS: Final = 4  # after the point; a smaller number is written with an exponent


def compact(text: bytes) -> bytes | None:
    """Return the canonical form of a JSON text, or None if that takes the parser.

    >>> compact(b'{"a b": [1.5, null]}'), compact(b"1.50"), compact(b"[1,]")
    (b'{"a b":[1.5,null]}', None, None)
    """
    terminated = text + b"\0"
    is_compact = _skip_value(terminated, 0, 0, False) == len(text)  # stops at the first space
    if not is_compact and _skip_value(terminated, 0, 0, True) != len(text):
        return None
    if not text.isascii():
        try:
            text.decode()
        except UnicodeDecodeError:
            return None
    return text if is_compact else _remove_spaces(text)


def _remove_spaces(text: bytes) -> bytes:
    out = BytesWriter()
    in_string = False
    at: i64 = 0
    length: i64 = len(text)
    while at < length:
        byte = u8(text[at])
        at += 1
        if byte <= ord('"'):
            if byte == ord('"'):
                in_string = not in_string
            elif not in_string:
                continue
        elif byte == ord("\\"):
            out.append(byte)
            byte = u8(text[at])
            at += 1
        out.append(byte)
    return out.getvalue()


def _skip_word(text: bytes, at: i64, word: bytes) -> i64:
    offset: i64
    for offset in range(i64(len(word))):
        if text[at + offset] != word[offset]:
            return UNSURE
    return at + i64(len(word))


def _skip_digits(text: bytes, at: i64, highest: i64) -> i64:
    while i64(text[at]) >= ord("0") and i64(text[at]) <= highest:
        at += 1
    return at


def _skip_number(text: bytes, at: i64) -> i64:
    start = at + 1 if text[at] == ord("-") else at
    is_below_one = text[start] == ord("0")
    point = start + 1 if is_below_one else _skip_digits(text, start, ord("9"))
    if point == start or point - start > MAX_INTEGER_DIGITS:
        return UNSURE
    if text[point] != ord("."):
        return UNSURE if is_below_one and start != at else point  # -0 is a float
    fraction = point + 1
    end = _skip_digits(text, fraction, ord("9"))
    if end == fraction or end - start - 1 > MAX_FLOAT_DIGITS:
        return UNSURE
    if is_below_one and _skip_digits(text, fraction, ord("0")) - fraction > MAX_LEADING_ZEROS:
        return UNSURE
    return UNSURE if end - fraction > 1 and text[end - 1] == ord("0") else end


def _skip_string(text: bytes, at: i64) -> i64:
    while True:
        at += 1
        byte: i64 = text[at]
        if byte > ord("\\"):  # most letters
            continue
        if byte == ord('"'):
            return at + 1
        if byte < ord(" "):
            return UNSURE
        if byte == ord("\\"):
            at += 1
            if text[at] not in b'"\\bfnrt':
                return UNSURE


def _skip_value(text: bytes, at: i64, depth: i64, spaced: bool) -> i64:
    byte: i64 = text[at]
    if byte == ord('"'):
        return _skip_string(text, at)
    if byte <= ord("9"):
        return _skip_number(text, at)
    if byte == ord("{") and depth < MAX_SCANNED_DEPTH:
        return _skip_object(text, at, depth + 1, spaced)
    if byte == ord("[") and depth < MAX_SCANNED_DEPTH:
        return _skip_array(text, at, depth + 1, spaced)
    if byte == ord("n"):
        return _skip_word(text, at, b"null")
    return _skip_word(text, at, b"true" if byte == ord("t") else b"false")


def _skip_separator(text: bytes, at: i64, spaced: bool) -> i64:
    return at + 2 if spaced and text[at + 1] == ord(" ") else at + 1


def _skip_array(text: bytes, at: i64, depth: i64, spaced: bool) -> i64:
    if text[at + 1] == ord("]"):
        return at + 2
    at = _skip_value(text, at + 1, depth, spaced)
    while text[at] == ord(","):
        at = _skip_value(text, _skip_separator(text, at, spaced), depth, spaced)
    return at + 1 if text[at] == ord("]") else UNSURE


def _skip_object(text: bytes, start: i64, depth: i64, spaced: bool) -> i64:
    name = start + 1
    if text[name] == ord("}"):
        return name + 1
    seen: i64 = 0  # a Bloom filter of the names
    for _ in range(i64(MAX_MEMBERS)):
        if text[name] != ord('"'):
            break
        at = _skip_string(text, name)
        if text[at] != ord(":"):
            break
        bits = _hash_name(text, name, at)
        if seen & bits == bits and text.find(text[name : at + 1], start, name) >= 0:
            break
        seen |= bits
        at = _skip_value(text, _skip_separator(text, at, spaced), depth, spaced)
        if text[at] != ord(","):
            return at + 1 if text[at] == ord("}") else UNSURE
        name = _skip_separator(text, at, spaced)
    return UNSURE


def _hash_name(text: bytes, start: i64, end: i64) -> i64:
    """Return two bits, chosen by the length and the first and last letters of a quoted name."""
    first: i64 = text[start + 1]
    last: i64 = text[end - 2]
    return i64(1) << (first + 5 * (end - start) & 31) | i64(1) << 31 + (first + 3 * last & 31)
