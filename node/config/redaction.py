"""Decides how much of an invalid config line an error may show.

Such a line cannot be trusted to have its password in the declared place: its name may be misspelt,
or two lines may have run together. So only what is known to be harmless is shown.
"""

from __future__ import annotations

import re
from typing import Final

from sentrio.node.config.directive import Directive
from sentrio.node.protocol.redaction import redact_urls

REDACTED: Final = "(redacted)"
_NAME: Final = re.compile(r"[\w.-]*", re.ASCII)
_WORD: Final = re.compile(r""""(?:[^"\\]++|\\.)*+"|'[^']*'|\S+""")
_PRECEDES_SECRET: Final = re.compile(r"pas|auth|secret|^#", re.IGNORECASE)
# For each statement, the number of leading arguments that are no passwords.
_HARMLESS_ARGUMENTS: Final = {
    "include": 1,
    "loadmodule": 1,
    "rename-command": 2,
    "sentinel": 6,
    "user": 1,
}


def redact_line(line: str, directives: dict[str, Directive], is_option: bool = False) -> str:
    """Return a config line without the words that may be passwords.

    ``directives`` has the declared directives by name. ``is_option`` says that the line comes from
    the command line, where its first word is certain to be meant as a name.

    >>> redact_line("requirpass sesame", {})
    'requirpass (redacted)'
    """
    words = list(_WORD.finditer(line))
    name = _NAME.findall(line)[0]
    directive = directives.get(name.lower())
    is_known = directive is not None or name.lower() in _HARMLESS_ARGUMENTS
    if not words or not (is_known or is_option or (len(words) > 1 and name == words[0][0])):
        return REDACTED
    if name != words[0][0]:
        return f"{name} {REDACTED}"
    count = _HARMLESS_ARGUMENTS.get(name.lower(), 0)
    # A module does not declare which of its directives are sensitive.
    if directive is not None and not directive.sensitive and "." not in name:
        count = len(words) if directive.multiple else 1
    last = words[0]
    for last in words[1 : count + 1]:
        if _PRECEDES_SECRET.search(last[0]):
            break
    return redact_urls(line if last is words[-1] else f"{line[: last.end()]} {REDACTED}")
