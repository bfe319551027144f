"""Keeps users' text from acting on a terminal, and from adding lines to a log or to INFO."""

from __future__ import annotations


def escape_text(text: str, keep: str = "") -> str:
    r"""Return the text with Python's escapes for all unprintable characters that ``keep`` lacks.

    Those include all line separators, and the characters that reverse the direction of text. A byte
    that was decoded with `surrogateescape` is shown as that byte.

    >>> print(escape_text("caf\u00e9\n\x1b[2J\u202e\udcff"))
    café\n\x1b[2J\u202e\xff
    """
    if text.isprintable():
        return text
    return "".join([char if char.isprintable() or char in keep else _escape(char) for char in text])


def _escape(char: str) -> str:
    return f"\\x{ord(char) - 0xDC00:x}" if "\udc80" <= char <= "\udcff" else ascii(char)[1:-1]
