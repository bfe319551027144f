"""What a replica records about each chunk of data that its master sends."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine
    from sentrio.node.replication.executor import StreamExecutor
    from sentrio.node.replication.history import History
    from sentrio.node.replication.master_side import MasterSide
    from sentrio.node.replication.safeguard import Safeguard

# Incoming data restart the master's timeout only this often, since a trio deadline is slow to move.
TIMEOUT_RESOLUTION_NS: Final = 500_000_000


class LinkInput:
    """Counts the data of a :class:`MasterLink`, and passes on what has been executed."""

    def __init__(
        self,
        engine: Engine,
        history: History,
        master_side: MasterSide,
        safeguard: Safeguard,
        restart_timeout: Callable[[], None],
    ) -> None:
        self.size = 0  # bytes of snapshots and streams since CONFIG RESETSTAT
        self.last_read_ns = 0  # monotonic time at which data last arrived
        self.dirty = 0  # the keyspace's count of changes after the last chunk of the stream
        self._engine = engine
        self._history = history
        self._master_side = master_side
        self._safeguard = safeguard
        self._restart_timeout = restart_timeout
        self._next_restart_ns = 0

    def note_read(self, size: int) -> None:
        """Record that data have arrived, of which ``size`` bytes are not the handshake's."""
        self.size += size
        now_ns = self.last_read_ns = self._engine.clock.monotonic_ns()
        if now_ns >= self._next_restart_ns:
            self._next_restart_ns = now_ns + TIMEOUT_RESOLUTION_NS
            self._restart_timeout()

    def pass_on(self, executor: StreamExecutor, wire: bytes) -> None:
        """Append executed bytes of the stream to the backlog, for this server's own replicas."""
        self._master_side.feed(wire)
        self._history.selected = executor.session.db.index
        self._history.has_own_changes |= executor.has_skipped
        dirty = self._engine.keyspace.dirty
        if dirty != self.dirty:
            self.dirty = dirty
            self._safeguard.offset = self._history.offset - executor.message_bytes
