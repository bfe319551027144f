"""Replaces small files (configuration, cluster state, manifests) without losing them in a crash.

Normally the new content is written to a temporary file, which is flushed and renamed. Some files
cannot be replaced by a rename: a file that is itself a mount point (`docker run -v file:file`), a
file in a folder that the server's user cannot write to, or one on a disk without space for a second
copy. Such a file is overwritten in place.

During a write in place, the file contains its own journal. A complete file never ends with a zero
byte, and a file that is being written always does. The write has three steps:

1. Extend the file to its temporary length at once. It consists of two halves, each with room for
   the old content, for the new content and for the journal. Write the journal at the end of the
   second half. The journal is a comment line that holds the old content, compressed. Flush the
   file.
2. Overwrite the old content with the new content. Flush the file.
3. Truncate the file to the length of the new content, which removes the journal.

A power failure in step 1 may lose pages of the second half, which then read as zeros. A journal
with zeros in it is invalid, and the first half still is the old content. After step 1 the journal
is complete and has the old content. So a file whose write failed or was interrupted always yields
its previous content. The content may be anything that does not end with a zero byte.
"""

from __future__ import annotations

import contextlib
import os
import zlib
from base64 import b64decode, b64encode
from collections.abc import Callable
from typing import Final

from sentrio.node.disk.errors import explain
from sentrio.node.disk.files import SYSTEM_FILES, Files
from sentrio.node.system.privacy import FILE_MODE

NOTICE: Final = (
    b"# A write of this file was cut off. This line has what the file held before, which is put "
    b"back at the next start: "
)


def recover(content: bytes) -> bytes:
    """Return the effective content of a file whose last write may have been interrupted."""
    if not content.endswith(b"\0"):
        return content
    _, notice, journal = content.rpartition(NOTICE)
    if notice and journal.endswith(b"\n\0"):
        with contextlib.suppress(ValueError, zlib.error):
            return zlib.decompress(b64decode(journal[:-2], validate=True))
    half = len(content) // 2
    # There is no valid journal line (see the module's docstring), so the write stopped before it
    # changed the old content. The first half holds that content, padded with zeros. But if another
    # program wrote the trailing zeros, the text may extend into the second half.
    return (content if content[half - 1] else content[:half]).rstrip(b"\0")


def read_file(path: str, files: Files = SYSTEM_FILES) -> bytes:
    """Return the content of a file that :func:`replace_file` writes. Raises OSError."""
    return recover(files.read_all(path))


def restore_file(
    path: str, files: Files = SYSTEM_FILES, warn: Callable[[str], None] | None = None
) -> bytes:
    """Return the file's content, and repair the file if its last write was interrupted.

    Only the program that owns the file calls this, when it starts. An interrupted write leaves a
    journal line with the previous content in the file. The repair restores that content and removes
    the line, so that the file shows what is in effect and can be edited. `warn` is called with the
    outcome of a repair. Raises OSError if the file cannot be read.
    """
    found = files.read_all(path)
    content = recover(found)
    # If `path` names a binary file by mistake, its trailing zeros are not the sign of an
    # interrupted write. Leave such a file alone.
    if found == content or (b"\0" in content and NOTICE not in found):
        return content
    try:
        descriptor = files.edit(path)
        try:
            _put(descriptor, content, files)
            files.fsync(descriptor)
        finally:
            files.close(descriptor)
    except OSError as error:
        outcome = (
            f"Its previous content is in effect, but cannot be written back ({explain(error)}). "
            "Until it is, edits of the file may have no effect."
        )
    else:
        outcome = "Its previous content has been restored."
    if warn is not None:
        warn(f"A write of {path} was cut off. {outcome}")
    return content


def replace_file(
    path: str,
    content: bytes,
    mode: int = FILE_MODE,
    files: Files = SYSTEM_FILES,
    warn: Callable[[str], None] | None = None,
    *,
    adds_secret: bool = False,
) -> None:
    """Replace the file's content. The new content is on disk when this returns.

    An existing file keeps its owner if permitted, and its mode unless the content ``adds_secret``.
    A symbolic link remains, and the file that it points to is replaced. A new file gets `mode`
    minus the umask. `warn` is called if the file is written in place. Raises OSError; the file then
    has its previous content, unless only the last flush failed (:meth:`Replacement.sync_folder`).
    """
    install_file(path, content, files, warn, mode, adds_secret=adds_secret).sync_folder()


