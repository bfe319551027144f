"""Parses and formats the values in redis.conf: memory sizes, numbers, command line options.

All functions are pure. Strings preserve arbitrary bytes, because a password or a file name need not
be UTF-8. The behaviour is that of `memtoull` and similar functions in Redis (util.c).
"""

import re
from typing import Final

from sentrio.node.protocol import number
from sentrio.node.protocol.words import quote, split_words

_LENIENT_INTEGER: Final = re.compile(r"(?:\s*[+-]?[0-9]+)?\Z", re.ASCII)
_OCTAL: Final = re.compile(r"\s*[+-]?[0-7]+\Z", re.ASCII)
_MEMORY: Final = re.compile(r"([0-9]*)([a-zA-Z]*)\Z", re.ASCII)
_UNITS: Final = {
    "": 1,
    "b": 1,
    "k": 1000,
    "kb": 1024,
    "m": 1000 * 1000,
    "mb": 1024 * 1024,
    "g": 1000 * 1000 * 1000,
    "gb": 1024 * 1024 * 1024,
}

INT64_MIN: Final = -(2**63)
INT64_MAX: Final = 2**63 - 1
UINT64_MAX: Final = 2**64 - 1


def decode(octets: bytes) -> str:
    """Decode bytes losslessly: `encode` restores them even if they are not valid UTF-8."""
    return octets.decode("utf-8", "surrogateescape")


def encode(text: str) -> bytes:
    """Return the bytes from which `decode` made the text."""
    return text.encode("utf-8", "surrogateescape")


def until_zero(text: str) -> str:
    """Return the text before its first zero byte, which is all that C code would see."""
    return text.partition("\0")[0]


def parse_integer(text: str) -> int | None:
    """Return a signed 64-bit number, or None.

    Like `string2ll`, this refuses blanks, `+`, `-0` and `007`.
    """
    return number.parse_integer(encode(text))


def parse_lenient_integer(text: str) -> int | None:
    """Return a number as C's `strtoll` parses it, or None.

    The result is limited to 64 bits. `+`, leading blanks and leading zeros are accepted; an empty
    text is 0.
    """
    if not _LENIENT_INTEGER.match(text) or len(text) > 4000:
        return None
    return max(INT64_MIN, min(INT64_MAX, int(text or "0")))


def parse_octal(text: str) -> int | None:
    """Return an octal number as C's `strtoll` with base 8 parses it, or None."""
    if not _OCTAL.match(text) or len(text) > 4000:
        return None
    value = int(text, 8)
    return value if INT64_MIN <= value <= INT64_MAX else None


def parse_memory(text: str) -> int | None:
    """Return a memory size in bytes, or None: digits and an optional unit (`b k kb m mb g gb`).

    Units may be in upper or lower case. `k m g` are powers of 1000, `kb mb gb` powers of 1024. As
    in Redis, missing digits count as 0, and a size that does not fit into 64 bits becomes the
    largest one that does.

    >>> parse_memory("1k"), parse_memory("1KB"), parse_memory("1.5gb")
    (1000, 1024, None)
    """
    match = _MEMORY.match(text)
    if match is None or len(match[1]) > 127:
        return None
    unit = _UNITS.get(match[2].lower())
    if unit is None:
        return None
    return min(int(match[1] or "0") * unit, UINT64_MAX)


def format_memory(size: int) -> str:
    """Return a size as CONFIG REWRITE writes it: in the largest of gb, mb, kb that divides it."""
    for unit in ("gb", "mb", "kb"):
        if size and size % _UNITS[unit] == 0:
            return f"{size // _UNITS[unit]}{unit}"
    return str(size)


SENTINEL_FLAG: Final = b"--sentinel"


def options_text(arguments: list[bytes]) -> bytes:
    """Return the config lines for command line arguments: `--port 6380` becomes `port "6380"`.

    The rules are those of redis-server's `main`. An argument that starts with `--` begins a new
    line, unless the preceding option still lacks its value (so a value may start with `--`). An
    argument may contain both (`"--port 6380"`). Every other argument is one quoted word.

    If `--save` is last or directly followed by another option, it means `save ""`. `--sentinel` in
    such a place produces no line, since it only selects the program.

    >>> options_text([b"--port", b"6380", b"--save"]).splitlines()
    [b'port "6380" ', b'save ""']
    """
    lines: list[bytes] = []
    wants_value = False
    for index, argument in enumerate(arguments):
        if argument.startswith(b"--") and not wants_value:
            line = argument[2:] + b" "
            words = split_words(argument)
            wants_value = words is not None and len(words) == 1
            alone = index == len(arguments) - 1 or arguments[index + 1].startswith(b"--")
            if alone and argument.lower() == b"--save":
                line += b'""'
                wants_value = False
            elif alone and argument == SENTINEL_FLAG:
                wants_value = False
                continue
            lines.append(line)
            continue
        if not lines:
            lines.append(b"")
        lines[-1] += quote(argument) + b" "
        wants_value = False
    return b"\n".join(lines)
