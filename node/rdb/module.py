"""The RDB encoding of the values of modules.

A value has the type byte MODULE (RDB_TYPE_MODULE_2), the ID of its type, its fields, and the tag
END. Each field begins with a tag that says what it holds, so programs that do not know the type,
such as redis-check-rdb, can skip the value.
"""

# Compiled by mypyc.
from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator
from typing import Final, TypeAlias

from librt.strings import BytesWriter

from sentrio.node.rdb.codec import CHUNK_BYTES, Codec, ValueReader
from sentrio.node.rdb.format import (
    MODULE,
    MODULE_VERSION_BITS,
    encode_length,
    module_id,
    module_name,
    write_length,
)
from sentrio.node.rdb.input import RdbInput
from sentrio.node.rdb.output import write_long_string, write_string
from sentrio.node.structures.collection import Collection, Limits
from sentrio.node.structures.module_value import ModuleValue

# The tags of fields (RDB_MODULE_OPCODE_...).
END: Final = 0
UNSIGNED: Final = 2
DOUBLE: Final = 4
STRING: Final = 5

VERSION_MASK: Final = (1 << MODULE_VERSION_BITS) - 1
MODULE_HEADER_BYTES: Final = 10  # the type byte, and the longest encoding of a type's ID

SavedField: TypeAlias = int | float | bytes
"""A field of a saved value: an unsigned 64-bit integer, a double or a string."""

Save = Callable[[ModuleValue], Iterable[SavedField]]
Load = Callable[[list[SavedField], int, Limits], ModuleValue]


def module_codec(
    name: str, version: int, save: Save, load: Load, others: Iterable[int] = ()
) -> Codec:
    """Return the codec of a module's type. Raises ValueError for an invalid name or version.

    ``load`` is called with the fields that ``save`` returned, and with the type ID under which they
    were saved. It raises ValueError for invalid data. It also reads the versions in ``others``.
    """
    encoding = _ModuleEncoding(name, version, save, load)
    return Codec((), encoding.load, encoding.choose_type, encoding.save, name, (version, *others))


def name_format(type_name: str, version: int) -> str:
    """Return the name of one version of a type's serialized form.

    >>> name_format("tally-map", 2)
    'tally-map#2'
    """
    return f"{type_name}#{version}"


def peek_module_format(payload: bytes) -> str:
    """Return the :func:`name_format` of a DUMP payload, or "" if it is not a module's value."""
    if len(payload) < MODULE_HEADER_BYTES or payload[0] != MODULE:
        return ""
    try:
        type_id = RdbInput(payload[1:MODULE_HEADER_BYTES]).read_length()
    except ValueError:
        return ""
    return name_format(module_name(type_id), type_id & VERSION_MASK)


class ModuleValueReader(ValueReader):
    """Reads the fields of a module's value, which follow its type ID, and passes them to ``load``.

    Reading raises ValueError for a field that is not a :data:`SavedField`.
    """

    __slots__ = ("_type_id", "_load", "_limits", "_fields")

    def __init__(self, type_id: int, load: Load, limits: Limits) -> None:
        self._type_id = type_id
        self._load = load
        self._limits = limits
        self._fields: list[SavedField] = []

    def read(self, source: RdbInput) -> Collection:
        while True:
            source.begin_step()
            tag = source.read_length()
            if tag == END:
                return self._load(self._fields, self._type_id, self._limits)
            if tag == STRING:
                self._fields.append(source.read_string())
            elif tag == UNSIGNED:
                self._fields.append(source.read_length())
            elif tag == DOUBLE:
                self._fields.append(source.read_double())
            else:
                name, version = module_name(self._type_id), self._type_id & VERSION_MASK
                raise ValueError(f"Unexpected field in version {version} of module type '{name}'")


def write_module_value(
    out: BytesWriter, header: bytes, fields: Iterable[SavedField], compress: bool
) -> Iterator[None]:
    """Write a module's value, and yield after each chunk. ``header`` is its type's encoded ID."""
    out.write(header)
    for field in fields:
        if isinstance(field, bytes) and len(field) > CHUNK_BYTES:
            write_length(out, STRING)
            yield from write_long_string(out, field, compress)
        else:
            _write_field(out, field, compress)
        if len(out) >= CHUNK_BYTES:
            yield None
    write_length(out, END)


def flatten_fields(fields: list[SavedField]) -> bytes:
    """Return bytes that stand for the fields in a digest. A single string stands for itself."""
    if len(fields) == 1:
        only = fields[0]
        if isinstance(only, bytes):
            return only
    out = BytesWriter()
    for field in fields:
        _write_field(out, field, False)
    return out.getvalue()


def _write_field(out: BytesWriter, field: SavedField, compress: bool) -> None:
    if isinstance(field, bytes):
        write_length(out, STRING)
        write_string(out, field, compress)
    elif isinstance(field, int):
        write_length(out, UNSIGNED)
        out.write(encode_length(field))
    else:
        write_length(out, DOUBLE)
        out.write(struct.pack("<d", field))


class _ModuleEncoding:
    """Adapts a module type's ``save`` and ``load`` functions to the :class:`Codec` interface."""

    __slots__ = ("_header", "_save", "_load")

    def __init__(self, name: str, version: int, save: Save, load: Load) -> None:
        self._header = encode_length(module_id(name, version))
        self._save = save
        self._load = load

    def load(self, source: RdbInput, rdb_type: int, limits: Limits) -> ValueReader:
        return ModuleValueReader(source.read_length(), self._load, limits)

    def choose_type(self, value: ModuleValue, dialect: int) -> int:
        return MODULE

    def save(
        self, out: BytesWriter, value: ModuleValue, rdb_type: int, compress: bool
    ) -> Iterator[None]:
        return write_module_value(out, self._header, self._save(value), compress)
