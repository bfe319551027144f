"""Keeps a file under another name, so that an operator can examine it."""

from __future__ import annotations

from collections.abc import Callable

from sentrio.node.disk.errors import explain
from sentrio.node.disk.files import Files


def rename_aside(path: str, label: str, files: Files, now: float) -> str:
    """Rename a file to ``<path>.<label>-<now>``, and return that path. Raises OSError.

    ``now`` is in Unix seconds. It is raised until the name is free.
    """
    seconds = int(now)
    while files.length(kept := f"{path}.{label}-{seconds}") is not None:
        seconds += 1
    files.rename(path, kept)
    return kept


def set_aside(path: str, files: Files, now: float, warn: Callable[[str], None]) -> None:
    """Rename a damaged file, and tell ``warn`` the outcome. A file that is missing is skipped."""
    try:
        kept = rename_aside(path, "damaged", files, now)
    except FileNotFoundError:
        return
    except OSError as error:
        warn(f"{path} cannot be set aside: {explain(error)}")
    else:
        warn(f"{path} has been set aside as {kept}. Nothing reads it any more.")
