"""Keeps a cache without save points from starting with a snapshot that later writes have outdated.

Nothing replaces the snapshot of such a cache, so every start would bring back deleted keys. The
first later write therefore creates the empty marker ``outdated-<fingerprint>``. The snapshot itself
stays, because somebody has asked for it.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from sentrio.node.disk.queue import Procedure, in_thread
from sentrio.node.persistence.markers import Markers

if TYPE_CHECKING:
    from sentrio.node.server.server import Server


class CacheSnapshot:
    """Marks snapshots as outdated, each given by its path and fingerprint, if ``is_cache``."""

    def __init__(self, server: Server, markers: Markers) -> None:
        config = server.config
        # This is decided at the start, since CONFIG SET makes no cache.
        self.is_cache = config.declares_cache() and not config.save_points()
        self._keyspace = server.engine.keyspace
        self._files = server.disk.files
        self._markers = markers

    def is_outdated(self, path: str, fingerprint: str) -> bool:
        """Return whether a snapshot has a marker. This blocks, and raises OSError."""
        return self._files.length(_locate_marker(path, fingerprint)) is not None

    def watch(self, path: str, fingerprint: str) -> None:
        """Mark a snapshot that has the present data at the next change."""
        if self.is_cache:
            marker = _locate_marker(path, fingerprint)
            self._markers.watch(marker, self._keyspace.dirty, partial(self._create, marker))

    def admit(self, path: str, fingerprint: str, dirty: int) -> Procedure[None]:
        """Watch or mark a new snapshot before it gets its name. Raises OSError.

        ``dirty`` is the keyspace's change count at its cut.
        """
        if not self.is_cache:
            return
        marker = _locate_marker(path, fingerprint)
        if self._keyspace.dirty != dirty:
            yield from in_thread(self._create, marker)
        else:
            self._markers.remove(marker)  # an earlier snapshot may have had the same bytes
            self.watch(path, fingerprint)

    def forget(self, path: str, fingerprint: str) -> None:
        """Remove the marker of a snapshot that has been replaced durably."""
        if self.is_cache:
            self._markers.remove(_locate_marker(path, fingerprint))

    def _create(self, marker: str) -> None:
        self._files.close(self._files.create(marker))
        self._files.sync_folder(str(Path(marker).parent))


def _locate_marker(path: str, fingerprint: str) -> str:
    return str(Path(path).with_name(f"outdated-{fingerprint}"))
