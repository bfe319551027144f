"""Passes on the values of module types as opaque data, without knowing the types."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from librt.strings import BytesWriter

from sentrio.node.keyspace.data_type import DataType, TypeRegistry
from sentrio.node.rdb.codec import Codec
from sentrio.node.rdb.format import MODULE, encode_length, module_name
from sentrio.node.rdb.input import RdbInput
from sentrio.node.rdb.module import (
    ModuleValueReader,
    SavedField,
    flatten_fields,
    write_module_value,
)
from sentrio.node.rdb.payload import dump
from sentrio.node.structures.collection import Limits
from sentrio.node.structures.digest import mix
from sentrio.node.structures.module_value import ModuleValue


def make_registry(types: Sequence[DataType]) -> TypeRegistry:
    """Return a registry of ``types`` that adds each unknown module type when it is first read."""
    registry = TypeRegistry(types)
    registry.codecs.on_unknown_module.append(partial(_add_type, registry))
    return registry


def _add_type(registry: TypeRegistry, name: str) -> None:
    def rewrite(key: bytes, value: ModuleValue) -> list[list[bytes]]:
        return [[b"RESTORE", key, b"0", dump(registry.codecs, value, False), b"REPLACE"]]

    codec = Codec((), _load, lambda value, valkey: MODULE, _save, name)
    registry.add(
        DataType(name, value_classes=(), groups=(), codec=codec, rewrite=rewrite, digest=_mix)
    )


def _load(source: RdbInput, rdb_type: int, limits: Limits) -> ModuleValueReader:
    return ModuleValueReader(source.read_length(), _wrap, limits)


def _wrap(fields: list[SavedField], type_id: int, limits: Limits) -> ModuleValue:
    value = ModuleValue(limits, module_name(type_id), (type_id, fields))
    value.memory += sum(len(field) if isinstance(field, bytes) else 8 for field in fields)
    return value


def _save(out: BytesWriter, value: ModuleValue, rdb_type: int, compress: bool) -> Iterator[None]:
    type_id, fields = value.content
    return write_module_value(out, encode_length(type_id), fields, compress)


def _mix(digest: int, value: ModuleValue) -> int:
    _, fields = value.content
    return mix(digest, flatten_fields(fields))
