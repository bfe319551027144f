"""Records that the append-only file on disk lacks writes, because `appendonly` was off for them.

Before the first such write is acknowledged, the file ``<appendfilename>.outdated`` is created
beside the manifest. It has a token, and the name and length of the log's last file. So it is void
once any program has rewritten or extended the log.

Snapshots say how they relate to the log in the auxiliary field ``aof-state``:

- ``on``: the log was being written, and so has at least the same acknowledged writes.
- ``continues <token>``: the data are those of the log, plus any later writes.
- ``ignores <token>``: the server was started without the log, so each may have writes of its own.

:mod:`.aof_startup` draws the conclusions.
"""

from __future__ import annotations

import contextlib
import json
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from sentrio.node.disk.replacement import read_file, replace_file
from sentrio.node.persistence.aof_directory import AofDirectory
from sentrio.node.persistence.markers import Markers
from sentrio.node.system.checksums import COMMENT_SEAL

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

SUFFIX: Final = ".outdated"
STATE_FIELD: Final = b"aof-state"
LOG_ON: Final = b"on"
CONTINUES: Final = b"continues "
IGNORES: Final = b"ignores "
UNKNOWN_TOKEN: Final = b"unknown"
"""The token of a marker that cannot be read."""


class OutdatedMarker:
    """Reads the marker of a log, and has it written and removed."""

    def __init__(self, server: Server, directory: AofDirectory, markers: Markers) -> None:
        self._server = server
        self._directory = directory
        self._markers = markers
        self._relation = b""  # the value of STATE_FIELD while a log is watched, and else empty

    @property
    def path(self) -> str:
        """The path of the marker."""
        return self._directory.path_of(self._directory.name + SUFFIX)

    def read_token(self) -> bytes:
        """Return the marker's token, or b"" unless the log in the manifest is outdated."""
        token, is_extended = self._read()
        return b"" if is_extended else token

    def is_forked_from(self, state: bytes) -> bool:
        """Return whether another program has extended the log that a snapshot had left behind.

        ``state`` is that snapshot's STATE_FIELD. Each file then has writes that the other lacks.
        """
        token, is_extended = self._read()
        return is_extended and state in (CONTINUES + token, IGNORES + token)

    def _read(self) -> tuple[bytes, bool]:
        """Return the token of this log's marker, if any, and whether the log has grown since."""
        directory = self._directory
        if directory.manifest.is_empty:
            return b"", False
        last = directory.manifest.files[-1].name
        try:
            content = COMMENT_SEAL.check(read_file(self.path, self._server.disk.files))
            token, name, length = json.loads(content)
            if name != last:
                return b"", False
            # A power cut may have shortened the file, but only a server makes it longer.
            return str(token).encode(), directory.file_size(last) > length
        except FileNotFoundError:
            return b"", False
        except OSError, ValueError, TypeError:
            return UNKNOWN_TOKEN, False

    def describe(self) -> dict[bytes, bytes]:
        """Return the auxiliary fields for a snapshot of the present data."""
        if self._relation:
            return {STATE_FIELD: self._relation}
        return {STATE_FIELD: LOG_ON} if self._server.config.boolean("appendonly") else {}

    def watch_left_log(self, dirty: int) -> None:
        """Watch a log that has the data as of the keyspace's change count ``dirty``, or -1.

        A log that is being watched already is not affected.
        """
        if not self._relation:
            self._watch(CONTINUES, dirty)

    def watch_ignored_log(self, loaded: bytes) -> None:
        """Watch a log that has not been loaded. ``loaded`` is the snapshot's STATE_FIELD."""
        token = self.read_token()
        relation = CONTINUES if token and loaded == CONTINUES + token else IGNORES
        if token:
            self._relation = relation + token
        else:
            self._watch(relation, self._server.engine.keyspace.dirty)

    def _watch(self, relation: bytes, dirty: int) -> None:
        directory = self._directory
        if directory.manifest.is_empty:
            return
        token = f"{self._server.run_id}:{directory.manifest.base_sequence}"
        self._relation = relation + token.encode()
        last = directory.path_of(directory.manifest.files[-1].name)
        self._markers.watch(self.path, dirty, partial(self._create, self.path, token, last))

    def clear(self) -> None:
        """Stop watching and remove the marker, because the log on disk is up to date."""
        self._relation = b""
        self._markers.remove(self.path)

    def _create(self, path: str, token: str, last_path: str) -> None:
        """Write the marker. This runs in a thread."""
        try:
            length = self._server.disk.files.length(last_path) or 0
        except OSError:
            length = 1 << 63  # the marker then lasts until the log is rewritten
        content = COMMENT_SEAL.add(json.dumps([token, Path(last_path).name, length]).encode())
        with contextlib.suppress(FileNotFoundError):  # the operator has removed the log
            replace_file(path, content, files=self._server.disk.files)
