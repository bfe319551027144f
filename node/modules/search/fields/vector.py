"""VECTOR fields: passes the vectors of documents to a vector index."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Any

from sentrio.node.modules.search.fields.base import FieldIndex
from sentrio.node.modules.search.fields.columns import Column
from sentrio.node.modules.search.vectors.index import VectorIndex
from sentrio.node.modules.search.vectors.options import VectorOptions


class VectorField(FieldIndex):
    """The index of a VECTOR field.

    A digest of each document's vectors avoids reinserting them when only the document's TTL or
    other fields change.
    """

    def __init__(self, options: VectorOptions) -> None:
        self.index = VectorIndex(options)
        self._options = options
        self._digests = Column(0)  # 0 for a document without vectors

    def put(self, doc: int, values: list[Any]) -> None:
        options = self._options
        vectors = [
            options.from_blob(value) if type(value) is bytes else options.from_json(value)
            for value in values
        ]
        data = b"".join([vector.tobytes() for vector in vectors])
        digest = float(hash(data) | 1) if vectors else 0.0
        old = self._digests.get(doc)
        if digest == old:
            return
        if old:
            self.index.remove(doc)
        if vectors:
            self.index.add(doc, vectors)
        self._digests.put(doc, digest)

    @property
    def memory(self) -> int:
        return self.index.memory + self._digests.memory
