"""The categories of commands, for ACL rules such as ``+@read``."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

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
# The categories of Redis 8's types that Sentrio lacks. Rules copied from Redis may name them.
EMPTY_CATEGORIES: Final = ("array", "tdigest", "topk")


def sort_categories(names: frozenset[str]) -> list[str]:
    """Return categories in the order of replies: Redis's own first, then the others by name."""
    known: list[str] = [name for name in CATEGORIES if name in names]
    return known if len(known) == len(names) else known + sorted(names.difference(CATEGORIES))
