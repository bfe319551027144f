"""Postpones writes to slots while their owner changes. All other requests are executed."""

from __future__ import annotations

from typing import Final

from sentrio.cluster.member.routing import Redirector
from sentrio.node.engine.command import MAY_REPLICATE, WRITE, Command
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.guards import STAGE_PAUSE
from sentrio.node.engine.session import GATE_NO_KEYSPACE, Session
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import NO_REPLY, Reply

CHANGES: Final = WRITE | MAY_REPLICATE


class SlotPause:
    """The guard that postpones writes to paused slots. It is installed only during a pause."""

    __slots__ = ("slots", "_engine", "_redirector")

    def __init__(self, engine: Engine, redirector: Redirector) -> None:
        self.slots = 0  # bit mask of the paused slots
        self._engine = engine
        self._redirector = redirector

    def set(self, slots: int) -> None:
        """Pause writes to exactly these slots, and resume writes to any others."""
        before = self.slots
        self.slots = slots
        if slots and not before:
            self._engine.guards.add(STAGE_PAUSE, self.guard)
        elif before and not slots:
            self._engine.guards.remove(self.guard)
        if before & ~slots:
            self._engine.blocking.resume_postponed()

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Postpone a request that may change one of the slots.

        That includes keyless writes such as FLUSHALL. It also includes every EVAL, EVALSHA and
        FCALL, because a script can write to slots other than those of its declared keys.
        """
        if session.gate & GATE_NO_KEYSPACE or session.from_master or session.wake is None:
            return None
        requests = [(command, argv)]
        flags = command.flags
        if command.traits & traits.RUNS_QUEUE and session.transaction is not None:
            flags |= session.queued_flags
            requests = [(queued.command, queued.argv) for queued in session.transaction.queue]
        elif session.transaction is not None:
            return None  # the command is only being queued
        if not flags & CHANGES:
            return None
        for each, words in requests:
            if self._concerns(each, words):
                self._engine.blocking.postpone(session, command, argv)
                return NO_REPLY
        return None

    def _concerns(self, command: Command, argv: list[bytes]) -> bool:
        if command.traits & traits.RUNS_SCRIPT and command.flags & MAY_REPLICATE:
            return True
        slot = self._redirector.find_slot(command, argv)
        if slot < 0:
            # CLUSTER TRANSACTION need not wait, because it cannot lock the slots that are moving
            # away.
            return command.flags & WRITE != 0 and not command.traits & traits.IGNORES_LOCKS
        return self.slots >> slot & 1 != 0
