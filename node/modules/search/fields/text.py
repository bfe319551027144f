"""TEXT fields: words, their stems, and what scoring needs to know about them.

If strings are appended to a JSON array, only those are split into words and posted. The earlier
ones are recognized by their digest. Any other edit indexes the whole field again.
"""

# Compiled by mypyc.
from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray
from pyroaring import BitMap

from sentrio.node.modules.search.chinese import CHINESE, cut_token
from sentrio.node.modules.search.fields.base import (
    Container,
    FieldIndex,
    ValueDigest,
    require_string,
)
from sentrio.node.modules.search.fields.columns import (
    Column,
    Floats,
    Ids,
    ObjectColumn,
    to_bitmap,
    to_ids,
)
from sentrio.node.modules.search.fields.postings import CountingPostings
from sentrio.node.modules.search.fields.vocabulary import NO_TERM, Vocabulary
from sentrio.node.modules.search.fields.vocabulary import STEM_MARK as STEM_MARK  # noqa: PLC0414
from sentrio.node.modules.search.records import Record, RecordReader, require
from sentrio.node.modules.search.schema import Field, Schema
from sentrio.node.modules.search.words import split_words

# Filler positions between the strings of a JSON array, as with Redis's MULTI_TEXT_SLOP.
_GAP: Final = [NO_TERM] * 99
HEADER_BYTES: Final = 40
TERM_ID_BYTES: Final = 4
DOCS_PER_STEP: Final = 1024
MAX_BATCH_DOCS: Final = 1 << 16
# A saved batch of documents ends after this many words. Restoring a batch sorts its words in one
# step, and then visits each distinct term, so larger batches need less time but longer steps. Tests
# lower this constant. It is not Final, because mypyc would then inline it.
MAX_BATCH_WORDS = 1 << 20
LIVE_BATCH_DIVISOR: Final = 2  # batches are this much smaller in a build, which may delay clients


