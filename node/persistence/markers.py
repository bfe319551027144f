"""Markers: small files that tell the next start that a data file lacks acknowledged writes.

While no log is written, the first change outdates the files on disk. Its reply waits until their
markers are durable. :mod:`.aof_outdated` marks a log, and :mod:`.cache_snapshot` a snapshot.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from sentrio.node.disk.errors import explain
from sentrio.node.disk.queue import Procedure, in_thread
from sentrio.node.disk.saver import Saver
from sentrio.node.keyspace.observer import KeyspaceObserver
from sentrio.node.server.barriers import BARRIER_MARKERS
from sentrio.node.server.saved_replies import hold_all_replies
from sentrio.node.system.log import once_per_text

if TYPE_CHECKING:
    from sentrio.node.server.server import Server


class Markers(KeyspaceObserver):
    """Creates each marker at the first change that its data file lacks."""

    def __init__(self, server: Server) -> None:
        super().__init__()
        self._server = server
        self._warn = once_per_text(server.log.warning)
        # By a marker's path: the change count that its data file has, and what creates the marker.
        self._watched: dict[str, tuple[int, Callable[[], None]]] = {}
        self._due: dict[str, Callable[[], None]] = {}  # what is yet to be created or removed
        self._required = 0  # the saver's version that has all markers
        self.saver = Saver(server.disk, self._write, self._note_error)
        server.shutdown_hooks.append(lambda _: self.check())
        server.engine.keyspace.observe(self)

    def watch(self, path: str, dirty: int, create: Callable[[], None]) -> None:
        """Call ``create`` in a thread once the keyspace's change count differs from ``dirty``."""
        self._watched[path] = dirty, create
        self._server.loop.barriers.add(BARRIER_MARKERS, self.check)
        self.check()

    def remove(self, path: str) -> None:
        """Stop watching for a marker, and have it removed."""
        self._watched.pop(path, None)
        self._due[path] = partial(self._remove, path)
        self.saver.request()
        if self._server.disk.is_blocking:
            self.saver.flush()

    def loaded(self) -> None:
        """Note that the data were replaced, as in a full resync, which counts as no change."""
        self._watched = {path: (-1, create) for path, (_, create) in self._watched.items()}

    def check(self) -> None:
        """Have the markers written if the data have changed, and hold all replies until then.

        If that fails, writes go on, because turning the log off is the remedy for a failing disk.
        """
        server = self._server
        for path, (dirty, create) in list(self._watched.items()):
            if server.engine.keyspace.dirty != dirty:
                del self._watched[path]
                self._due[path] = create
                self._required = self.saver.request()
        if server.disk.is_blocking:
            self.saver.flush()
        if self.is_saving:
            hold_all_replies(server.engine, self.saver)
        elif not self._watched and self.saver.is_saved:
            server.loop.barriers.remove(BARRIER_MARKERS)

    @property
    def is_saving(self) -> bool:
        """Whether changes must not be acknowledged yet."""
        return self.saver.attempted < self._required

    def _write(self) -> Procedure[None]:
        for path, write in list(self._due.items()):
            try:
                yield from in_thread(write)
            except OSError as error:
                error.filename = path
                raise
            if self._due[path] is write:
                del self._due[path]

    def _remove(self, path: str) -> None:
        files = self._server.disk.files
        with contextlib.suppress(OSError):
            files.remove(path)
            files.sync_folder(os.path.dirname(path))  # noqa: PTH120

    def _note_error(self, error: OSError) -> None:
        self._warn(
            f"Can't write {error.filename}: {explain(error)}. Until that succeeds, a restart could "
            "load outdated data."
        )
