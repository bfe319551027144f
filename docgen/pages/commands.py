"""The page of commands, from their declarations."""

from __future__ import annotations

import itertools
import re
import textwrap
from collections.abc import Iterable
from typing import Final

from docgen.pages.markdown import format_table
from sentrio.cluster.composition import install_cluster
from sentrio.node.composition import DATA_TYPES, compose
from sentrio.node.config import make_config
from sentrio.node.engine.command import Command
from sentrio.node.engine.syntax import parse, render
from sentrio.node.system.clock import SystemClock
from sentrio.node.system.log import Log
from sentrio.node.system.network import SystemNetwork

NAME: Final = "reference/commands.md"

_INTRODUCTION: Final = """\
# Commands

<!-- Written by `python -m docgen.pages` from the declarations of the commands. -->

A node accepts the commands below. They work as in
[Redis 8.8](https://redis.io/docs/latest/commands/), apart from a few [differences](differences.md).
Subcommands are in parentheses, and a command with subcommands also has `HELP`. The commands that
only Sentrio's own servers and tools send are left out.

For a command's syntax, description and complexity, send `COMMAND DOCS name` to any server.
`COMMAND INFO name` returns its flags, key positions and ACL categories.

"""

_EXTRAS: Final = """\
## Commands that Redis lacks

These come from Valkey, or exist only in Sentrio.

"""
# The summaries of most such commands say so.
_ONLY: Final = re.compile(r" Only (?:Sentrio|Valkey) has this command.*")
_FIRST_VALKEY_VERSION: Final = "9."
_OTHER_EXTRAS: Final = ("commandlog|get", "commandlog|len", "commandlog|reset", "scrub")

_TITLES: Final = {
    **{group: title for each in DATA_TYPES for group, title in each.titles.items()},
    "json": "JSON",
    "search": "Search",
    "bloom": "Bloom filters",
    "cuckoo": "Cuckoo filters",
    "cms": "Count-min sketches",
    "timeseries": "Time series",
    "generic": "Keys of any type",
    "pubsub": "Publish and subscribe",
    "transactions": "Transactions",
    "scripting": "Scripts and functions",
    "connection": "Connections",
    "server": "Server",
    "cluster": "Cluster",
}


def installed_commands() -> list[Command]:
    """Return the commands of a node, without containers."""
    clock = SystemClock()
    server = compose(
        make_config(), Log(clock, level="nothing"), clock, SystemNetwork(), install_cluster
    )
    try:
        commands = list(server.engine.table.walk())
    finally:
        server.loop.close()
    return [command for command in commands if command.spec.function is not None]


def _list_names(names: Iterable[str]) -> str:
    """Return a paragraph with these commands, each followed by its subcommands."""
    entries = []
    parts = sorted(name.upper().partition("|")[::2] for name in names)
    for name, group in itertools.groupby(parts, key=lambda part: part[0]):
        subcommands = ", ".join(each for _, each in group if each not in ("", "HELP"))
        entries.append(f"`{name}` ({subcommands})" if subcommands else f"`{name}`")
    return textwrap.fill(", ".join(entries), 120, break_on_hyphens=False)


def _describe(command: Command) -> tuple[str, str]:
    spec = command.spec
    syntax = render(parse(spec.syntax, len(spec.keys)))
    name = f"{spec.name.replace('|', ' ').upper()} {syntax}".strip()
    return f"`{name}`", _ONLY.sub("", spec.summary)


def write() -> str:
    """Return the whole page."""
    commands = [each for each in installed_commands() if "syscmd" not in each.spec.doc_flags]
    parts = [_INTRODUCTION]
    for group, title in _TITLES.items():
        if names := [each.spec.name for each in commands if each.spec.group == group]:
            parts.append(f"## {title}\n\n{_list_names(names)}\n\n")
    extras = sorted(
        _describe(each)
        for each in commands
        if _ONLY.search(each.spec.summary)
        or each.spec.since.startswith(_FIRST_VALKEY_VERSION)
        or each.spec.name in _OTHER_EXTRAS
    )
    return "".join([*parts, _EXTRAS, format_table(("Command", "Description"), extras)])