class TextIndex(FieldIndex):
    """The index of a TEXT field: the documents of each term, and the words of each document.

    language     the language in which :meth:`put` stems the next documents
    is_batching  whether :meth:`put` leaves the postings of the next documents to
                 :meth:`post_batch`, which is several times faster
    postings     the documents of each word, and of each stem (with STEM_MARK)
    lengths      the number of words in each document, without stop words
    word_count   the sum of ``lengths``
    """

    def __init__(self, field: Field, schema: Schema) -> None:
        self.field = field
        self.language = schema.language
        self.is_batching = False
        self.postings = CountingPostings()
        self.lengths = Column(0)
        self.word_count = 0
        self._stopwords = schema.stopwords
        self._vocabulary = Vocabulary(b"NOSTEM" not in field.flags)
        # The forward index: for each document, the term ID at each position, as an array of uint32.
        # It gives the positions for phrases, and the old terms to remove when the key changes.
        self._words = ObjectColumn(b"")
        self._word_bytes = 0
        self._digests = Column(0)  # of the language and the text; 0 for a document without text
        self._text_counts = Column(1)  # the number of strings that each digest covers, at least 1
        self._batch = BitMap()  # the documents that are not in the postings yet
        self._batch_words = 0

    def put(self, doc: int, values: list[Any]) -> None:
        texts = [require_string(value) for value in values]
        count, state = int(self._text_counts.get(doc)), ValueDigest()
        head_digest = state.extend([self.language, *texts[:count]]) if texts else 0.0
        digest = state.extend(texts[count:]) if len(texts) > count else head_digest
        self._text_counts.put(doc, max(len(texts), 1))  # a restored index learns it here
        if digest == self._digests.get(doc):
            return
        if doc in self._batch:
            self._batch.remove(doc)
            self._post(doc, array("I", self._words.get(doc)))
        if head_digest == self._digests.get(doc):
            self._append(doc, texts[count:], digest)
        else:
            self._replace(doc, texts, digest)

    def _append(self, doc: int, texts: list[bytes], digest: float) -> None:
        vocabulary, old = self._vocabulary, self._words.get(doc)
        words = self._encode(texts, follows_words=len(old) > 0)
        length = int(self.lengths.get(doc)) + len(words) - words.count(NO_TERM)
        self._store(doc, old + array("I", words).tobytes(), length, digest)
        counts = vocabulary.count(words)
        before = self.postings.find_counts(doc, vocabulary.terms, list(counts))
        self.postings.update(doc, vocabulary.terms, before, is_added=False)
        vocabulary.retain({each: count for each, count in counts.items() if each not in before})
        for term_id, count in before.items():
            counts[term_id] += count
        self.postings.update(doc, vocabulary.terms, counts, is_added=True)

    def _replace(self, doc: int, texts: list[bytes], digest: float) -> None:
        vocabulary, old = self._vocabulary, array("I", self._words.get(doc))
        if old:
            counts = vocabulary.count(old)
            self.postings.update(doc, vocabulary.terms, counts, is_added=False)
            vocabulary.release(counts)
        words = self._encode(texts, follows_words=False)
        self._store(doc, array("I", words).tobytes(), len(words) - words.count(NO_TERM), digest)
        if self.is_batching and words:
            self._batch.add(doc)
            self._batch_words += len(words)
        else:
            self._post(doc, words)
        if not self._batch:
            vocabulary.sweep()

    def _post(self, doc: int, words: Iterable[int]) -> None:
        counts = self._vocabulary.count(words)
        self._vocabulary.retain(counts)
        self.postings.update(doc, self._vocabulary.terms, counts, is_added=True)

    @property
    def is_batch_full(self) -> bool:
        """Whether it is time for :meth:`post_batch`."""
        return self._batch_words * LIVE_BATCH_DIVISOR >= MAX_BATCH_WORDS

    def post_batch(self) -> Iterator[None]:
        """Complete the postings, and yield after each step. Do not call :meth:`put` meanwhile."""
        if self._batch:
            ids = to_ids(self._batch)
            words, sizes = self.read_words(ids.tolist())
            yield from self._invert(ids.repeat(sizes), words)
        self._batch, self._batch_words = BitMap(), 0
        self._vocabulary.sweep()

    def _encode(self, texts: list[bytes], follows_words: bool) -> list[int]:
        stopwords = self._stopwords
        term_ids: list[int] = []
        for text in texts:
            if term_ids or follows_words:
                term_ids += _GAP
            tokens = split_words(text)
            if self.language == CHINESE:
                tokens = [word for token in tokens for word in cut_token(token)]
            words = [word for word in tokens if word not in stopwords]
            if not text and b"INDEXEMPTY" in self.field.flags:
                words.append(b"")
            term_ids += self._vocabulary.encode(words, self.language)
        return term_ids

    def _store(self, doc: int, words: bytes, length: int, digest: float) -> None:
        self._word_bytes += _measure(words) - _measure(self._words.get(doc))
        self._words.put(doc, words)
        self.word_count += length - int(self.lengths.get(doc))
        self.lengths.put(doc, length)
        self._digests.put(doc, digest)

    def count_terms(self, doc: int) -> dict[bytes, int]:
        """Return how often each word, and each stem (with STEM_MARK), occurs in a document."""
        counts = self._vocabulary.count(array("I", self._words.get(doc)))
        return {self._vocabulary.terms[term_id]: count for term_id, count in counts.items()}

    def read_words(self, docs: list[int]) -> tuple[Ids, NDArray[np.int64]]:
        """Return the term IDs at all positions of some documents, and each one's number of them."""
        column = self._words.values
        stop = len(column)
        parts = [column[doc] if doc < stop else b"" for doc in docs]
        sizes = np.fromiter(map(len, parts), np.int64, len(parts)) // TERM_ID_BYTES
        return np.frombuffer(b"".join(parts), np.uint32), sizes

    def locate(self, words: Ids, terms: list[bytes]) -> NDArray[np.intp]:
        """Return the offsets of words or stems in an array from :meth:`read_words`, ascending."""
        vocabulary = self._vocabulary
        plain = vocabulary.find_ids([term for term in terms if not term.startswith(STEM_MARK)])
        stems = vocabulary.find_ids([term for term in terms if term.startswith(STEM_MARK)])
        is_found = _find_members(words, plain)
        if stems:
            is_found |= _find_members(vocabulary.find_stems(words), stems)
        return np.flatnonzero(is_found)

    def save(self) -> Iterator[Record]:
        """Return the vocabulary and the forward index. The postings are derived from these."""
        words = self._words.values.copy()
        digests = self._digests.take(np.arange(len(words), dtype=np.uint32))
        return chain(self._vocabulary.save(), _save_forward_index(words, digests))

    def restore(self, reader: RecordReader, docs: BitMap) -> Iterator[None]:
        new_ids: list[int] = []
        yield from self._vocabulary.restore(reader, new_ids)
        translation = np.array(new_ids, np.uint32)
        unread = BitMap(docs)
        while True:
            ids = reader.read_array(np.uint32)
            if len(ids) == 0:
                # An index that was saved during a build may list words that no document has. Such a
                # word must not stay, because the ID of its stem can be freed and reused.
                self._vocabulary.sweep_all()
                return
            batch = to_bitmap(ids)
            require(len(batch) == len(ids) and batch.issubset(unread), "a text has no document")
            unread.difference_update(batch)
            digests = reader.read_array(np.float64, len(ids))
            require((digests > 0).all(), "a text has no digest")
            sizes = reader.read_array(np.uint32, len(ids))
            saved = reader.read_array(np.uint32, int(sizes.sum()))
            require((saved < len(translation)).all(), "a word is not in the vocabulary")
            words = translation.take(saved)
            yield None
            yield from self._store_batch(ids, digests, sizes, words)
            yield from self._invert(ids.repeat(sizes), words)

    def _store_batch(self, ids: Ids, digests: Floats, sizes: Ids, words: Ids) -> Iterator[None]:
        ends = sizes.cumsum(dtype=np.int64)
        gaps = ends.searchsorted(np.flatnonzero(words == NO_TERM), "right")
        lengths = sizes - np.bincount(gaps, minlength=len(ids))
        data = words.tobytes()
        docs: list[int] = ids.tolist()
        offsets: list[int] = [0, *(ends * TERM_ID_BYTES).tolist()]
        for at in range(len(docs)):
            part = data[offsets[at] : offsets[at + 1]]
            self._store(docs[at], part, lengths.item(at), digests.item(at))
            if at % DOCS_PER_STEP == 0:
                yield None

    def _invert(self, docs: Ids, words: Ids) -> Iterator[None]:
        """Add the postings of new documents. ``docs`` has the document of each of ``words``."""
        parts = []
        for term_ids in [words, self._vocabulary.find_stems(words)]:
            parts.append((term_ids.astype(np.uint64) << 32 | docs)[term_ids != NO_TERM])
            yield None
        pairs, counts = np.unique(np.concatenate(parts), return_counts=True)
        yield None
        term_ids = (pairs >> 32).astype(np.uint32)
        self._vocabulary.retain_all(term_ids)
        terms = self._vocabulary.terms
        yield from self.postings.add_counts(terms, term_ids, pairs.astype(np.uint32), counts)

    def list_containers(self) -> list[Container]:
        containers = self._vocabulary.list_containers() + self.postings.list_containers()
        return [self._words.values, *containers]

    @property
    def memory(self) -> int:
        columns = self.lengths.memory + self._words.memory + self._digests.memory
        columns += self._text_counts.memory
        return self.postings.memory + self._vocabulary.memory + columns + self._word_bytes


