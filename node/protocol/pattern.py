r"""Glob-style patterns as KEYS, SCAN, PSUBSCRIBE and CONFIG GET match them (`stringmatchlen`).

`*` matches any text, `?` any byte, `[a-c]` and `[^a-c]` any byte in or not in a class; `\` makes
the next byte literal. No pattern is an error: an unterminated class ends with the pattern, a `\` at
the end stands for itself, and in `[a-]` the range ends with `]`. Two oddities of Redis are kept:
only the empty pattern matches the empty text, and in ranges, bytes from 128 on compare as negative
numbers.

A pattern becomes a regular expression that uses atomic groups to limit backtracking. The part
between one `*` and the next is matched at the first place where it fits and never tried elsewhere,
which is always sufficient. The time is therefore at most proportional to the product of both
lengths, whatever the pattern.
"""

# Compiled by mypyc.
from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Final

Matcher = Callable[[bytes], bool]

STAR: Final = b""
"""The pattern element for `*`.

Every other element is the set of bytes that are allowed at one position, in ascending order.
"""

ANY: Final = bytes(range(256))

NOTHING: Final = b"\x00\x00"
"""The pattern element that matches no byte. Its length distinguishes it from STAR and from a class
with one byte.
"""

MAX_STARS: Final = 1000
"""Redis's nesting limit: a pattern with more `*` than this matches nothing.

Consecutive stars count as one, and a trailing star does not count.
"""

MAX_COMPILED: Final = 1024
"""The maximum length of a pattern that is compiled to a regular expression or cached.

A longer expression would take up memory in the cache of the `re` module.
"""


def parse(pattern: bytes, nocase: bool = False) -> list[bytes]:
    """Parse a pattern into elements: the allowed bytes for each position, or STAR for `*`."""
    elements: list[bytes] = []
    n = len(pattern)
    i = 0
    while i < n:
        char = pattern[i]
        if char == 42:  # b"*"
            if not elements or elements[-1] != STAR:
                elements.append(STAR)
        elif char == 63:  # b"?"
            elements.append(ANY)
        elif char == 91:  # b"["
            allowed, i = _parse_class(pattern, i + 1, nocase)
            elements.append(allowed)
        else:
            if char == 92 and n - i >= 2:  # a backslash
                i += 1
            elements.append(_fold(pattern[i]) if nocase else pattern[i : i + 1])
        i += 1
    return elements


def _parse_class(pattern: bytes, i: int, nocase: bool) -> tuple[bytes, int]:
    """Parse a character class. ``i`` is the index after its opening bracket.

    Return the bytes that the class allows, and the index of the class's last byte in the pattern.
    """
    n = len(pattern)
    negated = pattern[i : i + 1] == b"^"
    if negated:
        i += 1
    members: set[int] = set()
    while True:
        if i >= n:
            i = n - 1
            break
        char = pattern[i]
        if char == 92 and n - i >= 2:  # a backslash
            i += 1
            members.add(pattern[i])
        elif char == 93:  # b"]"
            break
        elif n - i >= 3 and pattern[i + 1] == 45:  # b"-"
            members.update(_find_range(char, pattern[i + 2], nocase))
            i += 2
        elif nocase:
            members.update(_fold(char))
        else:
            members.add(char)
        i += 1
    allowed = bytes(char for char in range(256) if (char in members) is not negated)
    return allowed or NOTHING, i


def _fold(char: int) -> bytes:
    one = bytes((char,))
    lower = one.lower()
    upper = one.upper()
    return one if lower == upper else upper + lower


def _sign(char: int) -> int:
    return char - 256 if char > 127 else char


def _find_range(first: int, last: int, nocase: bool) -> list[int]:
    start, end = sorted((_sign(first), _sign(last)))
    if not nocase:
        return [char for char in range(256) if start <= _sign(char) <= end]
    fold = bytes(range(256)).lower()
    start = _sign(fold[start & 255])
    end = _sign(fold[end & 255])
    return [char for char in range(256) if start <= _sign(fold[char]) <= end]


def _allows(allowed: bytes, char: int) -> bool:
    return char in allowed and allowed != NOTHING


def match_elements(elements: list[bytes], text: bytes) -> bool:
    """Match ``text`` against parsed elements, backtracking to the last `*` only."""
    if not text:
        return not elements
    n = len(elements)
    size = len(text)
    i = j = 0
    star = -1
    mark = 0
    while j < size:
        if i < n and elements[i] == STAR:
            star = i
            mark = j
            i += 1
            if i == n:
                return True
        elif i < n and _allows(elements[i], text[j]):
            i += 1
            j += 1
        elif star >= 0:
            i = star + 1
            mark += 1
            j = mark
        else:
            return False
    if i < n and elements[i] == STAR:
        i += 1
    return i == n


