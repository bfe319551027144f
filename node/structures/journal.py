"""The base class of journals, which record the changes to one collection for a rollback."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from mypy_extensions import mypyc_attr

RECORD_BYTES: Final = 100
"""The approximate memory of one record in a journal, besides the strings that it holds."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Journal:
    """The old state of the parts of a collection that have changed since the journal began.

    While ``Collection.journal`` is set, each method that changes the collection records the old
    state first. A journal refers to elements by name, ID or index, because defragmentation may
    replace the objects that hold them. `Collection.roll_back` restores what it has recorded.

    - ``size``: the approximate memory of the records, in bytes.
    - ``is_discarded``: no key holds the collection any more, so a commit must free it.
    """

    __slots__ = ("size", "is_discarded")

    def __init__(self) -> None:
        self.size = 0
        self.is_discarded = False

    def close(self) -> None:
        """Stop recording. This is called before a rollback, and at a commit."""
