"""The page of commands, from their declarations and the source text of the tests."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from docgen.pages.evidence import find_evidence, find_servers
from docgen.pages.markdown import format_table
from sentrio.cluster.composition import install_cluster
from sentrio.node.composition import DATA_TYPES, compose
from sentrio.node.config import make_config
from sentrio.node.engine.command import Command
from sentrio.node.engine.syntax import parse, render
from sentrio.node.system.clock import SystemClock
from sentrio.node.system.log import Log
from sentrio.node.system.network import SystemNetwork
from tests.differential.families import NEWER_FAMILIES

ROOT: Final = Path(__file__).resolve().parents[2]
NAME: Final = "reference/commands.md"

_INTRODUCTION: Final = """\
# Commands

<!-- Written by `python -m docgen.pages` from the declarations and the tests. -->

These are all the commands that `sentrio node` accepts. They follow the semantics of Redis 7.4,
apart from a few [differences](differences.md). For flags, key positions and ACL categories, ask the
server: `COMMAND INFO name` or `COMMAND DOCS name`.

*Since* is the Redis version that introduced the command. Deprecated commands still work. The last
column is explained under [How commands are tested](#how-commands-are-tested).

"""

_TESTS: Final = """\
## How commands are tested

The *Tested* column is derived from the source code of the tests:

| Label | How the command is called |
| --- | --- |
| random | With random valid and invalid arguments, on both Sentrio and a real server. Replies in \
both protocols, effects, events and data must match (`tests/differential/families`) |
| compared | In scripted sessions on both Sentrio and a real server. The replies must match \
(`tests/differential`) |
| unit | Inside the test process (`tests/unit`) |
| processes | On running servers, with real clients and Redis servers (`tests/integration`) |
| simulated | On servers in virtual time, with faults drawn from a seed (`tests/simulation`) |
| chaos | On servers that are being killed, paused and disconnected (`tests/chaos`) |

*Against* names the real servers used in the first two kinds of test. The output of COMMAND is
compared with Redis 7.0 for every command that version has.
"""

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


def _row(command: Command, evidence: Sequence[str], servers: Sequence[str]) -> Sequence[str]:
    spec = command.spec
    syntax = render(parse(spec.syntax, len(spec.keys)))
    name = f"{spec.name.replace('|', ' ').upper()} {syntax}".strip()
    summary = spec.summary
    if spec.deprecated_since:
        summary += f" *Deprecated since {spec.deprecated_since}"
        summary += f", use {spec.replaced_by}.*" if spec.replaced_by else ".*"
    if spec.complexity:
        summary += f"<br>Complexity: {spec.complexity}"
    tested = ", ".join(evidence) + (f"<br>Against {', '.join(servers)}" if servers else "")
    return f"`{name}`", summary, spec.since, tested


def write() -> str:
    """Return the whole page, with how each command is tested."""
    commands = installed_commands()
    names = [command.spec.name for command in commands]
    evidence = find_evidence(ROOT / "tests", names)
    servers = find_servers(ROOT / "tests", names, NEWER_FAMILIES)
    parts = [_INTRODUCTION]
    for group, title in _TITLES.items():
        members = [command for command in commands if command.spec.group == group]
        if members:
            rows = [
                _row(member, evidence[_name(member)], servers[_name(member)])
                for member in sorted(members, key=_name)
            ]
            table = format_table(("Command", "Description", "Since", "Tested"), rows)
            parts.append(f"## {title}\n\n{table}\n")
    return "".join(parts) + _TESTS


def _name(command: Command) -> str:
    return command.spec.name
