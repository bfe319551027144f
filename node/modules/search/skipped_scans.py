"""Hides the synonyms of FT.SYNUPDATE SKIPINITIALSCAN from the documents that were written earlier.

As in Redis, this lasts until a document is written again, or until all documents are indexed again.
"""

from __future__ import annotations

from pyroaring import BitMap

from sentrio.node.modules.search.fields.columns import Column, to_bitmap, to_ids


class SkippedScans:
    """The order of one index's skipped scans and of the writes to its documents.

    count     the number of scans that have been skipped
    written   for each document, the value of ``count`` at its last write
    added     for each pair of a word and a group, the value of ``count`` from which it applies
    """

    def __init__(self) -> None:
        self.count = 0
        self.written = Column(0)
        self.added: dict[tuple[bytes, bytes], int] = {}

    def add(self, memberships: list[tuple[bytes, bytes]]) -> None:
        """Note pairs of a word and a group that apply only to the documents of later writes."""
        if memberships:
            self.count += 1
            self.added.update(dict.fromkeys(memberships, self.count))

    def restrict(self, docs: BitMap, word: bytes, group: bytes) -> BitMap:
        """Return those of ``docs`` in which a word counts as a member of a group."""
        if (word, group) not in self.added:
            return docs
        ids = to_ids(docs)
        return to_bitmap(ids[self.written.take(ids) >= self.added[word, group]])
