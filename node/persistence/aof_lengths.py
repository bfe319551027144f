"""Records how much of each AOF file has been synced, so that a truncated file is detected.

The file ``<appendfilename>.synced`` has two parts, each with its own checksum:

1. A line of fixed width with the synced length of the file that is being appended to. The line is
   overwritten after each sync of the AOF. It is not synced itself, because an older value is still
   a valid lower bound.
2. A copy of the manifest, with the lengths of the files that no longer change. The copy replaces a
   manifest that is damaged or missing.

If someone copies the directory of a running server, the copied first part may be newer than the
copied AOF. The first part therefore also records the directory's inode, and is ignored in any other
directory, unless it was written at shutdown.

The file is optional. Without it, a truncated AOF looks like an interrupted write.
"""

# Compiled by mypyc.
from __future__ import annotations

import contextlib
import os
from typing import Final

from sentrio.node.persistence.aof_manifest import (
    AofManifest,
    ManifestError,
    format_manifest,
    parse_manifest,
)
from sentrio.node.system.checksums import COMMENT_SEAL
from sentrio.node.system.files import Files, explain
from sentrio.node.system.log import Log, once_per_text
from sentrio.node.system.replacement import replace_file

SUFFIX: Final = ".synced"
LENGTHS: Final = b"# lengths "
VERBATIM: Final = b"# verbatim\n"
"""Older versions drop this line. They append batches that are not from the replication stream."""
ANY_DIRECTORY: Final = 0


def _format_mark(directory: int, length: int) -> bytes:
    return COMMENT_SEAL.add(b"# synced %020d %020d\n" % (directory, length))


MARK_BYTES: Final = len(_format_mark(0, 0))


class SyncedLengths:
    """Reads and writes the ``.synced`` file of one AOF. No method raises."""

    __slots__ = (
        "is_verbatim",
        "_files",
        "_name",
        "_warn",
        "_descriptor",
        "_directory",
        "_last",
        "_length",
    )

    def __init__(self, files: Files, log: Log, name: str) -> None:
        self.is_verbatim = False  # whether the last `read` has found the line VERBATIM
        self._files = files
        self._name = name  # the directive `appendfilename`
        self._warn = once_per_text(log.warning)
        self._descriptor = -1  # the file stays open so that `note` can overwrite its first line
        self._directory = ANY_DIRECTORY
        # The path of the manifest's last file, and its synced length.
        self._last = ""
        self._length = 0

    def read(
        self, folder: str, log: Log | None = None
    ) -> tuple[AofManifest | None, dict[str, int]]:
        """Return the copy of the manifest, if intact, and the synced lengths by file name.

        Damage is reported to ``log``.
        """
        path = os.path.join(folder, self._name + SUFFIX)  # noqa: PTH118
        try:
            found = self._files.read_all(path)
            content = COMMENT_SEAL.check(found[MARK_BYTES:])
            self.is_verbatim = VERBATIM in content
            manifest = parse_manifest(content, self._name)
            numbers = map(int, content.rpartition(LENGTHS)[2].split())
            lengths = dict(zip([file.name for file in manifest.files], numbers, strict=True))
            directory = self._files.identify(folder)
        except FileNotFoundError:
            return None, {}
        except (OSError, ValueError, ManifestError) as error:
            if log is not None:
                log.damage(f"{path} is damaged: {error}", "It is written again.")
            return None, {}
        with contextlib.suppress(ValueError):  # a power failure may have torn the first line
            *_, written_in, length = COMMENT_SEAL.check(found[:MARK_BYTES]).split()
            is_current = written_in in (b"%020d" % directory, b"%020d" % ANY_DIRECTORY)
            if is_current and manifest.incremental and length.isdigit():
                lengths[manifest.incremental[-1].name] = int(length)
        return manifest, lengths

    def write(self, folder: str, manifest: AofManifest) -> None:
        """Write a copy of a new manifest, along with the lengths of its files.

        All files except the last incremental file must already be synced.
        """
        files = self._files
        self.close()
        path = os.path.join(folder, self._name + SUFFIX)  # noqa: PTH118
        paths = [os.path.join(folder, file.name) for file in manifest.files]  # noqa: PTH118
        last = paths[-1] if manifest.incremental else ""
        if last != self._last:
            self._last, self._length = last, 0
        try:
            self._directory = files.identify(folder)
            lengths = [b"%d" % (each != last and (files.length(each) or 0)) for each in paths]
            copy = format_manifest(manifest) + VERBATIM + LENGTHS + b" ".join(lengths) + b"\n"
            mark = _format_mark(self._directory, self._length)
            replace_file(path, mark + COMMENT_SEAL.add(copy), files=files)
            self._descriptor = files.edit(path)
        except OSError as error:
            self._warn(f"Can't write {path}: {explain(error)}")
            with contextlib.suppress(OSError):
                # Remove the outdated copy, so that it is never used in place of the new manifest.
                files.remove(path)

    def note(self, path: str, length: int, *, is_final: bool = False) -> None:
        """Record that a file is synced up to ``length``. Pass ``is_final`` at shutdown."""
        if path != self._last or self._descriptor < 0 or (length <= self._length and not is_final):
            return
        self._length = max(self._length, length)
        mark = _format_mark(ANY_DIRECTORY if is_final else self._directory, self._length)
        try:
            self._files.overwrite(self._descriptor, mark, 0)
            if is_final:
                self._files.fdatasync(self._descriptor)
        except OSError as error:
            self._warn(f"Can't write {self._name}{SUFFIX}: {explain(error)}")

    def forget(self) -> None:
        """Make the next :meth:`write` record no length for the last file, so that it may shrink."""
        self._length = 0

    def close(self) -> None:
        """Close the file until the next :meth:`write`."""
        if self._descriptor >= 0:
            with contextlib.suppress(OSError):
                self._files.close(self._descriptor)
            self._descriptor = -1
