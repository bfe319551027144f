"""Keeps the files and folders that Sentrio creates private to their owner."""

from __future__ import annotations

import contextlib
import os
import stat
from pathlib import Path
from typing import Final

FILE_MODE: Final = 0o600
FOLDER_MODE: Final = 0o700


def open_private(path: str, flags: int) -> int:
    """Open a file, as the ``opener`` of `open`. An existing file keeps its mode."""
    return os.open(path, flags, FILE_MODE)


def make_private(path: Path) -> None:
    """Take all rights to a file, or to a folder and its content, from the group and from others.

    Symbolic links, mount points and the files of other users were put there by an operator, and
    stay as they are. Errors are ignored, because some file systems have no modes.
    """
    with contextlib.suppress(OSError):
        status = path.lstat()
        is_given = path.is_symlink() or status.st_uid != os.geteuid() or os.path.ismount(path)
        if status.st_mode & 0o077 and not is_given:
            path.chmod(stat.S_IMODE(status.st_mode) & ~0o077)
        if stat.S_ISDIR(status.st_mode):
            for child in path.iterdir():
                make_private(child)
