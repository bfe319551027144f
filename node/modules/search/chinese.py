"""Finds the words of Chinese text, which has no spaces between them."""

from __future__ import annotations

import re
from typing import Final

CHINESE: Final = b"chinese"

_HAN: Final = r"\u3400-\u9fff\uf900-\ufaff\U00020000-\U0003ffff"
# The blocks of general, CJK and full-width punctuation.
_PUNCTUATION: Final = r"\u2000-\u206f\u3000-\u303f\uff01-\uff0f\uff1a-\uff20\uff5b-\uff65"
_RUN: Final = re.compile(f"([{_HAN}]+)|([^{_HAN}{_PUNCTUATION}]+)")


def cut_token(token: bytes) -> list[bytes]:
    """Split UTF-8 text without ASCII separators into its words, and drop its punctuation.

    Characters of other scripts stay together. For example, "redis支持主从同步。" has the words
    "redis", "支持", "主从" and "同步".
    """
    if token.isascii():
        return [token]
    from rjieba import cut  # its dictionary takes about 30 MB, so only Chinese text loads it

    words: list[str] = []
    for han, other in _RUN.findall(token.decode("utf-8", "surrogateescape")):
        # Guessing unknown words depends on their context, which differs between a query and a
        # document. So use the dictionary alone.
        words += cut(han, hmm=False) if han else [other]
    return [word.encode("utf-8", "surrogateescape") for word in words]
