"""Lets a node that starts without its log tell whether that log has writes beyond its snapshot.

A snapshot records the name and the synced length of the log's last file. Writes that were not yet
synced at its cut therefore count as later ones, and so does a rewrite.
"""

from __future__ import annotations

import re
from typing import Final

from sentrio.node.disk.files import Files
from sentrio.node.persistence.aof_directory import AofDirectory

END_FIELD: Final = b"aof-end"
INSPECTED_BYTES: Final = 4096
ANNOTATIONS: Final = re.compile(rb"(?:#.*\n)*")


def format_end(directory: AofDirectory) -> bytes:
    """Return the value of END_FIELD for a log that is being written."""
    name = directory.manifest.files[-1].name
    return f"{directory.lengths.get(directory.path_of(name))} {name}".encode()


def may_have_later_writes(directory: AofDirectory, files: Files, end: bytes) -> bool:
    """Return whether the log goes beyond ``end``, or cannot be read there. This blocks."""
    length, _, name = end.partition(b" ")
    if directory.manifest.is_empty or not length.isdigit():
        return False
    last = directory.manifest.files[-1].name
    if last.encode() != name:
        return True
    try:
        descriptor = files.open(directory.path_of(last))
        try:
            rest = files.read_at(descriptor, INSPECTED_BYTES, int(length))
        finally:
            files.close(descriptor)
    except OSError:
        return True  # A start without the log must work when that log is broken.
    return not ANNOTATIONS.fullmatch(rest)
