"""Reads the fields of a hash or a JSON document, for indexing and for replies."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Any, Final, TypeAlias

from sentrio.node.module_api import DatabaseView, ReplyError
from sentrio.node.modules.json.document import to_text, to_tree
from sentrio.node.modules.json.path import compile_path
from sentrio.node.modules.json.registration import DOCUMENT
from sentrio.node.modules.json.text import serialize
from sentrio.node.modules.search.schema import Field, Schema

ROOT: Final = b"$"
# Prefixes that make `JsonSource.load` return the two values that a path has in dialect 3: a JSON
# array of all matches, and the first match or, if that is an array, its first element.
ALL_MATCHES: Final = b"\0all "
FIRST_MATCH: Final = b"\0first "


class HashSource:
    """A hash, read through the schema of an index."""

    __slots__ = ("_schema", "_values")

    def __init__(self, schema: Schema, values: dict[bytes, bytes]) -> None:
        self._schema = schema
        self._values = values

    def extract(self, field: Field) -> list[Any] | None:
        """Return the values to index, or None if the field is missing."""
        value = self._values.get(field.identifier)
        return None if value is None else [value]

    def load(self, name: bytes) -> bytes | None:
        """Return the value of a schema field or a hash field, or None if it is missing."""
        field = self._schema.fields.get(name)
        return self._values.get(name if field is None else field.identifier)

    def load_all(self) -> dict[bytes, bytes]:
        """Return the hash's fields for a reply.

        The LANGUAGE_FIELD, SCORE_FIELD and PAYLOAD_FIELD are omitted unless they are also in the
        schema.
        """
        schema = self._schema
        if not (schema.language_field or schema.score_field or schema.payload_field):
            return self._values
        special = {schema.language_field, schema.score_field, schema.payload_field}
        hidden = special - {b"", *schema.fields}
        return {name: value for name, value in self._values.items() if name not in hidden}


class JsonSource:
    """A JSON document, which is parsed only if a part of it is needed."""

    __slots__ = ("_document", "_schema", "_tree")

    def __init__(self, schema: Schema, document: Any) -> None:
        self._schema = schema
        self._document = document
        self._tree: Any = None

    def _parse(self) -> Any:
        if self._tree is None:
            self._tree = to_tree(self._document)
        return self._tree

    def extract(self, field: Field) -> list[Any] | None:
        """Return the values to index, without nulls, or None if the path matches nothing."""
        assert field.path is not None
        values: list[Any] = field.path.find_values(self._parse())
        if not values:
            return None
        if len(values) == 1 and type(values[0]) is list and field.vector is None:
            values = values[0]
        return [value for value in values if value is not None]

    def load(self, name: bytes) -> bytes | None:
        """Return the first value of a field or a JSONPath, or None.

        Strings are returned without quotes, booleans as 1 or 0, and other values as JSON. The name
        may have the prefix ALL_MATCHES or FIRST_MATCH.
        """
        if name == ROOT:
            return to_text(self._document)
        if name.startswith(ALL_MATCHES):
            return self._load_matches(name.removeprefix(ALL_MATCHES))
        values = self._find(name)
        if not values or values[0] is None:
            return None
        value = values[0]
        if isinstance(value, str):
            return value.encode()
        if isinstance(value, bool):
            return b"%d" % value
        return serialize(value).removesuffix(b".0")

    def _load_matches(self, name: bytes) -> bytes | None:
        if name == ROOT:
            return b"[%b]" % to_text(self._document)
        values, field = self._match(name), self._schema.fields.get(name)
        if not values or values[0] == []:
            return None
        is_scalar = len(values) == 1 and type(values[0]) is not list
        if is_scalar and field is not None and field.is_sortable:
            return self.load(name)  # Redis returns the value by which it sorts
        return serialize(values)

    def is_number(self, name: bytes) -> bool:
        """Return whether the value that :meth:`load` has found is a JSON number."""
        if name == ROOT or name.startswith(ALL_MATCHES):
            return False
        return type(self._find(name)[0]) in (int, float)

    def _find(self, name: bytes) -> list[Any]:
        values = self._match(name.removeprefix(FIRST_MATCH))
        if values and type(values[0]) is list and name.startswith(FIRST_MATCH):
            return values[0][:1]
        return values

    def _match(self, name: bytes) -> list[Any]:
        field = self._schema.fields.get(name)
        if field is not None and field.path is not None:
            return field.path.find_values(self._parse())
        if not name.startswith(ROOT):
            return []
        try:
            path = compile_path(name)
        except ReplyError:
            return []  # Redis treats an invalid path as a missing field
        return path.find_values(self._parse())

    def load_all(self) -> dict[bytes, bytes]:
        """Return the text of the document, under the name ``$``."""
        return {ROOT: to_text(self._document)}


Source: TypeAlias = HashSource | JsonSource


def read_source(db: DatabaseView, schema: Schema, key: bytes) -> Source | None:
    """Return a key's content, or None if the key is missing or not of the schema's type.

    The caller must check whether the key has expired.
    """
    if schema.is_json:
        document = db.get(key, DOCUMENT)
        return None if document is None else JsonSource(schema, document)
    values = db.get_hash(key)
    return None if values is None else HashSource(schema, values)