def install_file(
    path: str,
    content: bytes,
    files: Files,
    warn: Callable[[str], None] | None,
    mode: int = FILE_MODE,
    *,
    adds_secret: bool = False,
) -> Replacement:
    """Do all of :func:`replace_file` but its last flush, which the caller must do."""
    replacement = Replacement(path, content, files, mode, adds_secret=adds_secret)
    try:
        replacement.install(warn)
    finally:
        replacement.close()
    return replacement


class Replacement:
    """The new content of a file. The constructor writes and flushes it to a temporary file.

    :meth:`install` puts the content in place. ``descriptor`` refers to the temporary file, which
    the caller may lock before the rename. ``descriptor`` is -1 if the temporary file could not be
    written. Only :meth:`install` and :meth:`sync_folder` raise OSError.
    """

    __slots__ = (
        *("descriptor", "_temp_path", "_content", "_files"),
        *("_rename_error", "_path", "_adds_secret"),
    )

    def __init__(
        self,
        path: str,
        content: bytes,
        files: Files,
        mode: int = FILE_MODE,
        *,
        adds_secret: bool = False,
    ) -> None:
        self.descriptor = -1
        self._adds_secret = adds_secret
        self._content = content
        self._files = files
        self._path = files.resolve(path)
        self._temp_path = f"{self._path}.tmp-{os.getpid()}-{os.urandom(4).hex()}"
        self._rename_error: OSError | None = None
        try:
            self.descriptor = files.create_new(self._temp_path, mode)
            files.inherit(self.descriptor, self._path, is_private=adds_secret)
            files.write_all(self.descriptor, content)
            files.fsync(self.descriptor)
        except OSError as error:
            self._rename_error = error
            self.close()
        except BaseException:
            self.close()
            raise

    def install(self, warn: Callable[[str], None] | None = None) -> bool:
        """Replace the file's content. Return True after a rename, False after a write in place."""
        if self._rename_error is None:
            try:
                self._files.rename(self._temp_path, self._path)
            except OSError as error:
                self._rename_error = error
                self.close()
            else:
                self._temp_path = ""
                return True
        try:
            _write_in_place(self._path, self._content, self._files, self._adds_secret)
        except FileNotFoundError:
            raise self._rename_error from None
        if warn is not None:
            warn(
                f"{self._path} cannot be replaced by a new file ({explain(self._rename_error)}). "
                "It is written in place instead, which takes longer."
            )
        return False

    def sync_folder(self) -> None:
        """Flush the file's directory entry and length to disk.

        This may be called even after another `Replacement` has replaced the file again.
        """
        if self._rename_error is None:
            self._files.sync_folder(os.path.dirname(self._path))  # noqa: PTH120
        if self._temp_path:
            # The file may have been written in place, and its new length may not be on disk yet.
            descriptor = self._files.open(self._path)
            try:
                self._files.fsync(descriptor)
            finally:
                self._files.close(descriptor)

    def close(self) -> None:
        """Close the descriptor, and delete the temporary file unless it was installed."""
        if self.descriptor < 0:
            return
        if self._temp_path:
            with contextlib.suppress(OSError):
                self._files.remove(self._temp_path)
        with contextlib.suppress(OSError):
            self._files.close(self.descriptor)
        self.descriptor = -1


def _write_in_place(path: str, content: bytes, files: Files, adds_secret: bool) -> None:
    descriptor = files.edit(path)
    try:
        if adds_secret:
            files.restrict(descriptor)
        found = files.read_all(path)
        before = recover(found)
        if found != before:
            _put(descriptor, before, files)
        # The last truncation may not be on disk yet. A power cut could then restore the old length,
        # with the new journal somewhere other than at the end.
        files.fsync(descriptor)
        journal = b"\n\n%s%s\n\0" % (NOTICE, b64encode(zlib.compress(before)))
        half = max(len(before), len(content), len(journal)) + 1
        try:
            files.truncate(descriptor, 2 * half)
            # Writing the zeros allocates the space, so that a full disk is detected now.
            files.overwrite(descriptor, b"\0" * (len(content) - len(before)), len(before))
            files.overwrite(descriptor, journal, 2 * half - len(journal))
            files.fsync(descriptor)
        except OSError:
            with contextlib.suppress(OSError):
                files.truncate(descriptor, len(before))
            raise
        try:
            _put(descriptor, content, files)
        except OSError:
            # If this fails too, the journal remains, and readers recover the previous content.
            with contextlib.suppress(OSError):
                _put(descriptor, before, files)
            raise
    finally:
        files.close(descriptor)


def _put(descriptor: int, content: bytes, files: Files) -> None:
    """Overwrite the file with ``content``, flush it, and truncate it to that length."""
    files.overwrite(descriptor, content, 0)
    files.fsync(descriptor)
    files.truncate(descriptor, len(content))