def _translate(allowed: bytes) -> bytes:
    """Return the regular expression of one element."""
    if len(allowed) == 1:
        return re.escape(allowed)
    if allowed == ANY:
        return b"."
    if allowed == NOTHING:
        return b"(?!)"
    return b"[" + b"".join(b"\\x%02x" % char for char in allowed) + b"]"


def _build(pattern: bytes, nocase: bool) -> Matcher:
    elements = parse(pattern, nocase)
    stars = elements.count(STAR)
    if stars - (elements[-1:] == [STAR]) > MAX_STARS:
        return lambda text: False
    if elements == [STAR]:
        return bool
    if stars <= 1 and all(len(allowed) <= 1 for allowed in elements):
        literal = b"".join(elements)
        if stars == 0:
            return lambda text: text == literal
        if elements[-1] == STAR:
            return lambda text: text.startswith(literal)
        if elements[0] == STAR:
            return lambda text: text.endswith(literal)
    if len(pattern) > MAX_COMPILED:
        return lambda text: match_elements(elements, text)
    segments = [b""]
    for allowed in elements:
        if allowed == STAR:
            segments.append(b"")
        else:
            segments[-1] += _translate(allowed)
    expression = segments[0]
    if stars:
        for segment in segments[1:-1]:
            expression += b"(?>.*?" + segment + b")"
        expression += b".*" + segments[-1]
    match = re.compile(expression, re.DOTALL).fullmatch
    return lambda text: match(text) is not None


_build_cached = lru_cache(maxsize=1024)(_build)


def compile(pattern: bytes, nocase: bool = False) -> Matcher:  # noqa: A001
    """Return a function that tests whether a string matches ``pattern``."""
    if len(pattern) > MAX_COMPILED:
        return _build(pattern, nocase)
    return _build_cached(pattern, nocase)


class GlobFilter:
    """Filters a list of strings by a glob pattern.

    Most strings are rejected by cheap tests for the pattern's literal prefix, its literal suffix,
    and its longest literal part in between.

    >>> GlobFilter(b"user:*[0-9]:name").select([b"user:1:name", b"user:x:name", b"user:1", b"job"])
    [b'user:1:name']
    """

    __slots__ = ("_prefix", "_inner", "_suffix", "_match")

    def __init__(self, pattern: bytes) -> None:
        runs: list[list[bytes]] = [[]]
        elements = parse(pattern)
        for allowed in elements:
            if len(allowed) == 1:
                runs[-1].append(allowed)
            else:
                runs.append([])
        literals = [b"".join(run) for run in runs]
        self._prefix = literals[0]
        self._inner = max([b"", *literals[1:-1]], key=len)
        self._suffix = literals[-1]
        self._match: Matcher | None = compile(pattern)
        # For "prefix*" and "*inner*", the tests for the literal parts are sufficient.
        if elements[-1:] == [STAR] and elements.count(STAR) == len(runs) - 1:
            if (self._prefix and len(runs) == 2) or (not self._prefix and len(runs) == 3):
                self._match = None

    def select(self, texts: list[bytes]) -> list[bytes]:
        """Return the strings that match the pattern, in their original order."""
        prefix, suffix, match = self._prefix, self._suffix, self._match
        if prefix:
            texts = [text for text in texts if text.startswith(prefix)]
        if suffix:
            texts = [text for text in texts if text.endswith(suffix)]
        if self._inner:
            texts = _select_containing(texts, self._inner)
        return texts if match is None else [text for text in texts if match(text)]


def _select_containing(texts: list[bytes], part: bytes) -> list[bytes]:
    """Return the strings that contain ``part``.

    The strings are concatenated and searched together, which avoids one call per string.
    """
    found: list[bytes] = []
    joined = b"".join(texts)
    at = joined.find(part)
    end = 0
    for text in texts:
        if at < 0:
            break
        end += len(text)
        if at < end:
            if at + len(part) <= end:
                found.append(text)
            at = joined.find(part, end)
    return found


_make_selector = lru_cache(maxsize=64)(GlobFilter)


def compile_selector(pattern: bytes) -> GlobFilter:
    """Return a :class:`GlobFilter` for a pattern, from a cache unless the pattern is long."""
    return GlobFilter(pattern) if len(pattern) > MAX_COMPILED else _make_selector(pattern)


def matches(pattern: bytes, text: bytes, nocase: bool = False) -> bool:
    """Return whether ``text`` matches a glob pattern. With `nocase`, letter case is ignored.

    >>> matches(b"user:[0-9]*", b"user:42"), matches(b"*", b"")
    (True, False)
    """
    return compile(pattern, nocase)(text)
