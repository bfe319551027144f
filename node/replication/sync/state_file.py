"""The file in which a node keeps its identity and the last record (``sync-state-file``)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.node.config import ConfigError
from sentrio.node.replication.sync.machine.codec import decode, encode
from sentrio.node.replication.sync.machine.state import SavedState
from sentrio.node.system.files import explain
from sentrio.node.system.log import once_per_text
from sentrio.node.system.replacement import read_file, replace_file

if TYPE_CHECKING:
    from sentrio.node.server.server import Server


class StateFile:
    """Reads and writes the file. ``is_stale`` is set while the last write has failed.

    No promise to a client depends on a write. A node whose file is missing or stale merely counts
    as new, or as restarted uncleanly.
    """

    def __init__(self, server: Server) -> None:
        self.is_stale = False
        self._path = server.config.path("sync-state-file")
        server.config.pin_path("sync-state-file")
        self._files = server.files
        self._warn = once_per_text(server.log.warning)
        self._written = b""

    def load(self) -> SavedState | None:
        """Return the state, or None if there is no file. Raises ConfigError."""
        try:
            return decode(SavedState, read_file(self._path, self._files))
        except FileNotFoundError:
            return None
        except (OSError, ValueError) as error:
            fault = explain(error) if isinstance(error, OSError) else str(error)
            raise ConfigError(
                f"Can't read {self._path}: {fault}. Remove the file to start as a node that is in "
                "no in-sync set."
            ) from None

    def save(self, state: SavedState) -> None:
        """Write the state, unless it is unchanged. A failure is logged."""
        content = encode(state) + b"\n"
        if content == self._written and not self.is_stale:
            return
        try:
            replace_file(self._path, content, 0o644, self._files, self._warn)
        except OSError as error:
            self.is_stale = True
            self._warn(f"Can't write {self._path}: {explain(error)}. It is tried again.")
        else:
            self.is_stale = False
            self._written = content
