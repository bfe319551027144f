"""Detects script commands that would wrongly treat one shard's keys as the whole keyspace.

A router's client sees the cluster as one server. A script that is forwarded to a node would return
the KEYS or DBSIZE of a single shard, or flush only that shard, and the client would not notice.
"""

# Compiled by mypyc.
from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.strategy import Strategy
from sentrio.node.protocol import traits

if TYPE_CHECKING:
    from sentrio.node.engine.cluster_view import ClusterView
    from sentrio.node.engine.command import Command

# Matches a pattern's prefix up to the end of its first hash tag, if the prefix has no wildcards.
_TAGGED_PREFIX: Final = re.compile(rb"[^*?\[\\{]*+\{[^*?\[\\}]++\}")


def needs_other_shards(cluster: ClusterView, command: Command, argv: list[bytes]) -> bool:
    """Return whether a command covers the whole keyspace, and may need other shards' keys."""
    if not command.traits & traits.ALL_KEYS:
        # Redis's tips also send PING and WAIT to all masters, which a script does not need.
        is_exempt = command.traits & (traits.LOCAL | traits.SYNCS) != 0
        return command.strategy in (Strategy.MASTERS, Strategy.ALL_COPIES) and not is_exempt
    # SCAN needs the router even with a hash tag, because its cursor may be in any slot.
    prefix = _TAGGED_PREFIX.match(argv[1]) if command.name == b"keys" else None
    return prefix is None or cluster.is_foreign(prefix[0])
