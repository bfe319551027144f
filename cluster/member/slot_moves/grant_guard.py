"""Keeps clients away from slots that the target of a migration may already have taken over.

Under synchronous replication this also applies to reads, which would be stale once the target has
accepted a write. Requests are postponed at first, and refused if the sentinels do not decide soon.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.cluster.member.routing import Redirector
from sentrio.node.engine.command import Command
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.guards import STAGE_ROUTE
from sentrio.node.engine.session import Session
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import NO_REPLY, Error, Reply

UNDECIDED: Final = Error(
    b"CLUSTERDOWN The slot may have moved to another shard, and no majority of sync-sentinels "
    b"answers. See CLUSTER GETSLOTMIGRATIONS."
)


class GrantGuard:
    """Postpones or refuses requests for slots that a migration's target is allowed to take.

    The guard is installed only while there are such (``granted``) slots. It also checks the
    commands of scripts.
    """

    def __init__(self, engine: Engine, redirector: Redirector) -> None:
        self._engine = engine
        self._redirector = redirector
        self.granted = 0
        self._refused = 0

    def set(self, granted: int, refused: int) -> None:
        """Set the bit mask of the ``granted`` slots, whose requests are postponed.

        ``refused`` is the subset of those slots whose requests get an error instead.
        """
        if (granted, refused) == (self.granted, self._refused):
            return
        self.granted, self._refused = granted, refused
        self._engine.guards.remove(self.guard)
        if granted:
            self._engine.guards.add(STAGE_ROUTE, self.guard)
        self._engine.blocking.resume_postponed()

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Postpone or refuse a request for slots that a migration's target may have taken over."""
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
    """Return the commands that a request executes now, each with its arguments.

    For EXEC these are the queued commands. The list is empty for a command that is only being
    queued, and for a request from the master.
    """
    if session.from_master:
        return []
    if session.transaction is None:
        return [(command, argv)]
    if not command.traits & traits.RUNS_QUEUE:
        return []
    return [(queued.command, queued.argv) for queued in session.transaction.queue]
