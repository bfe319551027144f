"""Hides the password of a URL that an error message repeats."""

from __future__ import annotations

import re
from typing import Final

# The `@` of `host:port@bus-port` is followed by a number alone, and that of a login by a host.
_LOGIN: Final = re.compile(r"""[^\s'"(]*:\S*@(?!\d+(?![\w.:-]))""")


def redact_urls(text: str) -> str:
    """Return the text without the logins of its URLs, even of malformed ones.

    >>> redact_urls("'redis:/shop:s@lt@10.0.0.1:6379' or '10.0.0.1:6379@16379'")
    "'(redacted)@10.0.0.1:6379' or '10.0.0.1:6379@16379'"
    """
    return _LOGIN.sub("(redacted)@", text)
