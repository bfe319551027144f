"""Tells the undo log and the snapshot which keys a request may change in place."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.engine.command import NEVER_EDITS, WRITE, Command
from sentrio.node.keyspace.database import Database


def keep_written_keys(db: Database, command: Command, argv: list[bytes]) -> None:
    """Record the keys whose values a request may change in place. Accepts malformed requests.

    Keys that are only read are left alone, because other transactions may be reading them. The
    database itself records the keys that are created, replaced or deleted.
    """
    keyspace = db.keyspace
    if not command.flags & WRITE or (keyspace.undo_log is None and keyspace.snapshot is None):
        return
    # A snapshot would copy a large value for nothing, unless that may be edited.
    if keyspace.undo_log is None and command.flags & NEVER_EDITS:
        return
    index = command.only_key
    if index:
        if index < len(argv):
            db.keep(argv[index])
        return
    try:
        keys = command.keys_with_flags(argv)
    except ValueError:
        return  # the handler reports the error
    for index, flags in keys:
        is_dropped = keyspace.undo_log is None and ("RM" in flags or "OW" in flags)
        if "RO" not in flags and not is_dropped:
            db.keep(argv[index])
