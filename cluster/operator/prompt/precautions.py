"""The commands that a prompt confirms first, and the lines that it keeps out of its history."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from sentrio.cluster.operator.prompt.session import list_names

_NEW_ROLE: Final = "It changes a node's role, and a new replica discards its data."
_LOST_SLOTS: Final = "The keys in the node's slots may become unavailable."
WARNINGS: Final = {
    "flushall": "It deletes all keys in all databases. Through a router, that is on all shards.",
    "flushdb": "It deletes all keys in this database. Through a router, that is on all shards.",
    "swapdb": "All clients of the two databases then see the other one's keys.",
    "shutdown": "It stops the server.",
    "debug": "Some of its subcommands crash or block the server, or change its data.",
    "ft.dropindex": "It deletes the index, and with DD all its documents.",
    "function|flush": "It deletes all libraries of functions.",
    "function|delete": "It deletes the library with all its functions.",
    "acl|deluser": "It deletes the users, and disconnects their clients.",
    "client|kill": "It disconnects all clients that match.",
    "client|pause": "The server's clients wait until the pause ends.",
    "cluster|flushslot": "It deletes all keys in the slot.",
    "cluster|reset": "The node leaves its cluster.",
    "cluster|forget": "The node forgets the other node, and who owns that node's slots.",
    **dict.fromkeys(("replicaof", "slaveof", "failover"), _NEW_ROLE),
    **dict.fromkeys(("cluster|replicate", "cluster|failover"), _NEW_ROLE),
    **dict.fromkeys(("cluster|delslots", "cluster|delslotsrange"), _LOST_SLOTS),
    **dict.fromkeys(("cluster|flushslots", "cluster|setslot"), _LOST_SLOTS),
}
"""What each destructive command does, by the name of the command or subcommand."""
_SECRET: Final = re.compile(
    r"\b(auth2?|hello|setuser|\w*pass|masterauth|[\w-]*secret)\b.", re.IGNORECASE
)
_SECRET_COMMANDS: Final = ("auth", "hello", "acl", "config", "migrate", "sentinel")


class PendingConfirmation(NamedTuple):
    """A question for the user, and what happens if the answer is yes."""

    question: str
    warning: str


def find_confirmation(words: list[bytes]) -> PendingConfirmation | None:
    """Return the confirmation question for a destructive command, or None for other commands.

    >>> find_confirmation([b"flushall", b"async"]).question
    'Run FLUSHALL?'
    """
    for name in list_names(words):
        if name in WARNINGS:
            return PendingConfirmation(f"Run {name.replace('|', ' ').upper()}?", WARNINGS[name])
    return None


def may_have_secret(line: str) -> bool:
    """Return whether a line may contain a password, even if it is not a valid command.

    >>> may_have_secret("config set requirepass x"), may_have_secret("SET hello world")
    (True, False)
    """
    return line.lstrip(" \t\"'").lower().startswith(_SECRET_COMMANDS) and bool(_SECRET.search(line))
