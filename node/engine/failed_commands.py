"""Logs what a handler has changed before it raised an unexpected exception.

The request cannot be logged, because it would run to its end on a replica. Nor does the keyspace
know of all changes, since a handler reports a change after making it. So the log gets the present
value of each key that the command may write.
"""

from __future__ import annotations

from sentrio.node.engine.command import WRITE, Command
from sentrio.node.engine.session import Session
from sentrio.node.engine.strategy import Strategy
from sentrio.node.keyspace.database import Database
from sentrio.node.protocol import traits
from sentrio.node.rdb.payload import dump, load
from sentrio.node.structures.collection import Collection


class UnloggableChange(Exception):
    """The keys that a failed command names do not show all that it has changed, or left undone."""


def log_failed_command(
    session: Session, command: Command, argv: list[bytes], error: Exception
) -> None:
    """Log the keys that a failed command may have changed. If this raises, the server must end."""
    engine = session.engine
    if session.from_master and isinstance(error, MemoryError):
        raise UnloggableChange  # the replica would acknowledge a write that it lacks
    if not engine.command_log.readers:
        return
    # A module's command logs its values itself, however it ends.
    may_write = command.flags & WRITE and not command.spec.module
    is_changed = engine.propagation.has_unlogged_command
    if not may_write and not is_changed:
        return
    if command.traits & traits.OTHER_DATABASES or command.strategy is Strategy.FLUSH:
        raise UnloggableChange
    keys = _list_written_keys(command, argv)
    if not keys:
        if is_changed or isinstance(error, MemoryError):
            raise UnloggableChange
        return
    db = session.db
    session.propagate_nothing()
    for key in keys:
        value = db.stored(key)
        session.propagate(_make_request(db, key))
        db.changed(key, value if isinstance(value, Collection) else None, 0, b"")
    engine.propagation.settle(session, argv)


def _list_written_keys(command: Command, argv: list[bytes]) -> list[bytes]:
    try:
        keys = command.keys_with_flags(argv)
    except ValueError:
        return []
    return list(dict.fromkeys([argv[at] for at, flags in keys if "RO" not in flags]))


def _make_request(db: Database, key: bytes) -> list[bytes]:
    """Return the request that gives a key its present value and deadline."""
    value = db.stored(key)
    if value is None:
        return [b"DEL", key]
    codecs = db.keyspace.types.codecs
    payload = dump(codecs, value, False)
    # The handler may have left a value that no replica would accept, such as an empty list.
    load(codecs, payload, db.keyspace.limits)
    return [b"RESTORE", key, b"%d" % (db.deadline(key) or 0), payload, b"REPLACE", b"ABSTTL"]
