"""Which requests of a router change the catalog, and which concern each node by itself."""

from __future__ import annotations

from typing import Final

from sentrio.node.acl.users import DEFAULT
from sentrio.node.config.syntax import decode
from sentrio.node.engine.command import Command

# What a node shares, as `cluster_catalog_sharing` of CLUSTER INFO says.
NOTHING: Final = "no"
NO_PASSWORDS: Final = "no-passwords"  # anyone may read the catalog, and write to the nodes
EVERYTHING: Final = "yes"

# The beginnings of directives that name a node's own addresses, files or place, and of those that
# it needs before it has the catalog: to reach the sentinels, or to load the right data file.
NODE_DIRECTIVES: Final = (
    *("availability-zone", "bind", "cluster-announce-", "dbfilename", "dir", "metrics-", "port"),
    *("replica-announce-", "tls-", "sync-replication", "sync-sentinel", "appendonly"),
    *("cluster-secret", "cluster-previous-secret", "protected-control"),
)
PASSWORD_DIRECTIVES: Final = ("requirepass", "masterauth", "primaryauth")
USER_CHANGES: Final = (b"acl|setuser", b"acl|deluser")
LIBRARY_CHANGES: Final = (
    *(b"function|load", b"function|delete"),
    *(b"function|flush", b"function|restore"),
)


def is_shared_directive(name: str, scope: str) -> bool:
    """Return whether the catalog stores a directive."""
    if scope == NO_PASSWORDS and name in PASSWORD_DIRECTIVES:
        return False
    return scope != NOTHING and not name.startswith(NODE_DIRECTIVES)


def is_shared_user(name: bytes, scope: str) -> bool:
    """Return whether the catalog stores a user.

    A restriction of the default user ends a node's trust in an open catalog, so it could not be
    lifted again there.
    """
    return scope == EVERYTHING or (scope == NO_PASSWORDS and name != DEFAULT)


def is_shared(command: Command, argv: list[bytes], scope: str) -> bool:
    """Return whether a router sends a request to only one node, which changes the catalog."""
    if scope == NOTHING:
        return False
    if command.name == b"config|set":
        return all(is_shared_directive(decode(name).lower(), scope) for name in argv[2::2])
    if command.name == b"acl|setuser":
        return all(is_shared_user(name, scope) for name in argv[2:3])
    return command.name in USER_CHANGES or command.name in LIBRARY_CHANGES
