"""Decides which of a router's requests go through the catalog, and which go to each node.

The catalog includes the directives, users and function libraries that all nodes share.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.config.directives import find_scope
from sentrio.node.config.syntax import decode
from sentrio.node.engine.command import Command
from sentrio.node.protocol import traits

# What a node shares through the sentinels' catalog, as `cluster_catalog_sharing` in CLUSTER INFO
# shows it.
NOTHING: Final = "no"  # the node has a password, so it distrusts sentinels that have none
# Everything except passwords is shared. This applies if a sentinel requires no password, so that
# anyone can read the catalog, in which the sentinels store the shared settings.
NO_PASSWORDS: Final = "no-passwords"
EVERYTHING: Final = "yes"

PASSWORD_DIRECTIVES: Final = ("requirepass", "masterauth", "primaryauth")


def is_shared_directive(name: str, scope: str) -> bool:
    """Return whether a directive is shared with all nodes through the sentinels' catalog."""
    if scope == NO_PASSWORDS and name in PASSWORD_DIRECTIVES:
        return False
    return scope != NOTHING and find_scope(name).is_shared


def find_new_password(argv: list[bytes]) -> bytes | None:
    """Return the `requirepass` that a CONFIG SET sets, or None if it sets none."""
    pairs = zip(argv[2::2], argv[3::2], strict=False)
    return next((value for name, value in pairs if name.lower() == b"requirepass"), None)


def changes_users(command: Command, argv: list[bytes]) -> bool:
    """Return whether a request changes users, which one node then does for all."""
    if command.traits & traits.SETS_DIRECTIVES:
        return find_new_password(argv) is not None
    return command.traits & traits.CHANGES_USERS != 0


def is_shared(command: Command, argv: list[bytes], scope: str) -> bool:
    """Return whether a request changes directives or libraries through the sentinels' catalog.

    A router sends such a request to only one node.
    """
    if scope == NOTHING:
        return False
    if command.traits & traits.SETS_DIRECTIVES:
        return all(is_shared_directive(decode(name).lower(), scope) for name in argv[2::2])
    return command.traits & traits.CHANGES_LIBRARIES != 0
