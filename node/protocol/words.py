r"""Splitting a line into words, and quoting words, as in inline commands and redis.conf.

Blanks separate words. A word may be quoted:

- In `"double quotes"`, the escapes `\n \r \t \b \a \xHH` stand for bytes. A backslash before any
  other byte stands for that byte.
- In `'single quotes'`, the only escape is `\'`.

A closing quote ends the word, so a blank or the end of the line must follow. Behaviour follows
`sdssplitargs` and `sdscatrepr` in Redis (sds.c).
"""

# Compiled by mypyc.
import re
from typing import Final

from mypy_extensions import i64

MAX_SCANNED_BYTES: Final = 24  # for longer distances, the call of `bytes.find` pays off

_BLANKS: Final = b" \t\n\r\v\f"
_ENDS_WORD: Final = b" \t\n\r"
_QUOTED_ESCAPES: Final = {
    ord("n"): ord("\n"),
    ord("r"): ord("\r"),
    ord("t"): ord("\t"),
    ord("b"): ord("\b"),
    ord("a"): ord("\a"),
}
_WRITTEN_ESCAPES: Final = {
    ord("\\"): b"\\\\",
    ord('"'): b'\\"',
    ord("\n"): b"\\n",
    ord("\r"): b"\\r",
    ord("\t"): b"\\t",
    ord("\a"): b"\\a",
    ord("\b"): b"\\b",
}
_QUOTED: Final = [
    _WRITTEN_ESCAPES.get(byte, b"%c" % byte if 0x20 <= byte < 0x7F else b"\\x%02x" % byte)
    for byte in range(256)
]
_UNESCAPED: Final = bytes([byte for byte in range(256) if len(_QUOTED[byte]) == 1])
_PLAIN: Final = re.compile(rb"[!#-&(-~]+")  # printable ASCII without blanks and quotes
_HEX_DIGITS: Final = b"0123456789abcdefABCDEF"


def find_byte(data: bytes, byte: i64, start: i64) -> i64:
    """Return ``data.find(byte, start)``, but faster in compiled code if the byte is near.

    >>> [find_byte(data, ord(":"), 1) for data in (b":a:", b":a", b"a" * 30 + b":")]
    [2, -1, 30]
    """
    at = start
    while at < len(data) and at < start + MAX_SCANNED_BYTES:
        if data[at] == byte:
            return at
        at += 1
    return data.find(byte, at)


def split_words(line: bytes) -> list[bytes] | None:
    """Return the words of a line, or None if quotes are unbalanced. A NUL byte ends the line.

    >>> split_words(b'SET key "two words"')
    [b'SET', b'key', b'two words']
    """
    end = line.find(b"\0")
    if end >= 0:
        line = line[:end]
    if not any(byte in line for byte in b"\"'\v\f"):
        return line.split()
    words: list[bytes] = []
    at = 0
    while True:
        while at < len(line) and line[at] in _BLANKS:
            at += 1
        if at == len(line):
            return words
        word = bytearray()
        at = _read_word(line, at, word)
        if at < 0:
            return None
        words.append(bytes(word))


def _read_word(line: bytes, at: int, word: bytearray) -> int:
    """Append the word at `line[at:]` to `word`. Return its end, or -1 if quotes are unbalanced."""
    while at < len(line):
        byte = line[at]
        if byte in _ENDS_WORD:
            return at
        if byte == 0x22:
            return _read_double_quoted(line, at + 1, word)
        if byte == 0x27:
            return _read_single_quoted(line, at + 1, word)
        word.append(byte)
        at += 1
    return at


def _read_double_quoted(line: bytes, at: int, word: bytearray) -> int:
    while at < len(line):
        byte = line[at]
        if byte == 0x22:
            return _after_quote(line, at + 1)
        if byte == 0x5C and at + 1 < len(line):
            escaped = line[at + 1]
            digits = line[at + 2 : at + 4]
            if escaped == 0x78 and len(digits) == 2 and all(d in _HEX_DIGITS for d in digits):
                word.append(int(digits, 16))
                at += 4
                continue
            word.append(_QUOTED_ESCAPES.get(escaped, escaped))
            at += 2
            continue
        word.append(byte)
        at += 1
    return -1


def _read_single_quoted(line: bytes, at: int, word: bytearray) -> int:
    while at < len(line):
        byte = line[at]
        if byte == 0x27:
            return _after_quote(line, at + 1)
        if byte == 0x5C and line[at + 1 : at + 2] == b"'":
            word.append(0x27)
            at += 2
            continue
        word.append(byte)
        at += 1
    return -1


def _after_quote(line: bytes, at: int) -> int:
    if at < len(line) and line[at] not in _BLANKS:
        return -1
    return at


def quote(word: bytes) -> bytes:
    """Return the word in double quotes, as printable ASCII that `split_words` can parse."""
    if not word.translate(None, _UNESCAPED):
        return b'"' + word + b'"'
    if not word.translate(None, _UNESCAPED + b'"\\'):  # a fast path, mainly for long JSON documents
        return b'"' + word.replace(b"\\", b"\\\\").replace(b'"', b'\\"') + b'"'
    return b'"' + b"".join([_QUOTED[byte] for byte in word]) + b'"'


def quote_if_needed(word: bytes) -> bytes:
    """Return the word as it is if `split_words` reads it back as one word, and quoted otherwise."""
    return word if _PLAIN.fullmatch(word) else quote(word)
