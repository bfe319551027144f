"""Passes on the values of module types, and of the other types that Sentrio lacks, as opaque data.

The content of a module's value is its encoded form, without the byte that gives its RDB type. The
other values begin with that byte, because one of their types has two encodings.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from librt.strings import BytesWriter

from sentrio.node.keyspace.data_type import DataType, TypeRegistry
from sentrio.node.rdb.codec import Codec, CopyingReader
from sentrio.node.rdb.foreign import FOREIGN_TYPES, Skip
from sentrio.node.rdb.format import MODULE
from sentrio.node.rdb.input import RdbInput
from sentrio.node.rdb.module import flatten_fields
from sentrio.node.rdb.module_record import ModuleRecord
from sentrio.node.rdb.payload import dump
from sentrio.node.structures.collection import Limits
from sentrio.node.structures.digest import mix
from sentrio.node.structures.module_value import ModuleValue

FOREIGN_NAMES: Final = tuple(dict.fromkeys(each.name for each in FOREIGN_TYPES.values()))


def make_registry(types: Sequence[DataType]) -> TypeRegistry:
    """Return a registry of ``types`` that adds each unknown module type when it is first read."""
    registry = TypeRegistry(types)
    registry.codecs.on_unknown_module.append(partial(_add_type, registry))
    for name in FOREIGN_NAMES:
        _add_type(registry, name)
    return registry


def _add_type(registry: TypeRegistry, name: str) -> None:
    def rewrite(key: bytes, value: ModuleValue) -> list[list[bytes]]:
        return [[b"RESTORE", key, b"0", dump(registry.codecs, value, False), b"REPLACE"]]

    def load(source: RdbInput, rdb_type: int, limits: Limits) -> CopyingReader:
        start = source.at
        skip: Skip
        if rdb_type == MODULE:
            prefix, skip = b"", ModuleRecord(source.read_length(), False).read
        else:
            foreign = FOREIGN_TYPES[rdb_type]
            prefix, skip = bytes([foreign.type_byte]), foreign.begin(source)
        head = prefix + source.data[start : source.at]
        return CopyingReader(head, skip, partial(_wrap, name, limits))

    rdb_types = [number for number, each in FOREIGN_TYPES.items() if each.name == name]
    codec = Codec(rdb_types, load, _choose_type, _save, name)
    registry.add(
        DataType(name, value_classes=(), groups=(), codec=codec, rewrite=rewrite, digest=_mix)
    )


def _choose_type(value: ModuleValue, dialect: int) -> int:
    return int(value.content[0]) if value.type_name in FOREIGN_NAMES else MODULE


def _wrap(name: str, limits: Limits, data: bytes) -> ModuleValue:
    value = ModuleValue(limits, name, data)
    value.memory += len(data)
    return value


def _save(out: BytesWriter, value: ModuleValue, rdb_type: int, compress: bool) -> Iterator[None]:
    out.write(value.content if rdb_type == MODULE else value.content[1:])
    yield None


def _mix(digest: int, value: ModuleValue) -> int:
    """Extend a digest by a value. For a module's value, compression does not affect the result."""
    if value.type_name in FOREIGN_NAMES:
        return mix(digest, value.content)
    source = RdbInput(value.content)
    record = ModuleRecord(source.read_length(), True)
    record.read(source)
    return mix(digest, flatten_fields(record.fields))
