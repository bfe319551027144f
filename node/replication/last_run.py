"""What the state file of synchronous replication says about the log of the node's last run."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.node.config import ConfigError
from sentrio.node.server.server import LoadFailed

if TYPE_CHECKING:
    from sentrio.node.replication.sync.protocol.state import SavedState
    from sentrio.node.replication.sync.state_file import StateFile
    from sentrio.node.server.server import Server


class LastRun:
    """Answers from the state file at startup. Both questions raise LoadFailed if it is unreadable.

    Without `sync-sentinels`, nothing keeps the file up to date, and so it is no evidence.
    """

    def __init__(self, server: Server, file: StateFile) -> None:
        self._server = server
        self._file = file

    def had_log(self) -> bool:
        """Return whether the node is known to have had an append-only file."""
        state = self._read()
        return state is not None and (state.had_aof or state.runs[0].has_aof)

    def lacked_log(self) -> bool:
        """Return whether the last run is known to have ended without an append-only file."""
        state = self._read()
        return state is not None and not state.damage and not state.runs[0].has_aof

    def _read(self) -> SavedState | None:
        if not self._server.config.values("sync-sentinels"):
            return None
        try:
            state = self._file.load()
        except ConfigError as error:
            self._server.log.warning(str(error))
            raise LoadFailed from None
        return state if state is not None and state.runs else None
