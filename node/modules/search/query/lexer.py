"""Splits a query into tokens, and reads them from left to right."""

from __future__ import annotations

import re
from itertools import islice
from math import isnan
from typing import Final

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.words import unescape

# Parsing cannot pause, so its time is limited.
MAX_QUERY_BYTES: Final = 1 << 20
MAX_TOKENS: Final = 32_768

_LETTER: Final = rb"[\w\x80-\xff]"
_TERM: Final = rb"(?:%b++|\\[\s!-/:-@\[-`{-~])++" % _LETTER
_NUMBER: Final = rb"[-+]?(?:(?:\d++\.?+\d*+|\.\d++)(?:[eE][-+]?\d++)?+|(?i:inf))"
_WORD: Final = rb"(?:%b(?!%b|\\)|%b)" % (_NUMBER, _LETTER, _TERM)
_DOUBLE_QUOTED: Final = rb'"(?:[^"\\]|\\.)*+"'
_SINGLE_QUOTED: Final = rb"(?<!\\)'(?:[^'\\]|\\.)*+'"


def _compile(quoted: bytes, extra: bytes) -> re.Pattern[bytes]:
    """Return the pattern of a token. As in Redis, other punctuation only separates tokens."""
    value = rb"(?>%b|\$%b|%b)" % (_WORD, _TERM, quoted)
    alternatives = [
        rb"[(){}\[\]|:;~%]",
        rb"(?P<field>@%b)" % _TERM,
        extra,
        rb"(?P<word>(?>%b))(?!\*)" % _WORD,
        rb"(?P<affix>\*%b\*?|%b\*)" % (value, value),
        rb"(?P<parameter>\$%b)" % _TERM,
        rb"(?P<quoted>%b)" % quoted,
        # A quote that is not closed takes the rest, or each further quote would scan that again.
        rb'=>|[-*]|(?P<unclosed>".*)',
    ]
    return re.compile(b"|".join(filter(None, alternatives)), re.DOTALL)


_QUOTED: Final = b"(?:%b|%b)" % (_DOUBLE_QUOTED, _SINGLE_QUOTED)
_TOKENS: Final = {
    1: _compile(_DOUBLE_QUOTED, b""),
    2: _compile(
        _QUOTED,
        rb"(?P<wildcard>w%b)|(?P<knn>=>\s*+\[)|(?P<missing>(?i:ismissing)\s*+\()" % _QUOTED,
    ),
}


class Tokens:
    """A cursor over the tokens of a query.

    kind     of the next token: the name of its group in the pattern, its punctuation, or "end"
    used     the parameters that have been substituted
    fields   the names of the fields that have been taken
    """

    def __init__(self, text: bytes, dialect: int, params: dict[bytes, bytes]) -> None:
        self._tokens = list(islice(_TOKENS[dialect].finditer(text, 0, MAX_QUERY_BYTES), MAX_TOKENS))
        if len(text) > MAX_QUERY_BYTES or len(self._tokens) == MAX_TOKENS:
            raise ReplyError(
                f"Query is too long: the limits are {MAX_QUERY_BYTES} bytes and {MAX_TOKENS} tokens"
            )
        self._kinds = [token.lastgroup or token[0].decode() for token in self._tokens]
        self._kinds.append("end")
        self._position = 0
        self._params = params
        self._size = len(text)  # with the parameters that have been substituted
        self.dialect = dialect
        self.kind = self._kinds[0]
        self.used: dict[bytes, bytes] = {}
        self.fields: set[bytes] = set()

    def take(self, kind: str) -> bytes:
        """Take a token of this kind and return its text, or raise a syntax error."""
        if self.kind != kind:
            raise self.fail()
        position = self._position
        self._position = position + 1
        self.kind = self._kinds[position + 1]
        return self._tokens[position][0]

    def accept(self, kind: str) -> bool:
        """Take the next token if it is of this kind, and return whether it was."""
        return self.kind == kind and bool(self.take(kind))

    def accept_keyword(self, keyword: bytes) -> bool:
        """Take the next token if it is this word in any case, and return whether it was."""
        is_next = self.kind == "word" and self._tokens[self._position][0].lower() == keyword
        return is_next and self.accept("word")

    def peek_separator(self) -> bytes:
        """Return the punctuation between the previous token and the next, such as ``>=``."""
        if self.kind == "end":
            return b""
        before, after = self._tokens[self._position - 1 : self._position + 1]
        return after.string[before.end() : after.start()].strip().removesuffix(b"+").strip()

    def take_value(self) -> bytes:
        """Take a word, a string in quotes or a parameter, and return what it stands for."""
        if self.kind in ("parameter", "quoted"):
            return self.resolve(self.take(self.kind))
        return unescape(self.take("word"))

    def resolve(self, text: bytes) -> bytes:
        """Return what a word, a string in quotes or a parameter stands for."""
        if not text.startswith(b"$"):
            return unescape(text[1:-1] if text.startswith((b'"', b"'")) else text)
        if self.dialect == 1:
            raise self.fail(back=1)
        value = self.used[text[1:]] = get_parameter(self._params, text[1:])
        self._size += len(value)
        if self._size > MAX_QUERY_BYTES:
            raise self.fail(b"Query is too long", back=1)
        return value

    def take_bound(self) -> tuple[float, bool]:
        """Take a number, and return it and whether a parenthesis marks it as exclusive."""
        is_exclusive = self.accept("(")
        if self.kind == "word":
            bound = parse_bound(self.take("word"))
            if bound is None:
                raise self.fail(back=1)
            return bound[0], is_exclusive
        sign = -1 if self.accept("-") else 1
        name = self.take("parameter")
        value = self.resolve(name)
        bound = parse_bound(value)
        if bound is None:
            raise ReplyError(b"Invalid numeric value (%b) for parameter `%b`" % (value, name[1:]))
        return sign * bound[0], is_exclusive or bound[1]

    def fail(self, problem: bytes = b"Syntax error", back: int = 0) -> ReplyError:
        """Return an error about the next token, or the one that is ``back`` tokens before it."""
        token = self._tokens[min(self._position - back, len(self._tokens) - 1)]
        text = token[0].lstrip(b"@$")[:100]
        return ReplyError(b"%b at offset %d near %b" % (problem, token.start(), text))


def get_parameter(params: dict[bytes, bytes], name: bytes) -> bytes:
    """Return a value of PARAMS. Raises ReplyError."""
    if name not in params:
        raise ReplyError(b"No such parameter `%b`" % name)
    return params[name]


def parse_bound(text: bytes) -> tuple[float, bool] | None:
    """Return the number at an end of a range and whether it is exclusive, or None.

    >>> parse_bound(b"(1.5"), parse_bound(b"-inf"), parse_bound(b"nan")
    ((1.5, True), (-inf, False), None)
    """
    digits = text.removeprefix(b"(")
    try:
        number = float(digits)
    except ValueError:
        return None
    return None if isnan(number) or ord("_") in text else (number, digits != text)
