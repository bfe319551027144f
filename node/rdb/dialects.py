"""What is known about the server that will read a snapshot or a DUMP payload.

Almost all values are written in the same way for every reader. There are two exceptions:

- Redis and Valkey have different types for a hash with expiring fields.
- A stream must be written as listpacks, whose entries have two encodings at three *ambiguous*
  sizes (:mod:`sentrio.node.structures.listpack`). A server that gets the wrong one may crash.

For an unknown reader, such a stream has the short form and the RDB version 14. Every Redis that
accepts this version reads the short form in it, and all other servers refuse the version. No file
suits both Valkey 9.1.0, which needs the short form in a version up to 11, and Redis 8.12, which
crashes on that.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

FOR_ANY: Final = 0
FOR_OLD: Final = 1
"""Redis before 8.0 or Valkey before 9.0, which read only the long form."""
FOR_VALKEY_9_0: Final = 2
"""It reads only the long form."""
FOR_VALKEY_9_1: Final = 3
"""This and all later versions read the short form."""


def is_valkey(dialect: int) -> bool:
    """Return whether the reader needs Valkey's type for a hash with expiring fields."""
    return dialect >= FOR_VALKEY_9_0
