"""Splits a query into tokens, and reads them from left to right."""

# Compiled by mypyc.
from __future__ import annotations

import re
from math import isnan
from typing import Final

from mypy_extensions import i64

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.words import unescape

# Parsing blocks the server, so these limits bound its duration.
MAX_QUERY_BYTES: Final = 1 << 20
MAX_TOKENS: Final = 32_768

_PUNCTUATION: Final = "(){}[]|:;~%"
# For each byte value, the token kind if the byte is a token by itself, and otherwise "".
_KINDS: Final = [chr(byte) if chr(byte) in _PUNCTUATION else "" for byte in range(256)]
_LETTER: Final = rb"[\w\x80-\xff]"
_IS_LETTER: Final = bytes([bool(re.match(_LETTER, bytes([byte]))) for byte in range(256)])
_MISSING: Final = b"ismissing"
_TERM: Final = rb"(?:%b++|\\[\s!-/:-@\[-`{-~])++" % _LETTER
_NUMBER: Final = rb"[-+]?(?:(?:\d++\.?+\d*+|\.\d++)(?:[eE][-+]?\d++)?+|(?i:inf))"
_WORD: Final = rb"(?:%b(?!%b|\\)|%b)" % (_NUMBER, _LETTER, _TERM)
_DOUBLE_QUOTED: Final = rb'"(?:[^"\\]|\\.)*+"'
_SINGLE_QUOTED: Final = rb"(?<!\\)'(?:[^'\\]|\\.)*+'"


def _compile(quoted: bytes, extra: bytes) -> re.Pattern[bytes]:
    """Return the regex that matches one token.

    As in Redis, punctuation that the regex does not match is skipped, but still separates tokens.
    """
    value = rb"(?>%b|\$%b|%b)" % (_WORD, _TERM, quoted)
    alternatives = [
        b"[%b]" % re.escape(_PUNCTUATION.encode()),
        rb"(?P<field>@%b)" % _TERM,
        extra,
        rb"(?P<word>(?>%b))(?!\*)" % _WORD,
        rb"(?P<affix>\*%b\*?|%b\*)" % (value, value),
        rb"(?P<parameter>\$%b)" % _TERM,
        rb"(?P<quoted>%b)" % quoted,
        # An unclosed quote consumes the rest of the query. Otherwise each later quote would be
        # scanned to the end again, which takes quadratic time.
        rb'=>|[-*]|(?P<unclosed>".*)',
    ]
    return re.compile(b"|".join(filter(None, alternatives)), re.DOTALL)


_QUOTED: Final = b"(?:%b|%b)" % (_DOUBLE_QUOTED, _SINGLE_QUOTED)
_TOKENS: Final = {
    1: _compile(_DOUBLE_QUOTED, b""),
    2: _compile(
        _QUOTED,
        rb"(?P<wildcard>w%b)|(?P<knn>=>\s*+\[)|(?P<missing>(?i:%b)\s*+\()" % (_QUOTED, _MISSING),
    ),
}


class _Token:
    def __init__(self, kind: str, start: i64, end: i64) -> None:
        self.kind = kind
        self.start = start
        self.end = end


def _split(text: bytes, dialect: int) -> list[_Token]:
    """Split a query into at most MAX_TOKENS tokens. Common tokens bypass the slow regex."""
    tokens: list[_Token] = []
    at: i64 = 0
    while at < len(text) and len(tokens) < MAX_TOKENS:
        if text[at] == ord(" "):
            at += 1
            continue
        if kind := _KINDS[text[at]]:
            token = _Token(kind, at, at + 1)
        elif end := _find_plain_end(text, at):
            token = _Token("field" if text[at] == ord("@") else "word", at, end)
        elif match := _TOKENS[dialect].search(text, at):
            token = _Token(match.lastgroup or match[0].decode(), match.start(), match.end())
        else:
            break
        tokens.append(token)
        at = token.end
    return tokens


