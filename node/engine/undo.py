"""The undo log, which lets commands change the data in place and roll the changes back.

The cost of recording and of a rollback is proportional to what the commands touch, not to the size
of the keys. docs/internals/undo.md describes what is recorded for each type.
"""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.engine.command import WRITE, Command
from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.undo_records import UndoRecords


class UndoLog(UndoRecords):
    """The changes of one transaction, until it commits or rolls back.

    Example::

        undo = UndoLog(keyspace)
        undo.resume()
        keep_written_keys(session.db, command, argv)
        engine.call(session, command, argv)
        undo.suspend()      # other clients run
        undo.roll_back()    # or undo.commit()

    From the first change of a key until the end, the caller must keep other clients away from the
    key, pin it (``Keyspace.is_pinned``), and allow no snapshot. A flush or a swap needs the same
    for all keys. The command log and published messages are the caller's matter, too.

    Every deletion of a key is recorded while the log is resumed, including expiry and eviction.
    After a rollback, the caller must therefore drop the deletions from the command log as well.
    """

    __slots__ = ()


def keep_written_keys(db: Database, command: Command, argv: list[bytes]) -> None:
    """Record the keys whose values a request may change in place. Accepts malformed requests.

    Keys that are only read are left alone, because other transactions may be reading them. The
    database itself records the keys that are created, replaced or deleted.
    """
    if not command.flags & WRITE:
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
        if "RO" not in flags:
            db.keep(argv[index])
