"""Keeps a script at one node from taking that node's keys for all keys.

A router's client sees the cluster as one server. A script that is sent on to a node would give it
the KEYS or DBSIZE of one shard, or flush only that shard, without any sign of it.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sentrio.node.engine.cluster_view import ClusterView

ALL_KEYS_COMMANDS: Final = frozenset(
    (b"dbsize", b"flushall", b"flushdb", b"info", b"keys", b"randomkey", b"scan")
)
# The beginning of a pattern, up to the end of its first hash tag, if it has no wildcards.
_TAGGED_PREFIX: Final = re.compile(rb"[^*?\[\\{]*+\{[^*?\[\\}]++\}")


def needs_other_shards(cluster: ClusterView, name: bytes, argv: list[bytes]) -> bool:
    """Return whether a command concerns all keys, some of which may be another shard's."""
    if name not in ALL_KEYS_COMMANDS:
        return False
    # SCAN needs the router even with a hash tag, because their cursors differ.
    prefix = _TAGGED_PREFIX.match(argv[1]) if name == b"keys" else None
    return prefix is None or cluster.is_foreign(prefix[0])
