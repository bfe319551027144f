"""The RDB encoding of the values of modules.

A value has the type byte MODULE (RDB_TYPE_MODULE_2), the ID of its type, its fields, and the tag
END. Each field begins with a tag that says what it holds, so programs that do not know the type,
such as redis-check-rdb, can skip the value. Our modules save one string, as RedisJSON does.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from librt.strings import BytesWriter

from sentrio.node.rdb.codec import Codec
from sentrio.node.rdb.format import (
    MODULE,
    MODULE_VERSION_BITS,
    encode_length,
    module_id,
    module_name,
    write_length,
)
from sentrio.node.rdb.input import RdbInput
from sentrio.node.rdb.output import write_string
from sentrio.node.structures.collection import Limits
from sentrio.node.structures.module_value import ModuleValue

# The tags of fields (RDB_MODULE_OPCODE_...).
END: Final = 0
STRING: Final = 5

VERSION_MASK: Final = (1 << MODULE_VERSION_BITS) - 1
MODULE_HEADER_BYTES: Final = 10  # the type byte, and the longest encoding of a type's ID

Save = Callable[[ModuleValue], bytes]
Load = Callable[[bytes, int, Limits], ModuleValue]


def module_codec(name: str, version: int, save: Save, load: Load) -> Codec:
    """Return the codec of a module's type. Raises ValueError for an invalid name or version.

    ``load`` is called with the bytes that ``save`` returned, and with the version under which they
    were saved. It raises ValueError for invalid data.
    """
    encoding = _ModuleEncoding(name, version, save, load)
    return Codec((), encoding.load, encoding.choose_type, encoding.save, name)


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


def read_module_value(source: RdbInput) -> tuple[int, bytes]:
    """Read a module's value, and return its type ID and its string.

    Raises ValueError unless the value consists of exactly one string field.
    """
    type_id = source.read_length()
    if source.read_length() == STRING:
        data = source.read_string()
        if source.read_length() == END:
            return type_id, data
    name, version = module_name(type_id), type_id & VERSION_MASK
    raise ValueError(f"Unexpected field in version {version} of module type '{name}'")


def write_module_value(out: BytesWriter, header: bytes, data: bytes, compress: bool) -> None:
    """Write a module's value as one string field. ``header`` is the encoded ID of its type."""
    out.write(header)
    write_length(out, STRING)
    write_string(out, data, compress)
    write_length(out, END)


class _ModuleEncoding:
    """Adapts a module type's ``save`` and ``load`` functions to the :class:`Codec` interface."""

    __slots__ = ("_header", "_save", "_load")

    def __init__(self, name: str, version: int, save: Save, load: Load) -> None:
        self._header = encode_length(module_id(name, version))
        self._save = save
        self._load = load

    def load(self, source: RdbInput, rdb_type: int, limits: Limits) -> ModuleValue:
        type_id, data = read_module_value(source)
        return self._load(data, type_id & VERSION_MASK, limits)

    def choose_type(self, value: ModuleValue, valkey: bool) -> int:
        return MODULE

    def save(
        self, out: BytesWriter, value: ModuleValue, rdb_type: int, compress: bool
    ) -> Iterator[None]:
        write_module_value(out, self._header, self._save(value), compress)
        yield None
