"""TEXT fields: words, their stems, and what scoring needs to know about them."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Any, Final

from sentrio.node.modules.search.fields.base import Container, FieldIndex, require_string
from sentrio.node.modules.search.fields.columns import Column, ObjectColumn
from sentrio.node.modules.search.fields.postings import CountingPostings
from sentrio.node.modules.search.schema import Field, Schema
from sentrio.node.modules.search.words import MIN_STEMMED_BYTES, find_stem, split_words

# Control characters can serve as markers, because words never contain them.
# The prefix that marks a term as a stem. The term for the stem "run" lists the documents with words
# such as "running" or "runs", but not those that only have "run" itself.
STEM_MARK: Final = b"\1"
_DELIMITER: Final = b"\0"
_FILLER: Final = b"\2"
# Filler positions between the strings of a JSON array, as with Redis's MULTI_TEXT_SLOP.
_GAP: Final = [_FILLER] * 99
HEADER_BYTES: Final = 40


class TextIndex(FieldIndex):
    """The index of a TEXT field: the documents of each term, and the words of each document.

    language     the language in which :meth:`put` stems the next documents
    lengths      the number of words in each document, without stop words
    word_count   the sum of ``lengths``
    """

    def __init__(self, field: Field, schema: Schema) -> None:
        self.field = field
        self.language = schema.language
        self.postings = CountingPostings()
        self.lengths = Column(0)
        self.word_count = 0
        self._stopwords = schema.stopwords
        # For each document, its language and its words, joined by _DELIMITER. This record gives the
        # word positions for phrases, and the old terms to remove when the key changes.
        self._records = ObjectColumn(b"")
        self._record_bytes = 0

    def put(self, doc: int, values: list[Any]) -> None:
        words = self._split(values)
        record = _DELIMITER.join([self.language, *words]) if words else b""
        old = self._records.get(doc)
        if record == old:
            return
        if old:
            self.postings.update(doc, self.count_terms(doc), is_added=False)
            self._record_bytes -= HEADER_BYTES + len(old)
        self._records.put(doc, record)
        if record:
            self.postings.update(doc, self.count_terms(doc), is_added=True)
            self._record_bytes += HEADER_BYTES + len(record)
        length = len(words) - words.count(_FILLER)
        self.word_count += length - int(self.lengths.get(doc))
        self.lengths.put(doc, length)

    def _split(self, values: list[Any]) -> list[bytes]:
        stopwords = self._stopwords
        words: list[bytes] = []
        for text in map(require_string, values):
            if words:
                words += _GAP
            words += [word for word in split_words(text) if word not in stopwords]
            if not text and b"INDEXEMPTY" in self.field.flags:
                words.append(b"")
        return words

    def count_terms(self, doc: int) -> dict[bytes, int]:
        """Return how often each word, and each stem (with STEM_MARK), occurs in a document."""
        language, *words = self._records.get(doc).split(_DELIMITER)
        counts: dict[bytes, int] = {}
        for word in words:
            counts[word] = counts.get(word, 0) + 1
        counts.pop(_FILLER, None)
        for word, stem in self._find_stems(list(counts), language):
            counts[stem] = counts.get(stem, 0) + counts[word]
        return counts

    def _find_stems(self, words: list[bytes], language: bytes) -> list[tuple[bytes, bytes]]:
        if b"NOSTEM" in self.field.flags:
            return []
        return [
            (word, STEM_MARK + stem)
            for word in words
            if len(word) >= MIN_STEMMED_BYTES and (stem := find_stem(word, language)) != word
        ]

    def locate(self, doc: int, terms: set[bytes], start: int) -> tuple[list[int], int]:
        """Return the positions of the terms in a document, and the position after its last word.

        Positions are counted from ``start``.
        """
        language, *words = self._records.get(doc).split(_DELIMITER)
        if any(term.startswith(STEM_MARK) and doc in self.postings.find(term) for term in terms):
            stems = self._find_stems(list(set(words)), language)
            terms = terms | {word for word, stem in stems if stem in terms}
        return [at for at, word in enumerate(words, start) if word in terms], start + len(words)

    def list_containers(self) -> list[Container]:
        return [self._records.values, *self.postings.list_containers()]

    @property
    def memory(self) -> int:
        columns = self.lengths.memory + self._records.memory
        return self.postings.memory + columns + self._record_bytes
