"""Converts between JSON text and trees.

*Canonical* text is what RedisJSON replies with: no whitespace, no name twice in an object, only the
necessary escapes, and floats in their shortest form, with a point or an exponent.
"""

# Compiled by mypyc.
from __future__ import annotations

import re
from collections.abc import Callable
from inspect import isfunction
from typing import Final

import msgspec

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.json.scanner import compact
from sentrio.node.modules.json.tree import Json, apply_limits

TOO_DEEP: Final = "ERR recursion limit exceeded"
# Maps a part of each msgspec error message to RedisJSON's message for the same error.
ERROR_TEXTS: Final = {
    "truncated": "EOF while parsing a value",
    "keys must be strings": "key must be a string",
    "trailing comma": "trailing comma",
    "trailing characters": "trailing characters",
    "expected ':'": "expected `:`",
    "expected ',' or ']'": "expected `,` or `]`",
    "expected ',' or '}'": "expected `,` or `}`",
    "escape": "invalid escape",
    "surrogate": "lone leading surrogate in hex escape",
    "utf-8": "invalid unicode code point",
    "invalid number": "invalid number",
    "out of range": "number out of range",
    "too large": "number out of range",
}
ERROR_OFFSET: Final = re.compile(r"\(byte (\d+)\)")
MINUS_ZERO: Final = re.compile(rb"-0(?![^\s,\]}])")
STRING_OR_NUMBER: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"|[-+.\deE]++')
# The scanner (`compact`) is used only in the compiled build. When it is interpreted, it is slower
# than parsing with msgspec.
IS_SCANNER_COMPILED: Final = not isfunction(compact)

serialize: Final[Callable[[Json], bytes]] = msgspec.json.Encoder().encode
"""Return a tree's canonical text."""
deserialize: Final[Callable[[bytes], Json]] = msgspec.json.Decoder().decode
"""Parse canonical JSON text into a tree."""


def parse(text: bytes) -> Json:
    """Return the tree of a client's text. Raises ReplyError.

    >>> parse(b"[1, 1.0, -0, 100000000000000000000]")
    [1, 1.0, -0.0, 1e+20]
    """
    try:
        tree = deserialize(text)
        if MINUS_ZERO.search(text):  # msgspec parses -0 as the integer 0, which loses the sign
            tree = deserialize(STRING_OR_NUMBER.sub(_keep_sign, text))
        return apply_limits(tree)
    except RecursionError:
        raise ReplyError(TOO_DEEP) from None
    except (msgspec.DecodeError, UnicodeDecodeError, OverflowError) as error:
        raise ReplyError(_describe_error(str(error).lower(), text)) from None


def canonicalize(text: bytes) -> bytes:
    """Return the canonical form of a client's text. Raises ReplyError."""
    return (IS_SCANNER_COMPILED and compact(text)) or pack(parse(text))


def pack(tree: Json) -> bytes:
    """Return a tree's text for storage, without the spare capacity that msgspec leaves in it."""
    return bytes(memoryview(serialize(tree)))


def _keep_sign(token: re.Match[bytes]) -> bytes:
    return b"-0.0" if token[0] == b"-0" else token[0]


def _describe_error(message: str, text: bytes) -> str:
    fault = next((ERROR_TEXTS[part] for part in ERROR_TEXTS if part in message), "expected value")
    offset = ERROR_OFFSET.search(message)
    read = text[: int(offset[1]) + 1] if offset else text
    line, column = read.count(b"\n") + 1, len(read.rpartition(b"\n")[2])
    return f"{fault} at line {line} column {column}"
