"""TAG fields: labels that match exactly."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Any, Final

from sentrio.node.modules.search.fields.base import Container, FieldIndex, require_string
from sentrio.node.modules.search.fields.columns import ObjectColumn
from sentrio.node.modules.search.fields.postings import Postings
from sentrio.node.modules.search.schema import Field
from sentrio.node.modules.search.words import fold_case

TUPLE_BYTES: Final = 56


class TagIndex(FieldIndex):
    """The documents of each tag, and the tags of each document."""

    def __init__(self, field: Field) -> None:
        self.postings = Postings()
        self._field = field
        self._tags: ObjectColumn[tuple[bytes, ...]] = ObjectColumn(())
        # The memory for the tags of documents with several tags. Unlike single tags, these tuples
        # are not shared between documents.
        self._list_bytes = 0

    def put(self, doc: int, values: list[Any]) -> None:
        old, new = self._tags.get(doc), self._split(values)
        if new == old:
            return
        if len(new) == 1:
            new = self._share(new)
        for tag in old:
            self.postings.remove(tag, doc)
        for tag in new:
            self.postings.add(tag, doc)
        self._tags.put(doc, new)
        self._list_bytes += _measure(new) - _measure(old)

    def _split(self, values: list[Any]) -> tuple[bytes, ...]:
        flags, separator = self._field.flags, self._field.separator
        tags: dict[bytes, None] = {}
        for value in values:
            text = require_string(str(value).lower() if type(value) is bool else value)
            for tag in map(bytes.strip, text.split(separator)) if separator else (text,):
                if tag or b"INDEXEMPTY" in flags:
                    tags[tag if b"CASESENSITIVE" in flags else fold_case(tag)] = None
        return tuple(tags)

    def _share(self, tags: tuple[bytes, ...]) -> tuple[bytes, ...]:
        """Return an equal tuple from another document if that is easy to find, to save memory."""
        docs = self.postings.find(tags[0])
        other = self._tags.get(docs.max()) if docs else ()
        return other if other == tags else tags

    def list_containers(self) -> list[Container]:
        return [self._tags.values, *self.postings.list_containers()]

    @property
    def memory(self) -> int:
        shared = TUPLE_BYTES * len(self.postings.terms)
        return self.postings.memory + self._tags.memory + shared + self._list_bytes


def _measure(tags: tuple[bytes, ...]) -> int:
    return TUPLE_BYTES * (len(tags) + 1) + sum(map(len, tags)) if len(tags) > 1 else 0
