"""Keeps clients away from slots that may belong to another shard by now.

Under synchronous replication that includes reads, which would be stale once the target has accepted
a write. Requests are postponed at first, and refused if the sentinels do not decide soon.
"""

from __future__ import annotations

from typing import Final

from sentrio.cluster.mode.routing import Redirector
from sentrio.node.engine.command import Command
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.guards import STAGE_ROUTE
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import NO_REPLY, Error, Reply

UNDECIDED: Final = Error(
    b"CLUSTERDOWN The slot may have moved to another shard, and no majority of sync-sentinels "
    b"answers. See CLUSTER GETSLOTMIGRATIONS."
)


class GrantGuard:
    """The guard. It is installed only while slots are granted, and also sees scripts' commands."""

    def __init__(self, engine: Engine, redirector: Redirector) -> None:
        self._engine = engine
        self._redirector = redirector
        self.granted = 0
        self._refused = 0

    def set(self, granted: int, refused: int) -> None:
        """Withhold exactly the ``granted`` slots, of which ``refused`` are a subset."""
        if (granted, refused) == (self.granted, self._refused):
            return
        self.granted, self._refused = granted, refused
        self._engine.guards.remove(self.guard)
        if granted:
            self._engine.guards.add(STAGE_ROUTE, self.guard)
        self._engine.blocking.resume_postponed()

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Postpone or refuse a request for keys of the slots."""
        slots = 0
        for each, words in list_requests(session, command, argv):
            for slot in self._redirector.list_slots(each, words):
                slots |= 1 << slot
        if not slots & self.granted:
            return None
        if slots & self._refused or session.caller is not None:
            return UNDECIDED
        self._engine.blocking.postpone(session, command, argv)
        return NO_REPLY


def list_requests(
    session: Session, command: Command, argv: list[bytes]
) -> list[tuple[Command, list[bytes]]]:
    """Return the commands that a client's request executes: none if it is only queued."""
    if session.from_master:
        return []
    if session.transaction is None:
        return [(command, argv)]
    if command.name != b"exec":
        return []
    return [(queued.command, queued.argv) for queued in session.transaction.queue]
