"""Inverted indexes: the documents in which each term occurs."""

# Compiled by mypyc.
from __future__ import annotations

from array import array
from collections.abc import Iterator
from typing import Final

import numpy as np
from numpy.typing import NDArray
from pyroaring import BitMap
from sortedcontainers import SortedList

from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.fields.base import Container
from sentrio.node.modules.search.fields.columns import Floats, Ids, to_ids

TERM_BYTES: Final = 80  # the overhead of a term: a dict entry and the key's object header
BITMAP_BYTES: Final = 200
RECORD_BYTES: Final = 3
ORDER_BYTES: Final = 10  # a term's place in a SortedList
TERMS_PER_STEP: Final = 256
LIST_NS: Final = 150


class Postings:
    """An inverted index, which maps each term to the set of documents that contain it.

    terms     the bitmap of each term. A term that occurs in only one document, as most do, has that
              document's ID instead of a bitmap
    records   the number of (term, document) pairs

    Only an index that ``is_ordered`` supports :meth:`list_prefixed`.
    """

    def __init__(self, is_ordered: bool = True) -> None:
        self.terms: dict[bytes, int | BitMap] = {}
        self.records = 0
        self._is_ordered = is_ordered
        self._order: SortedList[bytes] = SortedList()
        self._term_bytes = 0

    def add(self, term: bytes, doc: int) -> None:
        """Record that a document contains a term. The pair must not be present yet."""
        self.records += 1
        docs = self.terms.get(term)
        if docs is None:
            self.terms[term] = doc
            self._term_bytes += TERM_BYTES + len(term)
            if self._is_ordered:
                self._order.add(term)
        elif isinstance(docs, int):
            self.terms[term] = BitMap((docs, doc))
            self._term_bytes += BITMAP_BYTES
        else:
            docs.add(doc)

    def add_pairs(self, terms: list[bytes], term_ids: Ids, docs: Ids) -> Iterator[None]:
        """Add the new pairs ``(terms[term_ids[N]], docs[N])``, and yield after each step.

        ``term_ids`` must be sorted.
        """
        members = array("I", docs.tobytes())
        is_first = np.ones(len(docs), np.bool_)
        is_first[1:] = term_ids[1:] != term_ids[:-1]
        distinct: list[int] = term_ids[is_first].tolist()
        starts: list[int] = [*np.flatnonzero(is_first).tolist(), len(docs)]
        for at in range(len(distinct)):
            self._add_docs(terms[distinct[at]], members[starts[at] : starts[at + 1]])
            if at % TERMS_PER_STEP == 0:
                yield None

    def _add_docs(self, term: bytes, docs: array[int]) -> None:
        # Add single documents until the term has a bitmap.
        while docs and isinstance(self.terms.get(term, 0), int):
            self.add(term, docs.pop())
        if docs:
            self.find(term).update(docs)
            self.records += len(docs)

    def remove(self, term: bytes, doc: int) -> None:
        """Remove a document from a term's set. The pair must be present."""
        self.records -= 1
        docs = self.terms[term]
        if isinstance(docs, int):
            del self.terms[term]
            self._term_bytes -= TERM_BYTES + len(term)
            if self._is_ordered:
                self._order.remove(term)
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

    def list_prefixed(self, prefix: bytes, budget: Budget) -> list[bytes]:
        """Return the terms that start with a prefix. Raises ReplyError after the timeout."""
        assert self._is_ordered
        found: list[bytes] = []
        for term in self._order.irange(prefix):
            if not term.startswith(prefix):
                break
            budget.charge(LIST_NS)
            found.append(term)
        return found

    def list_containers(self) -> list[Container]:
        return [self._order, self.terms]

    @property
    def memory(self) -> int:
        return self._term_bytes + RECORD_BYTES * self.records + ORDER_BYTES * len(self._order)


class CountingPostings(Postings):
    """An inverted index that also stores how often each term occurs in each document.

    The counts are bit-sliced: slice N has the (term, document) pairs for which bit N of ``count -
    1`` is set. So the usual count of 1 takes no memory, and many counts are read with a few bitmap
    operations.
    """

    def __init__(self) -> None:
        super().__init__()
        self._slices: list[Postings] = []

    def update(self, doc: int, terms: list[bytes], counts: dict[int, int], is_added: bool) -> None:
        """Add a document's term counts, or remove the same counts that were added before.

        The keys of ``counts`` are positions in ``terms``.
        """
        for term_id, count in counts.items():
            term = terms[term_id]
            self.change(term, doc, is_added)
            if count == 1:
                continue
            for bit in range((count - 1).bit_length()):
                if bit == len(self._slices):
                    self._slices.append(Postings(is_ordered=False))
                if (count - 1) >> bit & 1:
                    self._slices[bit].change(term, doc, is_added)

    def find_counts(self, doc: int, terms: list[bytes], term_ids: list[int]) -> dict[int, int]:
        """Return the counts of those of ``term_ids`` that a document has."""
        counts: dict[int, int] = {}
        for term_id in term_ids:
            term = terms[term_id]
            if doc in self.find(term):
                bits = [1 << bit for bit, each in enumerate(self._slices) if doc in each.find(term)]
                counts[term_id] = 1 + sum(bits)
        return counts

    def add_counts(
        self, terms: list[bytes], term_ids: Ids, docs: Ids, counts: NDArray[np.intp]
    ) -> Iterator[None]:
        """Do :meth:`add_pairs`, given how often the term occurs in the document of each pair."""
        yield from self.add_pairs(terms, term_ids, docs)
        for bit in range((int(counts.max(initial=1)) - 1).bit_length()):
            if bit == len(self._slices):
                self._slices.append(Postings(is_ordered=False))
            chosen = np.flatnonzero((counts - 1) >> bit & 1)
            yield from self._slices[bit].add_pairs(terms, term_ids[chosen], docs[chosen])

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
        return super().list_containers() + [each.terms for each in self._slices]

    @property
    def memory(self) -> int:
        return super().memory + sum(each.memory for each in self._slices)