def _find_plain_end(text: bytes, start: i64) -> i64:
    """Return the end of ``@name``, ``name`` or ``1.5`` if a delimiter follows, and otherwise 0."""
    length: i64 = len(text)
    first = start + 1 if text[start] == ord("@") else start
    at = _skip_digits(text, first)
    if first == start and at > first and at < length and text[at] == ord("."):
        at = _skip_digits(text, at + 1)
    else:
        while at < length and _IS_LETTER[text[at]]:
            at += 1
    if at - start == len(_MISSING) and text[start:at].lower() == _MISSING:
        return 0  # `ismissing(` is a single token, so leave this word to the regex
    is_delimited = at == length or text[at] == ord(" ") or bool(_KINDS[text[at]])
    return at if at > first and is_delimited else 0


def _skip_digits(text: bytes, at: i64) -> i64:
    while at < len(text) and text[at] >= ord("0") and text[at] <= ord("9"):
        at += 1
    return at


class Tokens:
    """A cursor over the tokens of a query.

    kind     the kind of the next token: the name of its regex group, its punctuation, or "end"
    used     the parameters that have been substituted
    fields   the names of the fields that the query has mentioned so far
    """

    def __init__(self, text: bytes, dialect: int, params: dict[bytes, bytes]) -> None:
        self._text = text
        self._tokens = _split(text[:MAX_QUERY_BYTES], dialect)
        if len(text) > MAX_QUERY_BYTES or len(self._tokens) == MAX_TOKENS:
            raise ReplyError(
                f"Query is too long: the limits are {MAX_QUERY_BYTES} bytes and {MAX_TOKENS} tokens"
            )
        self._tokens.append(_Token("end", len(text), len(text)))
        self._position = 0
        self._params = params
        self._size = len(text)  # the length of the query plus all substituted parameters
        self.dialect = dialect
        self.kind = self._tokens[0].kind
        self.used: dict[bytes, bytes] = {}
        self.fields: set[bytes] = set()

    def take(self, kind: str) -> bytes:
        """Take a token of this kind and return its text, or raise a syntax error."""
        if self.kind != kind:
            raise self.fail()
        position = self._position
        self._position = position + 1
        self.kind = self._tokens[position + 1].kind
        return self._read(position)

    def _read(self, position: int) -> bytes:
        token = self._tokens[position]
        return self._text[token.start : token.end]

    def accept(self, kind: str) -> bool:
        """Take the next token if it is of this kind, and return whether it was."""
        return self.kind == kind and bool(self.take(kind))

    def accept_keyword(self, keyword: bytes) -> bool:
        """Take the next token if it is this word in any case, and return whether it was."""
        is_next = self.kind == "word" and self._read(self._position).lower() == keyword
        return is_next and self.accept("word")

    def peek_separator(self) -> bytes:
        """Return the punctuation between the previous token and the next, such as ``>=``."""
        if self.kind == "end":
            return b""
        before, after = self._tokens[self._position - 1 : self._position + 1]
        return self._text[before.end : after.start].strip().removesuffix(b"+").strip()

    def take_value(self) -> bytes:
        """Take a word, a quoted string or a parameter, and return its value."""
        if self.kind in ("parameter", "quoted"):
            return self.resolve(self.take(self.kind))
        return unescape(self.take("word"))

    def resolve(self, text: bytes) -> bytes:
        """Return the unescaped value of a word, a quoted string or a parameter.

        Raises ReplyError.
        """
        if text.startswith(b"$"):
            return unescape(self.substitute(text))
        return unescape(text[1:-1] if text.startswith((b'"', b"'")) else text)

    def substitute(self, text: bytes) -> bytes:
        """Return the value of the parameter ``$name`` as it was sent. Raises ReplyError."""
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
        value = self.substitute(name)
        bound = parse_bound(value)
        if bound is None:
            raise ReplyError(b"Invalid numeric value (%b) for parameter `%b`" % (value, name[1:]))
        return sign * bound[0], is_exclusive or bound[1]

    def fail(self, problem: bytes = b"Syntax error", back: int = 0) -> ReplyError:
        """Return an error that points at the next token, or ``back`` tokens before it."""
        position = min(self._position - back, len(self._tokens) - 2)  # skip the "end" token
        text = self._read(position).lstrip(b"@$")[:100]
        return ReplyError(
            b"%b at offset %d near %b" % (problem, self._tokens[position].start, text)
        )


def get_parameter(params: dict[bytes, bytes], name: bytes) -> bytes:
    """Return the value of a parameter from PARAMS. Raises ReplyError if it is missing."""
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
