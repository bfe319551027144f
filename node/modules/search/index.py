"""The documents of one index on one server, and the indexes of their fields."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from math import isfinite
from typing import TYPE_CHECKING, Final

import numpy as np
from pyroaring import BitMap

from sentrio.node.module_api import DatabaseView, parse_float
from sentrio.node.modules.search.fields.base import Container, FieldIndex
from sentrio.node.modules.search.fields.columns import Column, to_bitmap, to_ids
from sentrio.node.modules.search.fields.geo import GeoIndex
from sentrio.node.modules.search.fields.numeric import NumericIndex
from sentrio.node.modules.search.fields.sortable import SortKeys, StringColumn
from sentrio.node.modules.search.fields.sounds import SoundIndex
from sentrio.node.modules.search.fields.tag import TagIndex
from sentrio.node.modules.search.fields.text import TextIndex
from sentrio.node.modules.search.fields.vector import VectorField
from sentrio.node.modules.search.query.cache import QueryCache
from sentrio.node.modules.search.query.nodes import Query
from sentrio.node.modules.search.query.options import QueryOptions
from sentrio.node.modules.search.records import Record, RecordReader, require, split_strings
from sentrio.node.modules.search.removals import RemovalLogs
from sentrio.node.modules.search.schema import Field, Schema
from sentrio.node.modules.search.skipped_scans import SkippedScans
from sentrio.node.modules.search.source import Source, read_source
from sentrio.node.modules.search.words import LANGUAGES

if TYPE_CHECKING:
    from sentrio.node.modules.search.fields.shape import ShapeIndex

# The overhead of a document: its entries in `ids` and `keys`, its ID, and the object header of its
# key.
DOCUMENT_BYTES: Final = 120
READ_NS: Final = 10_000
VALUE_NS: Final = 300


class Index:
    """Gives each document an ID, which is reused after its deletion, and indexes its fields.

    docs      all IDs that are in use
    keys      the key of each ID; ``ids`` is the reverse
    scores    the factor by which each document's score is multiplied (SCORE or SCORE_FIELD)
    missing   for each field with INDEXMISSING, the documents that lack it
    strings   for each TEXT, TAG and GEO field, a copy of its short values as a reply has them

    An index without ``has_vectors`` leaves out the vector indexes, for :meth:`swap_tables`.
    """

    def __init__(
        self, name: bytes, schema: Schema, db: DatabaseView, has_vectors: bool = True
    ) -> None:
        self.name = name
        self.schema = schema
        self.docs = BitMap()
        self.keys: list[bytes] = []
        self.ids: dict[bytes, int] = {}
        self.key_memory = 0
        self.scores = Column(schema.score)
        self.texts: dict[bytes, TextIndex] = {}
        self.sounds: dict[bytes, SoundIndex] = {}
        self.tags: dict[bytes, TagIndex] = {}
        self.numbers: dict[bytes, NumericIndex] = {}
        self.points: dict[bytes, GeoIndex] = {}
        self.shapes: dict[bytes, ShapeIndex] = {}
        self.vectors: dict[bytes, VectorField] = {}
        self.sort_keys: dict[bytes, SortKeys] = {}
        self.strings: dict[bytes, StringColumn] = {}
        self.removals = RemovalLogs()
        self.skipped = SkippedScans()
        self.missing: dict[bytes, BitMap] = {}
        self._db = db
        self._queries = QueryCache(schema)
        self._free_ids = BitMap()
        self._has_vectors = has_vectors
        self._parts: list[tuple[Field, FieldIndex]] = []
        for field in schema.fields.values():
            self._add_field(field)

    def extend(self, schema: Schema) -> list[Field]:
        """Adopt a schema with additional fields, and return the new fields.

        The caller must then call :meth:`put` again for every document.
        """
        added = [field for name, field in schema.fields.items() if name not in self.schema.fields]
        self.schema, self._queries = schema, QueryCache(schema)
        for field in added:
            self._add_field(field)
        return added

    def _add_field(self, field: Field) -> None:
        is_numeric = field.type == "NUMERIC"  # a numeric index also serves for sorting
        is_indexed = b"NOINDEX" not in field.flags and (self._has_vectors or field.vector is None)
        if is_indexed or (is_numeric and field.is_sortable):
            self._parts.append((field, self._add_field_index(field)))
        if field.is_sortable and not is_numeric:
            self._parts.append((field, self.sort_keys.setdefault(field.name, SortKeys(field))))
        if b"PHONETIC" in field.flags and field.name in self.texts:
            self._parts.append((field, self.sounds.setdefault(field.name, SoundIndex())))
        if field.type in ("TEXT", "TAG", "GEO"):
            self.strings[field.name] = StringColumn()
        if b"INDEXMISSING" in field.flags:
            self.missing[field.name] = BitMap()

    def _add_field_index(self, field: Field) -> FieldIndex:
        if field.vector is not None:
            return self.vectors.setdefault(field.name, VectorField(field.vector))
        if field.type == "TEXT":
            return self.texts.setdefault(field.name, TextIndex(field, self.schema))
        if field.type == "TAG":
            return self.tags.setdefault(field.name, TagIndex(field))
        if field.type == "GEO":
            return self.points.setdefault(field.name, GeoIndex())
        if field.type == "GEOSHAPE":
            # Shapely takes 4 MB, and few indexes have shapes.
            from sentrio.node.modules.search.fields.shape import ShapeIndex

            return self.shapes.setdefault(field.name, ShapeIndex(field.is_flat))
        return self.numbers.setdefault(field.name, NumericIndex())

    def put(self, key: bytes, source: Source) -> None:
        """Add or update a document.

        If this raises ValueError or ReplyError, the caller must remove the document.
        """
        doc = self.ids.get(key)
        if doc is None:
            doc = self._assign_id(key)
        self._read_special_fields(doc, source)
        for field, part in self._parts:
            values = source.extract(field)
            part.put(doc, values or [])
            if (missing := self.missing.get(field.name)) is not None:
                (missing.add if values is None else missing.discard)(doc)
        for name, column in self.strings.items():
            column.put_if_short(doc, source.load(name))

    def _assign_id(self, key: bytes) -> int:
        if self._free_ids:
            doc: int = self._free_ids.min()
        else:
            doc = len(self.keys)
            self.keys.append(b"")
        self.take_id(doc, key)
        return doc

    def take_id(self, doc: int, key: bytes) -> None:
        """Give a new key an unused ID below ``len(keys)``. The caller must then :meth:`put` it."""
        self._free_ids.discard(doc)
        self.keys[doc] = key
        self.ids[key] = doc
        self.docs.add(doc)
        self.key_memory += DOCUMENT_BYTES + len(key)

    def swap_tables(self, other: Index) -> None:
        """Exchange the tables with those of a copy that has the same documents and no vectors.

        Vector indexes stay, because they compact themselves, and are slow to build.
        """
        assert self.docs == other.docs
        other.keys += [b""] * (len(self.keys) - len(other.keys))
        self.keys, other.keys = other.keys, self.keys
        self.ids, other.ids = other.ids, self.ids
        self.texts, other.texts = other.texts, self.texts
        self.sounds, other.sounds = other.sounds, self.sounds
        self.tags, other.tags = other.tags, self.tags
        self.numbers, other.numbers = other.numbers, self.numbers
        self.points, other.points = other.points, self.points
        self.shapes, other.shapes = other.shapes, self.shapes
        self.sort_keys, other.sort_keys = other.sort_keys, self.sort_keys
        self.strings, other.strings = other.strings, self.strings
        positions = [at for at, each in enumerate(self._parts) if type(each[1]) is not VectorField]
        for theirs, ours in enumerate(positions):
            self._parts[ours], other._parts[theirs] = other._parts[theirs], self._parts[ours]

    def _read_special_fields(self, doc: int, source: Source) -> None:
        schema = self.schema
        if schema.score_field:
            score = parse_float(source.load(schema.score_field) or b"")
            self.scores.put(doc, score if score is not None and isfinite(score) else schema.score)
        if schema.language_field:
            language = (source.load(schema.language_field) or b"").lower()
            for text in self.texts.values():
                text.language = language if language in LANGUAGES else schema.language

    def remove(self, key: bytes) -> None:
        """Remove a document, if it is in the index."""
        doc = self.ids.pop(key, None)
        if doc is None:
            return
        for _, part in self._parts:
            part.put(doc, [])
        for column in self.strings.values():
            column.put(doc, None)
        self.removals.note_removal(doc, key)
        for docs in (self.docs, *self.missing.values()):
            docs.discard(doc)
        self.keys[doc] = b""
        self._free_ids.add(doc)
        self.key_memory -= DOCUMENT_BYTES + len(key)

    def parse(self, text: bytes, options: QueryOptions) -> Query:
        """Return the tree of a query. Raises ReplyError."""
        return self._queries.parse(text, options)

    def read(self, doc: int) -> Source:
        """Return a document's content. The index must be up to date."""
        source = read_source(self._db, self.schema, self.keys[doc])
        assert source is not None
        return source

    def save(self) -> Iterator[Record]:
        """Return the IDs and keys of the documents, and the records of each field index."""
        head: list[Record] = [to_ids(self._free_ids)]
        sources: list[Iterable[Record]] = [head, split_strings(self.keys.copy())]
        for field, part in self._parts:
            sources += [_name_part(field, part)], part.save()
        return chain(*sources, [[]])

    def restore(self, reader: RecordReader) -> Iterator[None]:
        """Read the records of :meth:`save` into this empty index in steps. Raises ValueError.

        The caller must then call :meth:`put` or :meth:`remove` for every document.
        """
        self._free_ids = to_bitmap(reader.read_array(np.uint32))
        for keys in reader.read_batches():
            for key in keys:
                doc = len(self.keys)
                self.keys.append(key)
                if doc not in self._free_ids:
                    self.ids[key] = doc
                    self.key_memory += DOCUMENT_BYTES + len(key)
            yield None
        self.docs = BitMap(range(len(self.keys))) ^ self._free_ids
        require(len(self.docs) == len(self.ids), "a document has no key of its own")
        parts = {tuple(_name_part(field, part)): part for field, part in self._parts}
        for name in reader.read_batches():
            require(tuple(name) in parts, "a field is unknown")
            yield from parts.pop(tuple(name)).restore(reader, self.docs)

    def list_containers(self) -> list[Container]:
        """Return the large containers, to be emptied in steps when the index is dropped."""
        parts = [each for _, part in self._parts for each in part.list_containers()]
        parts += [each for column in self.strings.values() for each in column.list_containers()]
        return [self.keys, self.ids, *parts]

    @property
    def memory(self) -> int:
        """The estimated memory of the index in bytes."""
        own = self.key_memory + self.scores.memory + self.schema.synonyms.memory
        parts = sum([part.memory for _, part in self._parts])
        strings = sum([column.memory for column in self.strings.values()])
        return own + parts + strings + self.removals.memory + self.skipped.written.memory


def _name_part(field: Field, part: FieldIndex) -> list[bytes]:
    """Return the name of a field index in a snapshot. One field may have several indexes."""
    return [field.name, type(part).__name__.encode()]