def _measure(words: bytes) -> int:
    return HEADER_BYTES + len(words) if words else 0


def _find_members(term_ids: Ids, wanted: list[int]) -> NDArray[np.bool_]:
    """Return which elements are in ``wanted``. A comparison is much faster than `isin`."""
    found: NDArray[np.bool_] = (
        term_ids == wanted[0] if len(wanted) == 1 else np.isin(term_ids, wanted)
    )
    return found


def _save_forward_index(words: list[bytes], digests: NDArray[np.float64]) -> Iterator[Record]:
    """Yield the term IDs of the documents that have a digest, in batches."""
    for start in range(0, len(words), MAX_BATCH_DOCS):
        docs: list[int] = []
        size = 0
        for at in np.flatnonzero(digests[start : start + MAX_BATCH_DOCS]).tolist():
            docs.append(start + at)
            size += len(words[start + at]) // TERM_ID_BYTES
            if size >= MAX_BATCH_WORDS:
                yield from _save_batch(words, digests, docs)
                docs, size = [], 0
        if docs:
            yield from _save_batch(words, digests, docs)
    yield np.empty(0, np.uint32)


def _save_batch(words: list[bytes], digests: NDArray[np.float64], docs: list[int]) -> list[Record]:
    ids, parts = np.array(docs, np.uint32), [words[doc] for doc in docs]
    sizes = np.array([len(each) // TERM_ID_BYTES for each in parts], np.uint32)
    return [ids, digests[ids], sizes, np.frombuffer(b"".join(parts), np.uint32)]
