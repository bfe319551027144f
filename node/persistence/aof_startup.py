"""Decides whether a node starts from its log, from its snapshot, empty, or not at all.

With `appendonly yes`:

- A snapshot without a log becomes the log, unless anything shows that a log has been lost.
- A snapshot that continues an outdated log replaces it (:mod:`.aof_outdated`). Without such a
  snapshot, an outdated log counts as damaged at its end.
- A log wins over a snapshot that its manifest covers, or that has the same data.
- Any other snapshot replaces the log of a standalone master if that log has never had a write.
- Otherwise the operator must choose. An explicit `appendonly yes` chooses the log, as in Redis.

With `appendonly no`, the snapshot is loaded, unless it is a cache's and outdated.

The evidence is in the files. Their times prove nothing, since copying changes them, and a clean
shutdown writes the snapshot after the log.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, NoReturn

from sentrio.node.disk.errors import explain
from sentrio.node.persistence.aof_directory import AofDirectory
from sentrio.node.persistence.aof_end import END_FIELD, format_end, may_have_later_writes
from sentrio.node.persistence.aof_outdated import CONTINUES, IGNORES, STATE_FIELD, OutdatedMarker
from sentrio.node.persistence.damage import DamagedFile, OutdatedLog
from sentrio.node.persistence.format_file import FORMAT_NAME
from sentrio.node.persistence.lineage import Position
from sentrio.node.persistence.loading import Loading
from sentrio.node.persistence.snapshot_comparison import SnapshotContent, compare_snapshot
from sentrio.node.persistence.snapshot_file import RUN_FIELD, SnapshotFile, SnapshotHeader
from sentrio.node.server.server import LoadFailed
from sentrio.old_formats.snapshots import may_belong_to_log

if TYPE_CHECKING:
    from sentrio.node.server.server import Server


class AofStartup:
    """Weighs the log against the snapshot. Its methods raise LoadFailed after logging why."""

    def __init__(
        self,
        server: Server,
        loading: Loading,
        directory: AofDirectory,
        marker: OutdatedMarker,
        snapshot: SnapshotFile,
    ) -> None:
        # Callbacks that return whether another file shows that the node had a log, and whether one
        # shows that its last run had none. They may raise LoadFailed.
        self.had_log_checks: list[Callable[[], bool]] = []
        self.lacked_log_checks: list[Callable[[], bool]] = []
        self._server = server
        self._config = server.config
        self._log = server.log
        self._loading = loading
        self._directory = directory
        self._marker = marker
        self._snapshot = snapshot
        self._fingerprint = ""  # of the snapshot that the start has found, if any
        self._header = SnapshotHeader({}, is_empty=True)
        self._loaded_state = b""  # the STATE_FIELD of the snapshot that was loaded at startup
        loading.on_header.append(self._note_header)
        server.loaded_hooks.append(self._watch_ignored_log)

    @property
    def _state(self) -> bytes:
        return self._header.aux.get(STATE_FIELD, b"")

    @property
    def _is_snapshot_unknown(self) -> bool:
        return self._fingerprint not in ("", self._snapshot.adopted)

    @property
    def _is_log_chosen(self) -> bool:
        return "appendonly" in self._config.loaded

    @contextmanager
    def _reporting(self, action: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self._log.warning(f"Can't {action} {self._snapshot.path}: {explain(error)}")
            raise LoadFailed from None

    def inspect_snapshot(self) -> None:
        """Find the snapshot, and whether the manifest covers it. Call this once that is read."""
        snapshot, coverage = self._snapshot, self._directory.manifest.coverage
        with self._reporting("look for"):
            is_present = self._server.disk.files.length(snapshot.path) is not None
        self._fingerprint = snapshot.identify(snapshot.path) if is_present else ""
        self._header = snapshot.read_header(snapshot.path)
        if coverage is None:
            return
        is_covered = coverage.includes(self._header.aux.get(RUN_FIELD, b""), self._fingerprint)
        if is_covered and not self._marker.is_forked_from(self._state):
            snapshot.adopt(self._fingerprint)
        if not self._config.boolean("appendonly") and not self._is_snapshot_unknown:
            # This run's snapshots belong to that log too, and the marker says if they are ahead.
            snapshot.run_id = coverage.run_id

    # With `appendonly no`.

    def describe_log(self) -> dict[bytes, bytes]:
        """Return the auxiliary fields that tell such a start how far the log had come."""
        has_log = self._config.boolean("appendonly") and not self._directory.manifest.is_empty
        return {END_FIELD: format_end(self._directory)} if has_log else {}

    def must_start_empty(self) -> bool:
        """Return whether the node is a cache whose snapshot later writes have outdated."""
        snapshot = self._snapshot
        if not self._fingerprint:
            return False
        end = b"" if self._is_snapshot_unknown else self._header.aux.get(END_FIELD, b"")
        predates_log = may_have_later_writes(self._directory, self._server.disk.files, end)
        if not snapshot.cache.is_cache:
            if predates_log:
                self._log.warning(
                    f"{snapshot.path} is loaded because of `appendonly no`, although "
                    f"{self._directory.path} may have later writes. To get them, start with "
                    "`appendonly yes`, and then send CONFIG SET appendonly no."
                )
            return False
        # A node that was not yet a cache has marked only its log.
        token = b"" if self._is_snapshot_unknown else self._marker.read_token()
        predates_marker = token != b"" and self._state not in (CONTINUES + token, IGNORES + token)
        with self._reporting("look for the marker of"):
            is_marked = snapshot.cache.is_outdated(snapshot.path, self._fingerprint)
        if not (is_marked or predates_marker or predates_log):
            return False
        snapshot.adopt(self._fingerprint)
        self._log.warning(
            f"This cache starts empty, because later writes have outdated {snapshot.path}. To "
            'load that snapshot anyway, start without `save ""`.'
        )
        return True

    def _note_header(self, aux: dict[bytes, bytes]) -> None:
        self._loaded_state = aux.get(STATE_FIELD, b"")

    def _watch_ignored_log(self) -> None:
        if not self._config.boolean("appendonly"):
            self._marker.watch_ignored_log(self._loaded_state)

    # Starting from the snapshot.

    async def load_snapshot(self) -> bool:
        """Load the snapshot if the log must be created from it, and return whether that was done.

        Also raises DamagedFile.
        """
        if not self._fingerprint:
            return False
        if self._directory.manifest.is_empty:
            is_latest = not self._is_log_lost()
        else:
            is_latest = self._is_log_superseded() or self._is_log_dispensable()
        if not is_latest:
            return False
        self._log.notice(f"Creating the append-only file from {self._snapshot.path}")
        await self._loading.load_snapshot()
        # A damaged snapshot has been set aside, and must not replace even an outdated log.
        with self._reporting("look for"):
            if self._server.disk.files.length(self._snapshot.path) is None:
                self._fingerprint = ""
        return self._fingerprint != ""

    def _had_log(self) -> bool:
        return any(check() for check in self.had_log_checks)

    def _is_log_lost(self) -> bool:
        """Return whether a log that is missing now has existed. Raises DamagedFile."""
        if self._had_log():
            return True  # synchronous replication reports the loss, and repairs it
        if self._directory.synced:
            reason = f"The log is missing. To start from {self._snapshot.path}, remove this folder"
            raise DamagedFile(self._directory.path, 0, reason)
        return False

    def _is_log_superseded(self) -> bool:
        """Return whether the snapshot has all writes of an outdated log."""
        token = self._marker.read_token()
        if not token:
            return False
        if self._state == IGNORES + token:
            self._refuse("has writes that", f"{self._snapshot.path} and {self._marker.path}")
        return self._state == CONTINUES + token

    def _is_log_dispensable(self) -> bool:
        """Return whether an unknown snapshot has data, beside a standalone master's unused log."""
        config = self._config
        has_peers = any(config.values(name) for name in ("replicaof", "sync-sentinels"))
        if has_peers or config.boolean("cluster-enabled") or self._is_log_chosen:
            return False
        has_new_data = self._is_snapshot_unknown and not self._header.is_empty
        return has_new_data and not self._marker.read_token() and self._is_log_unused()

    def _is_log_unused(self) -> bool:
        """Return whether the log has provably never had a write. A rewrite destroys that proof."""
        directory, manifest = self._directory, self._directory.manifest
        if any(file.sequence != 1 for file in manifest.files):
            return False
        for file in manifest.files:
            path = directory.path_of(file.name)
            with self._reporting("compare the append-only file with"):
                size = self._server.disk.files.length(path)
            is_blank = size == 0 and not directory.synced.get(file.name)
            if not is_blank and not self._snapshot.read_header(path).is_empty:
                return False
        return True

    # Starting from the log.

    async def check_log(self, end: Position | None) -> None:
        """Check that the loaded log has all writes. ``end`` is its position, if any.

        Also raises DamagedFile.
        """
        path = self._snapshot.path
        if self._marker.read_token():
            raise OutdatedLog(self._directory.path, path)
        if end is not None and self._is_snapshot_beyond(end):
            self._refuse("has writes that", path)
        if not self._is_snapshot_unknown:
            return
        may_be_own = self._is_from_earlier_release()
        if self._is_log_chosen and not may_be_own:
            return
        content = await compare_snapshot(self._loading, self._server.disk, path)
        if content is SnapshotContent.SAME:
            self._snapshot.adopt(self._fingerprint)
        elif content is SnapshotContent.DAMAGED:
            self._log.warning(f"{path} is damaged, so the node starts from its append-only file.")
        elif not may_be_own:
            self._refuse("may have writes that", path)

    def _is_snapshot_beyond(self, end: Position) -> bool:
        """Return whether a snapshot without STATE_FIELD has a later position than the log."""
        aux = self._header.aux
        offset = aux.get(b"repl-offset", b"")
        if STATE_FIELD in aux or not offset.isdigit() or int(offset) <= end.offset:
            return False
        # The offsets of two histories are comparable only if the snapshot's came later.
        return aux.get(b"repl-id") == end.id or any(check() for check in self.lacked_log_checks)

    def _is_from_earlier_release(self) -> bool:
        if self._directory.manifest.coverage is not None:
            return False
        with self._reporting("look for the format file beside"):
            size = self._server.disk.files.length(self._directory.path_in_parent(FORMAT_NAME))
        return may_belong_to_log(self._header.aux, has_format_file=size is not None)

    def pass_over_snapshot(self) -> None:
        """Say that the snapshot is not loaded. Call this before the manifest is replaced.

        An unknown snapshot is renamed now, or else the next start would ask about it.
        """
        path = self._snapshot.path
        remedy = self._advise_snapshot() if self._fingerprint else ""
        if not self._is_snapshot_unknown:
            if self._fingerprint:
                self._log.notice(f"The append-only file supersedes {path}. {remedy}")
        elif self._is_log_chosen:
            self._log.warning(
                f"{path} is not loaded because of `appendonly yes`, although it may have writes "
                f"that the append-only file lacks. The next save renames it. {remedy}"
            )
        else:
            with self._reporting("rename"):
                self._snapshot.set_aside(path)
                self._server.disk.files.sync_folder(self._directory.parent)
            self._fingerprint = ""

    def _advise_snapshot(self) -> str:
        if self._had_log():
            # Without its log, this node would count as damaged, and would not load the snapshot.
            return (
                "To get the snapshot's keys, move it away, and give it to "
                "`sentrio cluster restore` once the node runs."
            )
        return f"To start from the snapshot, move {self._directory.path} away before the start."

    def _refuse(self, relation: str, snapshot_files: str) -> NoReturn:
        self._log.warning(
            f"{self._snapshot.path} {relation} the append-only file in {self._directory.path} "
            f"lacks. {self._advise_snapshot()} To start from the append-only file and lose those "
            f"writes, move {snapshot_files} away."
        )
        raise LoadFailed
