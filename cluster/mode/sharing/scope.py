"""Which changes of settings concern one node, and which a node passes on to the others."""

from __future__ import annotations

from typing import Final

from sentrio.node.config.syntax import decode
from sentrio.node.engine.command import Command

# The beginnings of directives that name a node's own addresses, files or place, and of those that
# protect the bus, which must not travel on it.
NODE_DIRECTIVES: Final = (
    *("availability-zone", "bind", "cluster-announce-", "dbfilename", "dir", "metrics-", "port"),
    *("replica-announce-", "tls-"),
    *("cluster-secret", "cluster-previous-secret", "protected-control"),
)
# Commands that a router sends to only one of our nodes.
CONFIRMED: Final = frozenset((b"acl|setuser", b"acl|deluser", b"script|flush"))


def runs_at_one_node(command: Command, argv: list[bytes]) -> bool:
    """Return whether a router sends a request to only one of our nodes, which passes it on."""
    if command.name != b"config|set":
        return command.name in CONFIRMED
    # A new password may reach a node before the router's request does, which it would lock out.
    names = [decode(name).lower() for name in argv[2::2]]
    return "requirepass" in names and not any(name.startswith(NODE_DIRECTIVES) for name in names)
