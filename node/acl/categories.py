"""The categories of commands, for ACL rules such as ``+@read``."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sentrio.node.engine.command import Command

# Redis's categories, in the order in which Redis lists them. A command group may add further
# categories.
CATEGORIES: Final = (
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
)


def sort_categories(names: frozenset[str]) -> list[str]:
    """Return categories in the order of replies: Redis's own first, then the others by name."""
    known: list[str] = [name for name in CATEGORIES if name in names]
    return known if len(known) == len(names) else known + sorted(names.difference(CATEGORIES))


def list_categories(commands: Mapping[bytes, Command]) -> list[str]:
    """Return all categories of a server that has these commands."""
    names: set[str] = set(CATEGORIES)
    for command in commands.values():
        names.update(command.spec.categories)
        if command.subcommands is not None:
            for subcommand in command.subcommands.values():
                names.update(subcommand.spec.categories)
    return sort_categories(frozenset(names))
