"""Parses paths by recursive descent.

Spaces may separate any two tokens::

    path        "$" selectors
    selectors   [child] { "." child | ".." child | ["." | ".."] "[" bracket "]" }
    child       name | "*"
    bracket     "*" | "?" condition | string {"," string} | integer {"," integer} | slice
    slice       [integer] ":" [integer] [":" [step]]
    condition   test { ("&&" | "||") test }
    test        "(" condition ")" | operand [operator operand]
    operand     ("@" | "$") selectors | number | string | "true" | "false" | "null"

A legacy path is the same without the leading ``$`` or ``$.``.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Final, TypeVar

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.json.path.filters import (
    Alternatives,
    ComparisonCondition,
    Condition,
    ConstantOperand,
    Existence,
    FilterSelector,
    Operand,
    Subquery,
)
from sentrio.node.modules.json.path.query import Path
from sentrio.node.modules.json.path.selectors import (
    Descent,
    Indexes,
    Names,
    PathSelector,
    Slice,
    Wildcard,
)
from sentrio.node.modules.json.text import parse

T = TypeVar("T")

ROOTS: Final = frozenset([b"$", b"."])
MAX_PATH_BYTES: Final = 64 * 1024
MAX_NESTING: Final = 32
MAX_CACHED_PATHS: Final = 1024
MAX_CACHED_PATH_BYTES: Final = 256
MAX_QUOTED_LENGTH: Final = 100  # characters of the path to quote on each side of a syntax error

SPACES: Final = re.compile(" *")
NAME: Final = re.compile(r"[-\w`~+#%$^/:]+")
STRING: Final = re.compile(r""""(?:[^"\\]|\\["\\])*+"|'(?:[^'\\]|\\['\\])*+'""")
ESCAPE: Final = re.compile(r"\\(.)")
STEP: Final = re.compile(r"[1-9][0-9]{0,18}")
INTEGER: Final = re.compile(rf"-?(?:0|{STEP.pattern})")
CONSTANT: Final = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?|true|false|null")
OPERATOR: Final = re.compile(r"[<>=!]=|[<>]|=~")


def is_legacy(text: bytes) -> bool:
    """Return whether a path has the syntax of RedisJSON 1."""
    return text[:2] not in (b"$", b"$.", b"$[")


def compile_path(text: bytes) -> Path:
    """Parse a JSONPath or a legacy path. Raises ReplyError.

    >>> compile_path(b"$.items[?(@.price < 5)].id").find_values({"items": [{"id": 7, "price": 2}]})
    [7]
    """
    return _compile_cached(text) if len(text) <= MAX_CACHED_PATH_BYTES else _compile(text)


def _compile(text: bytes) -> Path:
    if len(text) > MAX_PATH_BYTES:
        raise ReplyError(f"ERR The path is longer than {MAX_PATH_BYTES} bytes")
    try:
        source = text.decode()
    except UnicodeDecodeError:
        raise ReplyError("Couldn't parse as UTF-8 string") from None
    if is_legacy(text):
        source = "$" if source == "." else "$." + source.removeprefix(".")
    return Path(_PathParser(source).read_path(), is_legacy(text))


_compile_cached: Final = lru_cache(MAX_CACHED_PATHS)(_compile)


class _PathParser:
    def __init__(self, source: str) -> None:
        self._source = source
        self._position = 0  # the start of the next token, after any spaces
        self._nesting = 0

    # Tokens.

    def _advance(self, length: int) -> None:
        spaces = SPACES.match(self._source, self._position + length)
        assert spaces is not None
        self._position = spaces.end()

    def _is_at(self, *tokens: str) -> bool:
        return self._source.startswith(tokens, self._position)

    def _accept(self, token: str) -> bool:
        is_next = self._is_at(token)
        if is_next:
            self._advance(len(token))
        return is_next

    def _expect(self, token: str) -> None:
        if not self._accept(token):
            raise self._make_error(f"'{token}'")

    def _take(self, pattern: re.Pattern[str]) -> str:
        """Take the next token if it matches. Otherwise, return an empty string."""
        found = pattern.match(self._source, self._position)
        token = found[0] if found else ""
        self._advance(len(token))
        return token

    def _require(self, pattern: re.Pattern[str], expected: str) -> str:
        token = self._take(pattern)
        if not token:
            raise self._make_error(expected)
        return token

    def _make_error(self, expected: str) -> ReplyError:
        at = self._position
        before = self._source[:at][-MAX_QUOTED_LENGTH:]
        after = self._source[at:][:MAX_QUOTED_LENGTH]
        quoted = re.sub(r"[\r\n]", " ", f"{before} ---->>>> {after}")
        return ReplyError(
            f'Error occurred on position {at}, "{quoted}", '
            f"expected one of the following: {expected}"
        )

    def _read_list(self, read_item: Callable[[], T], separator: str) -> list[T]:
        items = [read_item()]
        while self._accept(separator):
            items.append(read_item())
        return items

    def _read_string(self) -> str:
        return ESCAPE.sub(r"\1", self._require(STRING, "<string>")[1:-1])

    def _read_integer(self) -> int:
        return int(self._require(INTEGER, "<number>"))

    # Selectors.

    def read_path(self) -> list[PathSelector]:
        self._expect("$")
        selectors = self._read_selectors()
        if self._position < len(self._source):
            raise self._make_error("'.', '..', '['")
        return selectors

    def _read_selectors(self) -> list[PathSelector]:
        selectors: list[PathSelector] = []
        if self._is_at("*") or NAME.match(self._source, self._position):
            selectors.append(self._read_child())
        while self._is_at(".", "["):
            if self._accept(".."):
                selectors.append(Descent())
            else:
                self._accept(".")
            if self._accept("["):
                selectors.append(self._read_bracket())
                self._expect("]")
            else:
                selectors.append(self._read_child())
        return selectors

    def _read_child(self) -> PathSelector:
        return Wildcard() if self._accept("*") else Names([self._require(NAME, "<string>, '*'")])

    def _read_bracket(self) -> PathSelector:
        if self._accept("*"):
            return Wildcard()
        if self._accept("?"):
            return FilterSelector(self._read_condition())
        if self._is_at('"', "'"):
            return Names(self._read_list(self._read_string, ","))
        if self._accept(":"):
            return self._read_slice(0)
        indexes = self._read_list(self._read_integer, ",")
        is_slice = len(indexes) == 1 and self._accept(":")
        return self._read_slice(indexes[0]) if is_slice else Indexes(indexes)

    def _read_slice(self, start: int) -> PathSelector:
        stop = self._take(INTEGER)
        step = self._take(STEP) if self._accept(":") else ""
        return Slice(slice(start, int(stop) if stop else None, int(step or 1)))

    # Filters.

    def _read_condition(self) -> Condition:
        if self._nesting == MAX_NESTING:
            raise ReplyError(f"ERR The path's filters are nested more than {MAX_NESTING} deep")
        self._nesting += 1
        # Query builders nest once for each operand, so leading parentheses are read in a loop.
        opened = 0
        while self._accept("("):
            opened += 1
        first = self._read_test()
        levels = [self._read_rest()]
        for _ in range(opened):
            self._expect(")")
            levels.append(self._read_rest())
        self._nesting -= 1
        levels = [groups for groups in levels if any(groups)]
        return Alternatives(first, levels) if levels else first

    def _read_rest(self) -> list[list[Condition]]:
        """Read the tests that follow a condition's first one, as an OR of ANDs."""
        groups: list[list[Condition]] = [[]]
        while True:
            if self._accept("||"):
                groups.append([])
            elif not self._accept("&&"):
                return groups
            groups[-1].append(self._read_test())

    def _read_test(self) -> Condition:
        if self._accept("("):
            condition = self._read_condition()
            self._expect(")")
            return condition
        left = self._read_operand()
        symbol = self._take(OPERATOR)
        return (
            ComparisonCondition(left, symbol, self._read_operand()) if symbol else Existence(left)
        )

    def _read_operand(self) -> Operand:
        is_relative = self._accept("@")
        if is_relative or self._accept("$"):
            return Subquery(self._read_selectors(), is_relative)
        if self._is_at('"', "'"):
            return ConstantOperand(self._read_string())
        token = self._require(CONSTANT, "'@', '$', <number>, <string>, true, false, null")
        return ConstantOperand(parse(token.encode()))
