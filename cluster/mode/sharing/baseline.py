"""Notices which shared settings the operator has edited in a node's own configuration.

A node that restarts gets the directives and users that were set through a router. But a value that
was edited in its file or command line since is newer, and must stay. To tell the two cases apart,
the node records a checksum of its configured value for each setting that is shared. The record has
no values, and so no passwords.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Final

from sentrio.cluster.machine.shared_table import DIRECTIVE, USER
from sentrio.node.system.files import explain
from sentrio.node.system.replacement import read_file, replace_file

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

Key = tuple[int, bytes]  # the kind and the name of a shared entry

SUFFIX: Final = ".settings"  # appended to `cluster-config-file`
CHECKSUM_DIGITS: Final = 8


class Baseline:
    """The record of one node. It must be made before any setting changes."""

    def __init__(self, server: Server, salt: str) -> None:
        self._server = server
        self._salt = salt
        self._path = server.config.path("cluster-config-file") + SUFFIX
        # The values at the start, and those that were last written to files. A command line
        # overrides a rewritten file, so the next start may have either.
        self._started = self._read_values(DIRECTIVE) | self._read_values(USER)
        self._saved = dict(self._started)
        self._edits: dict[Key, int] = {}  # by recorded setting: the version of its last edit, or 0
        self._is_dirty = False

    def load(self, next_version: Callable[[], int]) -> dict[Key, int]:
        """Return the recorded settings, each with the version of its last edit, or 0."""
        try:
            for kind, text, version, *checksums in json.loads(
                read_file(self._path, self._server.files)
            ):
                key = int(kind), text.encode("latin-1")
                is_edited = self._checksum(self._started, key) not in checksums
                self._edits[key] = next_version() if is_edited else int(version)
                self._is_dirty |= is_edited
        except FileNotFoundError:
            pass
        except (OSError, ValueError, TypeError, AttributeError) as error:
            self._server.log.warning(f"Ignoring {self._path}, which cannot be read: {error}")
        return dict(self._edits)

    def add(self, key: Key) -> None:
        """Record a setting that is shared."""
        if key not in self._edits:
            self._edits[key] = 0
            self._is_dirty = True

    def retain(self, keys: Collection[Key]) -> None:
        """Forget all settings but these."""
        kept = {key: version for key, version in self._edits.items() if key in keys}
        self._is_dirty |= len(kept) != len(self._edits)
        self._edits = kept

    def note_saved(self, kind: int) -> None:
        """Note that the node's files now have the current values of a kind."""
        others = {key: value for key, value in self._saved.items() if key[0] != kind}
        self._saved = others | self._read_values(kind)
        self._is_dirty |= bool(self._edits)

    def save(self) -> None:
        """Write the record if it has changed."""
        if not self._is_dirty:
            return
        self._is_dirty = False
        rows = [
            [key[0], key[1].decode("latin-1"), version]
            + [self._checksum(values, key) for values in (self._started, self._saved)]
            for key, version in self._edits.items()
        ]
        try:
            replace_file(self._path, json.dumps(rows).encode(), 0o600, self._server.files)
        except OSError as error:
            self._server.log.warning(f"Cannot write {self._path}: {explain(error)}")

    def _read_values(self, kind: int) -> dict[Key, object]:
        if kind == USER:
            users = self._server.engine.users.named
            return {(USER, name): user.describe() for name, user in users.items()}
        values = self._server.config.snapshot
        return {(DIRECTIVE, name.encode()): value for name, value in values.items()}

    def _checksum(self, values: dict[Key, object], key: Key) -> str:
        text = f"{self._salt} {values.get(key)!r}"
        return hashlib.sha256(text.encode()).hexdigest()[:CHECKSUM_DIGITS]
