"""A Pratt parser for expressions."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.expressions.operations import check_call
from sentrio.node.modules.search.expressions.tree import (
    Application,
    Expression,
    LiteralValue,
    Property,
    Term,
)
from sentrio.node.modules.search.expressions.values import Value

MAX_DEPTH: Final = 64  # bounds the recursion of parsing and evaluation
MAX_TOKENS: Final = 8192
MAX_TEXT_BYTES: Final = 64 * 1024

_TOKEN: Final = re.compile(
    rb"""\s*+(?:
      (?P<number>(?:\d++\.?\d*+|\.\d++)(?:e[-+]?\d++)?|inf\b)
    | (?P<property>@(?:[\w\x80-\xff]|\\.)+)
    | (?P<parameter>\$\w+)
    | (?P<string>"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*')
    | (?P<name>\w+)
    | (?P<symbol>[=!<>]=|&&|\|\||.)
    | (?P<end>)
    )""",
    re.VERBOSE | re.DOTALL | re.IGNORECASE,
)
_ESCAPE: Final = re.compile(rb"\\([^a-zA-Z0-9\x80-\xff])")
_LEVELS: Final = (b"||", b"&&", b"== != < <= > >=", b"+ -", b"* / %", b"^", b"!")
_POWERS: Final = {
    symbol: power for power, level in enumerate(_LEVELS, 1) for symbol in level.split()
}


def compile_expression(text: bytes, params: Mapping[bytes, bytes]) -> Expression:
    """Parse an expression, and check its function calls. Raises ReplyError."""
    if len(text) > MAX_TEXT_BYTES:
        raise ReplyError(f"The expression is longer than {MAX_TEXT_BYTES} bytes")
    return _ExpressionParser(text, params).parse()


class _ExpressionParser:
    def __init__(self, text: bytes, params: Mapping[bytes, bytes]) -> None:
        self._matches = _TOKEN.finditer(text)
        self._params = params
        self._properties: dict[bytes, Property] = {}
        self._size = 0
        self._advance()

    def parse(self) -> Expression:
        root = self._take_expression(0, 0)
        if self._kind != "end":
            raise self._reject()
        return Expression(root, tuple(self._properties), self._size)

    def _advance(self) -> None:
        self._size += 1
        if self._size > MAX_TOKENS:
            raise ReplyError(f"The expression has more than {MAX_TOKENS} tokens")
        match = next(self._matches)
        self._kind: str = match.lastgroup or "end"
        self._token: bytes = match[self._kind]
        self._offset: int = match.start(self._kind)

    def _accept(self, symbol: bytes) -> bool:
        is_next = self._token == symbol
        if is_next:
            self._advance()
        return is_next

    def _expect(self, symbol: bytes) -> None:
        if not self._accept(symbol):
            raise self._reject()

    def _reject(self) -> ReplyError:
        return ReplyError(b"Syntax error at offset %d near '%b'" % (self._offset, self._token))

    def _take_expression(self, min_power: int, depth: int) -> Term:
        if depth > MAX_DEPTH:
            raise ReplyError(f"The expression is nested more than {MAX_DEPTH} levels deep")
        return self._extend(self._take_operand(depth + 1), min_power, depth)

    def _extend(self, left: Term, min_power: int, depth: int) -> Term:
        while min_power < (power := _POWERS.get(symbol := self._token, 0)) < _POWERS[b"!"]:
            self._advance()
            is_right_associative = symbol == b"^"
            right = self._take_expression(power - is_right_associative, depth + 1)
            left = Application(symbol, [left, right])
        return left

    def _take_operand(self, depth: int) -> Term:
        if self._token == b"(":
            return self._take_parentheses(depth)
        if self._accept(b"!"):
            return Application(b"!", [self._take_expression(_POWERS[b"!"], depth)])
        if self._kind == "property":
            name = _ESCAPE.sub(rb"\1", self._token[1:])
            self._advance()
            return self._properties.setdefault(name, Property(name))
        if self._kind == "name":
            return self._take_call(depth)
        value = self._read_constant()
        self._advance()
        return LiteralValue(value)

    def _take_parentheses(self, depth: int) -> Term:
        """Parse ``(((a + b) + c) + d)`` in a loop. Query builders nest once for each operand."""
        count = 0
        while self._accept(b"("):
            count += 1
        term = self._take_operand(depth)
        for _ in range(count):
            term = self._extend(term, 0, depth)
            self._expect(b")")
        return term

    def _read_constant(self) -> Value:
        token = self._token
        if self._kind == "string":
            return _ESCAPE.sub(rb"\1", token[1:-1])
        if self._kind == "parameter":
            if token[1:] not in self._params:
                raise ReplyError(b"No such parameter `%b`" % token[1:])
            return self._params[token[1:]]
        sign = token if self._accept(b"-") or self._accept(b"+") else b""
        if self._kind != "number":
            raise self._reject()
        return float(sign + self._token)

    def _take_call(self, depth: int) -> Term:
        name = self._token
        self._advance()
        if name == b"NULL":
            return LiteralValue(None)
        if not self._accept(b"("):
            raise ReplyError(b"Unknown symbol '%b'" % name)
        arguments: list[Term] = []
        while not self._accept(b")"):
            if arguments:
                self._expect(b",")
            arguments.append(self._take_expression(0, depth))
        check_call(name.lower(), len(arguments))
        return Application(name.lower(), arguments)
