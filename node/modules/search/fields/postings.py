"""Inverted indexes: the documents in which each term occurs."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

import numpy as np
from pyroaring import BitMap

from sentrio.node.modules.search.fields.base import Container
from sentrio.node.modules.search.fields.columns import Floats, Ids, to_ids

TERM_BYTES: Final = 80  # the overhead of a term: a dict entry and the key's object header
BITMAP_BYTES: Final = 200
RECORD_BYTES: Final = 3


class Postings:
    """An inverted index, which maps each term to the set of documents that contain it.

    terms     the bitmap of each term. A term that occurs in only one document, as most do, has that
              document's ID instead of a bitmap
    records   the number of (term, document) pairs
    """

    def __init__(self) -> None:
        self.terms: dict[bytes, int | BitMap] = {}
        self.records = 0
        self._term_bytes = 0

    def add(self, term: bytes, doc: int) -> None:
        """Record that a document contains a term. The pair must not be present yet."""
        self.records += 1
        docs = self.terms.get(term)
        if docs is None:
            self.terms[term] = doc
            self._term_bytes += TERM_BYTES + len(term)
        elif isinstance(docs, int):
            self.terms[term] = BitMap((docs, doc))
            self._term_bytes += BITMAP_BYTES
        else:
            docs.add(doc)

    def remove(self, term: bytes, doc: int) -> None:
        """Remove a document from a term's set. The pair must be present."""
        self.records -= 1
        docs = self.terms[term]
        if isinstance(docs, int):
            del self.terms[term]
            self._term_bytes -= TERM_BYTES + len(term)
            return
        docs.remove(doc)
        if len(docs) == 1:
            self.terms[term] = docs.min()
            self._term_bytes -= BITMAP_BYTES

    def change(self, term: bytes, doc: int, is_added: bool) -> None:
        """Add or remove a (term, document) pair."""
        if is_added:
            self.add(term, doc)
        else:
            self.remove(term, doc)

    def find(self, term: bytes) -> BitMap:
        """Return a term's documents, which the caller must not change."""
        docs = self.terms.get(term)
        if docs is None:
            return BitMap()
        return BitMap((docs,)) if isinstance(docs, int) else docs

    def list_containers(self) -> list[Container]:
        return [self.terms]

    @property
    def memory(self) -> int:
        return self._term_bytes + RECORD_BYTES * self.records


class CountingPostings(Postings):
    """An inverted index that also stores how often each term occurs in each document.

    The counts are bit-sliced: slice N has the (term, document) pairs for which bit N of ``count -
    1`` is set. So the usual count of 1 takes no memory, and many counts are read with a few bitmap
    operations.
    """

    def __init__(self) -> None:
        super().__init__()
        self._slices: list[Postings] = []

    def update(self, doc: int, counts: dict[bytes, int], is_added: bool) -> None:
        """Add a document's term counts, or remove the same counts that were added before."""
        for term, count in counts.items():
            self.change(term, doc, is_added)
            if count == 1:
                continue
            for bit in range((count - 1).bit_length()):
                if bit == len(self._slices):
                    self._slices.append(Postings())
                if (count - 1) >> bit & 1:
                    self._slices[bit].change(term, doc, is_added)

    def count(self, term: bytes, docs: BitMap, ids: Ids) -> Floats:
        """Return how often a term occurs in each of ``docs``. ``ids`` is ``docs`` as an array."""
        counts = np.zeros(len(ids))
        parts = [(1, self), *[(1 << bit, each) for bit, each in enumerate(self._slices)]]
        for amount, postings in parts:
            if term in postings.terms:
                found = postings.find(term) & docs
                if len(found) == len(ids):
                    counts += amount
                else:
                    counts[ids.searchsorted(to_ids(found))] += amount
        return counts

    def list_containers(self) -> list[Container]:
        return [self.terms, *[each.terms for each in self._slices]]

    @property
    def memory(self) -> int:
        return super().memory + sum(each.memory for each in self._slices)
