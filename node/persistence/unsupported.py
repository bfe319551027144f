"""Tells which failures of logged commands mean that Sentrio lacks a data type or a search feature.

`skip-unsupported-data` skips only these. Skipping any other command could leave a wrong value in a
key that Sentrio does have.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.persistence.dataset import DatasetError
from sentrio.node.rdb.omissions import MAX_NAME_BYTES

SKIP_DIRECTIVE: Final = "skip-unsupported-data"
UNSUPPORTED: Final = b"UNSUPPORTED "
"""The start of an error whose remaining text describes what a logged command cannot carry over."""
UNKNOWN_COMMAND: Final = b"ERR unknown command "
# The writes to vector sets and arrays. Those to other missing types have a dot in their names.
UNDOTTED_WRITES: Final = frozenset(
    b"VADD VREM VSETATTR ARSET ARMSET ARINSERT ARRING ARSEEK ARDEL ARDELRANGE".split()
)


class UnsupportedData(DatasetError):
    """A file is intact, but contains data that Sentrio cannot carry over."""


def describe_omission(name: bytes, error: bytes) -> str:
    """Return what is lost if the command ``name``, which failed with ``error``, is skipped.

    Return "" if the command must not be skipped.

    >>> describe_omission(b"topk.add", b"ERR unknown command 'topk.add'")
    'the unknown command TOPK.ADD'
    >>> describe_omission(b"newset", b"ERR unknown command 'newset'")
    ''
    """
    if error.startswith(UNSUPPORTED):
        return error.removeprefix(UNSUPPORTED).decode(errors="backslashreplace")
    name = name[:MAX_NAME_BYTES].upper()
    if error.startswith(UNKNOWN_COMMAND) and (b"." in name or name in UNDOTTED_WRITES):
        return f"the unknown command {name.decode(errors='backslashreplace')}"
    return ""
