"""Validates common JSON without creating objects, which account for most of the cost of parsing.

In the same pass, the scanner makes the output of the usual encoders canonical (:mod:`.text`): it
drops a space after commas and colons, and decodes needless escapes. It leaves all other cases to
the parser, whether they are valid or not: other whitespace, exponents, long numbers, and names that
may occur twice.

Each ``_skip`` function takes the position at which a token or value starts, and returns the
position after it, or UNSURE. The text is padded with NUL bytes, which are never valid in JSON.
UNSURE (-1), used as an index, refers to the last NUL. So neither the end of the text nor a failure
needs a separate check.
"""

# Compiled by mypyc with -O3.
from __future__ import annotations

from string import hexdigits
from typing import Final, final

from librt.strings import BytesWriter, read_i16_le, read_i64_le, write_i64_le
from mypy_extensions import i64, mypyc_attr, u8

UNSURE: Final[i64] = -1
WORD_BYTES: Final = 8
ONES: Final[i64] = 0x0101_0101_0101_0101
PADDING: Final = bytes(WORD_BYTES)
MAX_SCANNED_DEPTH: Final = 16
MAX_MEMBERS: Final = 64  # per object; limits the quadratic search for repeated names
MAX_INTEGER_DIGITS: Final = 18  # integers with this many digits always fit in 64 bits
MAX_FLOAT_DIGITS: Final = 15  # this many digits always survive a round trip through a double
# The maximum number of zeros directly after "0.". The canonical form of a smaller number has an
# exponent.
MAX_LEADING_ZEROS: Final = 4
GOLDEN_RATIO: Final = 0x9E3779B1  # the factor of Fibonacci hashing
HIGH_SURROGATES: Final = 0xD800
LOW_SURROGATES: Final = 0xDC00
END_OF_SURROGATES: Final = 0xE000
HEX_VALUES: Final = bytes(int(chr(n), 16) if chr(n) in hexdigits else 0xFF for n in range(256))


def compact(text: bytes) -> bytes | None:
    """Return the canonical form of a JSON text, or None if the full parser is needed.

    >>> compact(b'{"a b": [1.5, null]}'), compact(b"1.50"), compact(b"[1,]")
    (b'{"a b":[1.5,null]}', None, None)
    """
    padded = text + PADDING
    out = _Output()
    length: i64 = len(text)
    if _skip_value(padded, 0, 0, out) != length:
        return None
    if not text.isascii():
        try:
            text.decode()
        except UnicodeDecodeError:
            return None
    if not out.consumed:
        return text
    out.omit(padded, length, length)
    return out.writer.getvalue()


@final
@mypyc_attr(acyclic=True, free_list_len=1)
class _Output:
    """The canonical form of the first ``consumed`` bytes of the input.

    Nothing is copied until the canonical form first differs from the input.
    """

    def __init__(self) -> None:
        self.writer = BytesWriter()
        self.consumed: i64 = 0

    def omit(self, text: bytes, start: i64, end: i64) -> None:
        """Leave ``text[start:end]`` out of the output, after copying the input that precedes it."""
        writer, at = self.writer, self.consumed
        while at < start:  # copy 8 bytes at a time, because a slice would allocate
            write_i64_le(writer, read_i64_le(text, at))
            at += WORD_BYTES
        writer.truncate(i64(len(writer)) - (at - start))
        self.consumed = end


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
        return UNSURE if is_below_one and start != at else point  # -0 must become -0.0
    fraction = point + 1
    end = _skip_digits(text, fraction, ord("9"))
    if end == fraction or end - start - 1 > MAX_FLOAT_DIGITS:
        return UNSURE
    if is_below_one and _skip_digits(text, fraction, ord("0")) - fraction > MAX_LEADING_ZEROS:
        return UNSURE
    return UNSURE if end - fraction > 1 and text[end - 1] == ord("0") else end


def _skip_string(text: bytes, at: i64, out: _Output) -> i64:
    at = _skip_unescaped(text, at + 1)
    while text[at] != ord('"'):
        at = _skip_escape(text, at, out) if text[at] == ord("\\") else UNSURE
        if at == UNSURE:
            return UNSURE
        at = _skip_unescaped(text, at)
    return at + 1


def _skip_unescaped(text: bytes, at: i64) -> i64:
    """Return the position of the next quote, backslash or control character.

    Eight bytes are tested at a time. Subtracting N from an ASCII byte sets its top bit if the byte
    was below N. The borrow can corrupt only later bytes, so the first hit is exact. XOR with 0x02
    turns the quote (0x22) into 0x20 and keeps control characters below it, so one test for "below
    0x21" finds both.
    """
    while True:
        word = read_i64_le(text, at)
        # Without i64(), mypyc would fold `0x5C * ONES` into a constant on the heap.
        below = (word ^ 0x02 * ONES) - 0x21 * ONES | (word ^ i64(0x5C) * ONES) - ONES
        found = (below & ~word) >> 7 & ONES
        if found:
            preceding = found - 1 & ~found & ONES
            # `preceding` has a 1 in each byte before the first hit. Multiplying by ONES adds up
            # those bytes in the top byte.
            return at + (preceding * ONES >> 56 & 7)
        at += WORD_BYTES


