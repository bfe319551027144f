"""The page of commands, from their declarations and the source text of the tests."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from docs.pages.evidence import find_evidence, find_servers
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

<!-- Written by `python -m docs.pages` from the declarations and the tests. -->

The commands of `sentrio node`, with the semantics of Redis 7.4. Other commands are unknown to it.
*Since* is the version of Redis that introduced the command. Deprecated commands work, but have a
better successor. The server itself returns the same facts and more, such as flags, positions of
keys and ACL categories: `COMMAND INFO name`, `COMMAND DOCS name`.

*Tested* shows how tests call the command, according to their source text:

| tested | how |
| --- | --- |
| random | random calls with valid and invalid arguments, on this server and on a redis-server. \
Replies in both protocols, effects, events and data must be equal (`tests/differential/families`) |
| compared | scripts on this server and on a redis-server. Their replies must be equal \
(`tests/differential`) |
| unit | in the test's process (`tests/unit`) |
| processes | on running servers, with real clients and redis-servers (`tests/integration`) |
| simulated | on servers in virtual time, with faults from a seed (`tests/simulation`) |
| chaos | on servers that are killed, stopped and disconnected meanwhile (`tests/chaos`) |

*Compared with* names the servers of the first two kinds of tests. The answers of COMMAND are
compared with those of Redis 7.0, for all commands that it has.

"""

_TITLES: Final = {
    **{group: title for each in DATA_TYPES for group, title in each.titles.items()},
    "generic": "Keys of any type",
    "pubsub": "Publish and subscribe",
    "transactions": "Transactions",
    "scripting": "Scripts and functions",
    "connection": "Connections",
    "server": "The server",
    "cluster": "The cluster",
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
        server.hub.close()
    return [command for command in commands if command.spec.function is not None]


def _row(command: Command, evidence: Sequence[str], servers: Sequence[str]) -> str:
    spec = command.spec
    syntax = render(parse(spec.syntax, len(spec.keys)))
    name = f"{spec.name.replace('|', ' ').upper()} {syntax}".strip()
    summary = spec.summary
    if spec.deprecated_since:
        summary += f" *Deprecated since {spec.deprecated_since}"
        summary += f", use {spec.replaced_by}.*" if spec.replaced_by else ".*"
    cells = (
        *(f"`{name}`", summary, spec.since, spec.complexity),
        *(", ".join(evidence), ", ".join(servers)),
    )
    return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |\n"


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
            parts.append(f"## {title}\n\n")
            parts.append(
                "| command | what it does | since | complexity | tested | compared with |\n"
            )
            parts.append("| --- | --- | --- | --- | --- | --- |\n")
            parts += [
                _row(member, evidence[_name(member)], servers[_name(member)])
                for member in sorted(members, key=_name)
            ]
            parts.append("\n")
    return "".join(parts).rstrip("\n") + "\n"


def _name(command: Command) -> str:
    return command.spec.name
