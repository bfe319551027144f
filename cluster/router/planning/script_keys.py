"""Guesses from its text whether a script uses keys that it does not declare.

A node runs a script fast, but stops it halfway at a key of another node. The router can run any
script, at the price of a round trip for each command. So a wrong "yes" only costs time, and a wrong
"no" gives the error that names a hash tag.
"""

from __future__ import annotations

import re
from typing import Final

from sentrio.node.engine.command import Command
from sentrio.node.engine.command_table import CommandTable

# Any client chooses the text, so no pattern may take more than linear time.
_COMMENT: Final = re.compile(rb"--\[(={0,16})\[.*?(?:\]\1\]|\Z)|--[^\n]*", re.DOTALL)
# A call, with its first argument and the next one. Those may have one level of parentheses.
_ARGUMENT: Final = rb"\s*((?:[^,()]|\([^()]*\))*)"
_CALL: Final = re.compile(rb"\b(?:redis|server)\.p?call\s*\(" + _ARGUMENT + b",?" + _ARGUMENT)
_LITERAL: Final = re.compile(rb"""["'](\w+)["']\s*""")
# An alias for that function, whose calls are not followed.
_ALIAS: Final = re.compile(rb"=\s*(?:redis|server)\.p?call\b(?!\s*\()")
_DECLARED: Final = re.compile(rb"KEYS\s*\[[^\]]*\]|unpack\s*\(\s*KEYS\b.*")
_ASSIGNMENT: Final = re.compile(rb"\b((?:\w++\s*+,\s*+){0,16}+\w++)\s*+=\s*+(KEYS\b[^\n;]*)")
_LOOP: Final = re.compile(rb"for\s+\w+\s*,\s*(\w+)\s+in\s+i?pairs\s*\(\s*KEYS\s*\)")
_PARAMETERS: Final = re.compile(rb"\bfunction\b[^(\n]{0,100}+\(([^()]*+)\)")
_CONCATENATION: Final = b".."


def may_use_other_keys(text: bytes, table: CommandTable) -> bool:
    """Return whether a script seems to compute key names, or to list or flush all keys."""
    text = _COMMENT.sub(b"", text)
    is_joining = _CONCATENATION in text
    if (is_joining or b"KEYS" not in text) and _ALIAS.search(text):
        return True
    names = set(_LOOP.findall(text))
    for targets, values in _ASSIGNMENT.findall(text):
        if _CONCATENATION not in values:
            names.update(re.findall(rb"\w+", targets))
    if not is_joining:
        # Without a way to make new names, a helper function can only be given declared ones.
        names.update(re.findall(rb"\w+", b" ".join(_PARAMETERS.findall(text))))
    for name, argument in _CALL.findall(text):
        literal = _LITERAL.fullmatch(name)
        command = None if literal is None else table.find([literal[1]])
        if type(command) is Command and not command.spec.keys:
            if command.uses_data or command.name == b"info":
                return True
        if literal is None or (type(command) is Command and _begins_with_key(command)):
            if argument.strip() not in names and _DECLARED.fullmatch(argument.strip()) is None:
                return True
    return False


def _begins_with_key(command: Command) -> bool:
    for keys in command.spec.keys[:1]:
        return keys.index == 1 and keys.keynum is None and keys.is_key
    return False


def has_hash_tag(key: bytes) -> bool:
    """Return whether a key has a hash tag, which shows that its author knows about clusters."""
    start = key.find(b"{")
    return start >= 0 and key.find(b"}", start) > start + 1
