"""Hides the password of a URL that an error message repeats."""

from __future__ import annotations

import re
from typing import Final

# The `@` of `host:port@bus-port` is followed by a number alone, and that of a login by a host.
_THROUGH_LOGIN: Final = re.compile(r"(?<!\S)\S*@(?!\d++(?![\w.:-]))")


def redact_urls(text: str) -> str:
    """Return the text without the logins of its URLs, even of malformed ones.

    >>> redact_urls("'redis:/shop:s@lt@10.0.0.1:6379' or '10.0.0.1:6379@16379'")
    "'(redacted)@10.0.0.1:6379' or '10.0.0.1:6379@16379'"
    """
    return _THROUGH_LOGIN.sub(_redact_login, text)


def _redact_login(found: re.Match[str]) -> str:
    """Replace the login at the end of a match. A regular expression would take quadratic time."""
    before, colon, _ = found[0].partition(":")
    start = max(map(before.rfind, "'\"(")) + 1
    return f"{before[:start]}(redacted)@" if colon else found[0]
