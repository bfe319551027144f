"""The shortcuts that save a transaction round trips, each of which rests on an assumption.

The first attempt takes all of them. If an assumption turns out to be wrong, the attempt is aborted,
and repeated without that shortcut. So a shortcut can cost time, but never changes a result.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

SPECULATION: Final = 1  # a script's calls get the same replies as in its last run
INTERLEAVING: Final = 2  # the plans of a batch use each slot in their serial order
DELEGATION: Final = 4  # a script with keys in one slot stays there, so that a node can run it
IGNORING_LINKS: Final = 8  # no key has a linked key in another slot
ALL_SHORTCUTS: Final = SPECULATION | INTERLEAVING | DELEGATION | IGNORING_LINKS


class ShortcutFailed(Exception):
    """The assumption behind ``shortcut`` was wrong. The attempt has changed nothing."""

    def __init__(self, shortcut: int) -> None:
        super().__init__(shortcut)
        self.shortcut = shortcut
