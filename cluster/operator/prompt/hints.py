"""Help and completion for the line that is being typed."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from sentrio.cluster.operator.prompt.command_docs import CommandHelp


class Hint(NamedTuple):
    """The help and the completions for an unfinished line.

    ``usage`` is the syntax of the line's command, and ``summary`` says what the command does. Both
    are empty if the command is unknown. ``word`` is the line's last word as it was typed, and
    ``candidates`` are the command names and keywords that begin with that word, sorted.
    """

    usage: str
    summary: str
    word: str
    candidates: list[str]


def find_hint(commands: Mapping[str, CommandHelp], line: str) -> Hint:
    """Return the hint for a line. ``commands`` comes from `read_command_docs`."""
    *finished, word = re.split(r"\s+", line.lstrip())
    words = [each.upper() for each in (*finished, word)]
    name = next((each for each in (" ".join(words[:2]), words[0]) if each in commands), "")
    prefix = " ".join(words)
    candidates = {
        each.rpartition(" ")[2]
        for each in commands
        if prefix and each.startswith(prefix) and each.count(" ") == len(finished)
    }
    if not name:
        return Hint("", "", word, sorted(candidates))
    found = commands[name]
    if word and len(finished) > name.count(" "):
        candidates.update(each for each in found["keywords"] if each.startswith(words[-1]))
    summary = f"{found['summary']} {found['complexity']}".strip()
    return Hint(f"{name} {found['syntax']}".strip(), summary, word, sorted(candidates))
