"""Tells which failures of logged commands mean that Sentrio lacks a data type or a search feature.

`skip-unsupported-data` skips only these. Skipping any other command could leave a wrong value in a
key that Sentrio does have.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.persistence.dataset import DatasetError
from sentrio.node.protocol.words import quote
from sentrio.node.rdb.foreign import (
    BITMAP_NAME,
    BLESS_NAME,
    EXPIRING_SET_NAME,
    PATH_HASH_NAME,
    add_remedy,
)
from sentrio.node.rdb.omissions import MAX_NAME_BYTES

SKIP_DIRECTIVE: Final = "skip-unsupported-data"
UNSUPPORTED: Final = b"UNSUPPORTED "
"""The start of an error whose remaining text describes what a logged command cannot carry over."""
UNKNOWN_COMMAND: Final = b"ERR unknown command "
# The writes to vector sets, arrays and path hashes, and BLESS, which changes no value. The writes
# to other missing types have a dot in their names.
UNDOTTED_WRITES: Final = frozenset(
    b"VADD VREM VSETATTR ARSET ARMSET ARINSERT ARRING ARSEEK ARDEL ARDELRANGE".split()
    + b"PHSET PHMSET PHDEL PHPATHDEL BLESS".split()
)

# The logged writes that create a feature of a newer server: its name, and the position of the key.
FOREIGN_WRITES: Final = {
    **dict.fromkeys((b"SADDEX", b"SPEXPIREAT"), (EXPIRING_SET_NAME, 1)),
    **dict.fromkeys((b"PHSET", b"PHMSET"), (PATH_HASH_NAME, 1)),
    b"BITCONVERT": (BITMAP_NAME, 1),
    b"BLESS": (BLESS_NAME, 2),
}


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


def describe_foreign_write(argv: list[bytes]) -> str:
    """Return the feature, the key and the remedy for one of FOREIGN_WRITES, or else "".

    >>> describe_foreign_write([b"phset", b"routes", b"/"])
    'the path hash at the key "routes" (on the source, store each path as an ordinary hash)'
    """
    name, at = FOREIGN_WRITES.get(argv[0].upper(), ("", len(argv)))
    if at >= len(argv):
        return ""
    return add_remedy(f"the {name} at the key {quote(argv[at][:MAX_NAME_BYTES]).decode()}", name)


def explain_foreign_write(argv: list[bytes]) -> str:
    """Like :func:`describe_foreign_write`, but return a sentence."""
    description = describe_foreign_write(argv)
    return description and f"Sentrio does not support {description}."