def _skip_escape(text: bytes, at: i64, out: _Output) -> i64:
    if text[at + 1] == ord("/"):
        out.omit(text, at, at + 1)
        return at + 2
    if text[at + 1] != ord("u"):
        return at + 2 if text[at + 1] in b'"\\bfnrt' else UNSURE
    code, end = _read_code_unit(text, at), at + 6
    if code >= HIGH_SURROGATES and code < END_OF_SURROGATES:
        low = _read_code_unit(text, end)
        if code >= LOW_SURROGATES or low < LOW_SURROGATES or low >= END_OF_SURROGATES:
            return UNSURE
        code = 0x10000 + (code - HIGH_SURROGATES << 10) + low - LOW_SURROGATES
        end += 6
    if code < ord(" ") or code == ord('"') or code == ord("\\"):
        return UNSURE
    out.omit(text, at, end)
    _write_utf8(out.writer, code)
    return end


def _read_code_unit(text: bytes, at: i64) -> i64:
    r"""Return the number in ``\uXXXX``, or -1 if there is something else."""
    if text[at] != ord("\\") or text[at + 1] != ord("u"):
        return -1
    code: i64 = 0
    for position in range(at + 2, at + 6):
        digit: i64 = HEX_VALUES[text[position]]
        if digit > 15:
            return -1
        code = code << 4 | digit
    return code


def _write_utf8(writer: BytesWriter, code: i64) -> None:
    """Write ``chr(code).encode()`` without creating either object."""
    if code < 0x80:
        writer.append(u8(code))
        return
    following: i64 = 1 if code < 0x800 else 2 if code < 0x10000 else 3
    writer.append(u8((i64(0xFF80) >> following | code >> 6 * following) & 0xFF))
    while following:
        following -= 1
        writer.append(u8(0x80 | code >> 6 * following & 0x3F))


def _skip_value(text: bytes, at: i64, depth: i64, out: _Output) -> i64:
    byte: i64 = text[at]
    if byte == ord('"'):
        return _skip_string(text, at, out)
    if byte <= ord("9"):
        return _skip_number(text, at)
    if byte == ord("{") and depth < MAX_SCANNED_DEPTH:
        return _skip_object(text, at, depth + 1, out)
    if byte == ord("[") and depth < MAX_SCANNED_DEPTH:
        return _skip_array(text, at, depth + 1, out)
    if byte == ord("n"):
        return _skip_word(text, at, b"null")
    return _skip_word(text, at, b"true" if byte == ord("t") else b"false")


def _skip_separator(text: bytes, at: i64, out: _Output) -> i64:
    if text[at + 1] != ord(" "):
        return at + 1
    out.omit(text, at + 1, at + 2)
    return at + 2


def _skip_array(text: bytes, at: i64, depth: i64, out: _Output) -> i64:
    if text[at + 1] == ord("]"):
        return at + 2
    at = _skip_value(text, at + 1, depth, out)
    while text[at] == ord(","):
        at = _skip_value(text, _skip_separator(text, at, out), depth, out)
    return at + 1 if text[at] == ord("]") else UNSURE


def _skip_object(text: bytes, start: i64, depth: i64, out: _Output) -> i64:
    name = start + 1
    if text[name] == ord("}"):
        return name + 1
    seen: i64 = 0  # a Bloom filter of the names
    for _member in range(i64(MAX_MEMBERS)):  # mypyc would box a variable named `_`
        if text[name] != ord('"'):
            break
        at = _skip_string(text, name, out)
        # Give up if an escape in the name was rewritten, because the search for repeated names
        # below compares the raw input.
        if text[at] != ord(":") or out.consumed > name:
            break
        bits = _hash_name(text, name, at)
        if seen & bits == bits and text.find(text[name : at + 1], start, name) >= 0:
            break
        seen |= bits
        at = _skip_value(text, _skip_separator(text, at, out), depth, out)
        if text[at] != ord(","):
            return at + 1 if text[at] == ord("}") else UNSURE
        name = _skip_separator(text, at, out)
    return UNSURE


def _hash_name(text: bytes, start: i64, end: i64) -> i64:
    """Return three Bloom filter bits for the quoted member name at ``text[start:end]``.

    The hash uses only the name's length, its first two bytes and its last byte.
    """
    first: i64 = i64(read_i16_le(text, start + 1))
    last: i64 = text[end - 2]
    mixed = ((first << 16) + last + end - start) * GOLDEN_RATIO
    bit: i64 = 1
    return bit << (mixed >> 24 & 63) | bit << (mixed >> 30 & 63) | bit << (mixed >> 36 & 63)
