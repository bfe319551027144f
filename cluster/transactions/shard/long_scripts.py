"""Makes a long script that a router runs look like one that runs on this node.

The router reports it with RUNNING steps. After `busy-reply-threshold`, requests for its keys get
BUSY. SCRIPT KILL ends it, whether that comes through any router or directly from a client.
"""

from __future__ import annotations

from sentrio.cluster.transactions.protocol.locks import Locks
from sentrio.cluster.transactions.protocol.participant import Participant
from sentrio.cluster.transactions.protocol.state import TransactionPart
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import OK, Error, Reply
from sentrio.node.scripting.runner import describe_busy, describe_kill


class LongScripts:
    """The long scripts that hold locks on this node."""

    def __init__(self, engine: Engine, participant: Participant) -> None:
        self._engine = engine
        self._participant = participant

    def note_report(self, part: TransactionPart, session: Session, words: list[bytes]) -> Reply:
        """Execute a RUNNING step. Raises ValueError or IndexError."""
        if part.is_killed:
            return Error(describe_kill(part.script == b"FUNCTION"))
        part.script = words[0]
        part.script_since = self._engine.ended_ns // 1_000_000 - int(words[1])
        return OK

    def kill(self, is_function: bool) -> bool:
        """Kill the oldest script or function. Return whether there was one."""
        kind = b"FUNCTION" if is_function else b"SCRIPT"
        parts = [each for each in self._list() if each.script == kind]
        if parts:
            min(parts, key=lambda part: part.script_since).is_killed = True
        return bool(parts)

    def list_busy(self) -> list[TransactionPart]:
        """Return the parts whose scripts have run for longer than `busy-reply-threshold`."""
        threshold = self._engine.config.integer("busy-reply-threshold")
        latest = self._engine.ended_ns // 1_000_000 - threshold
        return [each for each in self._list() if threshold and each.script_since <= latest]

    def find_refusal(self, locks: Locks) -> Error | None:
        """Return BUSY if a busy script keeps a request from its locks."""
        table = self._participant.locks
        for part in self.list_busy():
            for lock, is_exclusive in locks.items():
                if table.find_holder(lock, is_exclusive) == part.txid:
                    return describe_busy(part.script == b"FUNCTION")
        return None

    def _list(self) -> list[TransactionPart]:
        parts = self._participant.parts.values()
        return [each for each in parts if each.script and not each.is_killed]
