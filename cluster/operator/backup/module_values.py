"""Passes on the values of module types, and the arrays of Redis 8.8, as opaque data.

The content of such a value is its encoded form, without the byte that gives its RDB type.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from librt.strings import BytesWriter

from sentrio.node.keyspace.data_type import DataType, TypeRegistry
from sentrio.node.rdb.array import ARRAY_NAME, ArraySkipper
from sentrio.node.rdb.codec import Codec, CopyingReader
from sentrio.node.rdb.format import ARRAY, MODULE
from sentrio.node.rdb.input import RdbInput
from sentrio.node.rdb.module import flatten_fields
from sentrio.node.rdb.module_record import ModuleRecord
from sentrio.node.rdb.payload import dump
from sentrio.node.structures.collection import Limits
from sentrio.node.structures.digest import mix
from sentrio.node.structures.module_value import ModuleValue


def make_registry(types: Sequence[DataType]) -> TypeRegistry:
    """Return a registry of ``types`` that adds each unknown module type when it is first read."""
    registry = TypeRegistry(types)
    registry.codecs.on_unknown_module.append(partial(_add_type, registry, MODULE))
    _add_type(registry, ARRAY, ARRAY_NAME)
    return registry


def _add_type(registry: TypeRegistry, rdb_type: int, name: str) -> None:
    def rewrite(key: bytes, value: ModuleValue) -> list[list[bytes]]:
        return [[b"RESTORE", key, b"0", dump(registry.codecs, value, False), b"REPLACE"]]

    def load(source: RdbInput, rdb_type: int, limits: Limits) -> CopyingReader:
        start = source.at
        skipper = (
            ArraySkipper(source) if rdb_type == ARRAY else ModuleRecord(source.read_length(), False)
        )
        head = source.data[start : source.at]
        return CopyingReader(head, skipper.read, partial(_wrap, name, limits))

    rdb_types = () if rdb_type == MODULE else (rdb_type,)
    codec = Codec(rdb_types, load, lambda value, dialect: rdb_type, _save, name)
    registry.add(
        DataType(name, value_classes=(), groups=(), codec=codec, rewrite=rewrite, digest=_mix)
    )


def _wrap(name: str, limits: Limits, data: bytes) -> ModuleValue:
    value = ModuleValue(limits, name, data)
    value.memory += len(data)
    return value


def _save(out: BytesWriter, value: ModuleValue, rdb_type: int, compress: bool) -> Iterator[None]:
    out.write(value.content)
    yield None


def _mix(digest: int, value: ModuleValue) -> int:
    """Extend a digest by a value. For a module's value, compression does not affect the result."""
    if value.type_name == ARRAY_NAME:
        return mix(digest, value.content)
    source = RdbInput(value.content)
    record = ModuleRecord(source.read_length(), True)
    record.read(source)
    return mix(digest, flatten_fields(record.fields))
