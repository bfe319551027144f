"""PHONETIC fields: the words of a TEXT field by their phonetic codes."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Any, Final

from sentrio.node.modules.search.fields.base import Container, FieldIndex, require_string
from sentrio.node.modules.search.phonetics import MIN_PHONETIC_BYTES, find_sound
from sentrio.node.modules.search.words import split_words

DOCUMENT_BYTES: Final = 100
WORD_BYTES: Final = 150
_DELIMITER: Final = b"\0"  # words never contain control characters


class SoundIndex(FieldIndex):
    """The vocabulary of a TEXT field, by sound. The field's own postings give the documents.

    words   for each phonetic code, the number of documents with each word of that code
    """

    def __init__(self) -> None:
        self.words: dict[bytes, dict[bytes, int]] = {}
        self._records: dict[int, bytes] = {}  # each document's words, joined by _DELIMITER
        self._memory = 0

    def put(self, doc: int, values: list[Any]) -> None:
        words = {word for value in values for word in split_words(require_string(value))}
        old: set[bytes] = set()
        if record := self._records.pop(doc, b""):
            old.update(record.split(_DELIMITER))
            self._memory -= DOCUMENT_BYTES + len(record)
        new = words & old
        new |= {
            word for word in words - old if len(word) >= MIN_PHONETIC_BYTES and find_sound(word)
        }
        if record := _DELIMITER.join(new):
            self._records[doc] = record
            self._memory += DOCUMENT_BYTES + len(record)
        for word in old ^ new:
            self._count(word, 1 if word in new else -1)

    def _count(self, word: bytes, change: int) -> None:
        sound = find_sound(word)
        counts = self.words.setdefault(sound, {})
        before = counts.pop(word, 0)
        if after := before + change:
            counts[word] = after
        elif not counts:
            del self.words[sound]
        self._memory += (bool(after) - bool(before)) * (WORD_BYTES + len(word))

    def list_containers(self) -> list[Container]:
        return [self.words, self._records]

    @property
    def memory(self) -> int:
        return self._memory
