"""Tells which keys of a transaction can be read without waiting for a commit of the shard's log.

A transaction's writes are reported as they are executed, which may be long before they are logged.
So they count as uncommitted again at the commit, unless the prepared copy already keeps them safe.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.member.routing import Redirector
from sentrio.cluster.transactions.protocol.locks import SLOT_MASK, WHOLE_SHARD, Locks, key_lock
from sentrio.cluster.transactions.protocol.state import TransactionPart
from sentrio.cluster.transactions.shard.in_place import EFFECT
from sentrio.node.engine.command import MODULE, Command
from sentrio.node.engine.engine import Engine

# With more uncommitted keys, it is cheaper to wait than to compare them with a part's locks.
MAX_COMPARED_KEYS: Final = 1_000


def note_writes(engine: Engine, redirector: Redirector, part: TransactionPart) -> None:
    """Let the reads of the keys that a part is committing wait until its changes are committed."""
    uncommitted = engine.uncommitted
    for change in part.changes:
        if change[0] == EFFECT:
            argv = change[3:]
            command = engine.table.find_logged(argv)
            keys: list[bytes] = []
            if type(command) is Command and not command.flags & MODULE:
                keys = redirector.list_keys(command, argv)
            if not keys:
                uncommitted.add_all()
            for key in keys:
                uncommitted.add(key)


def covers_only_committed(engine: Engine, locks: Locks) -> bool:
    """Return whether a part with these locks can have read no uncommitted change."""
    keys = engine.uncommitted.list_keys(MAX_COMPARED_KEYS)
    if keys is None or WHOLE_SHARD in locks:
        return False
    for key in keys:
        lock = key_lock(key)
        if lock in locks or lock & SLOT_MASK in locks:
            return False
    return True
