"""Checks that a replica can load its master's snapshot, before it deletes its own data.

The snapshot is parsed while it is written to disk, and its keys are discarded. That can take longer
than loading it. So a Sentrio master says in the header which databases and module types it has, and
a replica that has all of them skips the rest.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.persistence.dataset import check_database
from sentrio.node.rdb.format import RdbError

if TYPE_CHECKING:
    from sentrio.node.keyspace.keyspace import Keyspace
    from sentrio.node.persistence.loading import Loading

NEEDS_FIELD: Final = b"needs"
"""The auxiliary field with the number of databases, and `<name>#<version>` of each module type."""


def describe_needs(keyspace: Keyspace) -> dict[bytes, bytes]:
    """Return the auxiliary field that says what a reader needs to load the present data."""
    used = max((db.index + 1 for db in keyspace.databases if db.count), default=0)
    versions = keyspace.types.codecs.list_module_versions()
    words = [str(used), *(f"{name}#{version}" for name, version in versions)]
    return {NEEDS_FIELD: " ".join(words).encode()}


def read_stream_database(keyspace: Keyspace, aux: dict[bytes, bytes]) -> int:
    """Return the database in which the stream continues after a snapshot. Raises DatasetError."""
    word = aux.get(b"repl-stream-db", b"")
    index = int(word) if word.isdigit() else 0
    check_database(keyspace, index)
    return index


def _can_load(keyspace: Keyspace, needs: bytes) -> bool:
    codecs = keyspace.types.codecs
    used, *modules = needs.decode(errors="replace").split(" ")
    if not used.isdecimal() or int(used) > len(keyspace.databases):
        return False
    return all(
        version.isdecimal() and codecs.has_module(name) and codecs.has_version(name, int(version))
        for name, _, version in (module.partition("#") for module in modules)
    )


class SnapshotCheck:
    """The check of one snapshot. With ``may_skip``, data that can be left out are no fault."""

    def __init__(self, loader: Loading, may_skip: bool) -> None:
        self._loader = loader
        self._keyspace = loader.engine.keyspace
        self._reader, _ = loader.open_reader()
        self._may_skip = may_skip

    @property
    def _is_needed(self) -> bool:
        reader = self._reader
        has_header = bool(reader.sizes) or reader.finished
        return not (has_header and _can_load(self._keyspace, reader.aux.get(NEEDS_FIELD, b"")))

    def feed(self, data: bytes) -> None:
        """Check the next bytes of the snapshot. Raises RdbError and DatasetError."""
        if not self._is_needed:
            return
        try:
            records = self._reader.feed(data)
        except RdbError:
            if self._is_needed:  # the header and the fault may have been in the same part
                raise
        else:
            check_database(self._keyspace, max((record.db for record in records), default=0))

    def finish(self) -> None:
        """Log what cannot be carried over. Raises RdbError and DatasetError."""
        read_stream_database(self._keyspace, self._reader.aux)
        if self._is_needed:
            omissions = self._loader.end_reading(self._reader)
            if not self._may_skip:  # otherwise they are logged when the snapshot is loaded
                self._loader.admit_omissions(omissions)
