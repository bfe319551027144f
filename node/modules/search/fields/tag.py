"""TAG fields: labels that match exactly."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Sequence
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
        removed, added = _find_changes(old, new)
        for tag in removed:
            self.postings.remove(tag, doc)
        for tag in added:
            self.postings.add(tag, doc)
        self._tags.put(doc, new)
        self._list_bytes += _measure(new) - _measure(old)

    def _split(self, values: list[Any]) -> tuple[bytes, ...]:
        flags, separator = self._field.flags, self._field.separator
        tags = [
            require_string(str(each).lower() if type(each) is bool else each) for each in values
        ]
        if separator:
            tags = [tag.strip() for text in tags for tag in text.split(separator)]
        if b"CASESENSITIVE" not in flags:
            tags = [fold_case(tag) for tag in tags]
        distinct = dict.fromkeys(tags)
        if b"INDEXEMPTY" not in flags:
            distinct.pop(b"", None)
        return tuple(distinct)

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


def _find_changes(
    old: tuple[bytes, ...], new: tuple[bytes, ...]
) -> tuple[Sequence[bytes], Sequence[bytes]]:
    """Return the tags that a document has lost, and those that it has gained."""
    if new[: len(old)] == old:
        return (), new[len(old) :]
    kept = set(old).intersection(new)
    return [tag for tag in old if tag not in kept], [tag for tag in new if tag not in kept]


def _measure(tags: tuple[bytes, ...]) -> int:
    return TUPLE_BYTES * (len(tags) + 1) + sum(map(len, tags)) if len(tags) > 1 else 0
