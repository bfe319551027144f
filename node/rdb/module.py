"""The RDB encoding for data types that Redis does not have: that of its modules.

A value has the type byte MODULE (RDB_TYPE_MODULE_2), the ID of its type, any number of fields, and
the tag END. Each field begins with a tag that says what it holds, so programs that do not know the
type, such as redis-check-rdb, can skip the value.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from librt.strings import BytesWriter, write_f64_le

from sentrio.node.rdb.codec import CHUNK_BYTES, Codec, ValueReader
from sentrio.node.rdb.format import (
    MODULE,
    MODULE_VERSION_BITS,
    encode_length,
    module_id,
    write_length,
)
from sentrio.node.rdb.input import RdbInput
from sentrio.node.rdb.output import write_string
from sentrio.node.structures.collection import Collection, Limits

# The tags of fields (RDB_MODULE_OPCODE_...).
END: Final = 0
SIGNED: Final = 1
UNSIGNED: Final = 2
FLOAT: Final = 3
DOUBLE: Final = 4
STRING: Final = 5

_WRAP: Final = 1 << 64


class SavedFields:
    """The fields of one value, to be read in the order in which they were saved.

    `version` is the encoding version with which they were saved. Each method raises ValueError
    unless the next field is of its kind.
    """

    __slots__ = ("version", "_fields")

    def __init__(self, version: int, fields: list[object]) -> None:
        self.version = version
        self._fields = fields[::-1]

    def __len__(self) -> int:
        """Return the number of fields that have not been read."""
        return len(self._fields)

    def read_integer(self) -> int:
        field = self._next()
        if not isinstance(field, int):
            raise ValueError("Module value with another field in place of an integer")
        return field

    def read_float(self) -> float:
        field = self._next()
        if not isinstance(field, float):
            raise ValueError("Module value with another field in place of a float")
        return field

    def read_string(self) -> bytes:
        field = self._next()
        if not isinstance(field, bytes):
            raise ValueError("Module value with another field in place of a string")
        return field

    def _next(self) -> object:
        if not self._fields:
            raise ValueError("Module value with too few fields")
        return self._fields.pop()


def module_codec(
    name: str,
    version: int,
    save: Callable[[Any], Iterable[object]],
    load: Callable[[SavedFields, Limits], Collection],
) -> Codec:
    """Return the codec of a type that saves its values as integers, floats and strings.

    ``name`` identifies the type in files, so it must never change. It has exactly 9 letters,
    digits, ``-`` or ``_``. ``version``, from 0 to 1023, is raised whenever the fields change;
    values of a later version are refused. Raises ValueError if either is invalid.

    ``save`` yields the fields of a value: `bytes`, `float`, or `int` from -2**63 to 2**64 - 1.
    ``load`` reads all of them and returns the value. It raises ValueError for invalid ones, since
    clients can send anything with RESTORE.

    Example::

        module_codec(
            "geo-point",
            0,
            save=lambda point: (point.x, point.y),
            load=lambda fields, limits: Point(limits, fields.read_float(), fields.read_float()),
        )
    """
    encoding = _ModuleEncoding(name, version, save, load)
    return Codec((), encoding.load, encoding.choose_type, encoding.save, name)


class _ModuleEncoding:
    """The functions of a module type's codec."""

    __slots__ = ("_name", "_version", "_header", "_list_fields", "_build")

    def __init__(
        self,
        name: str,
        version: int,
        list_fields: Callable[[Any], Iterable[object]],
        build: Callable[[SavedFields, Limits], Collection],
    ) -> None:
        self._name = name
        self._version = version
        self._header = encode_length(module_id(name, version))
        self._list_fields = list_fields
        self._build = build

    def load(self, source: RdbInput, rdb_type: int, limits: Limits) -> ValueReader:
        version = source.read_length() & (1 << MODULE_VERSION_BITS) - 1
        if version > self._version:
            raise ValueError(f"Can't handle version {version} of module type '{self._name}'")
        return _FieldReader(self._build, version, limits)

    def choose_type(self, value: Collection, valkey: bool) -> int:
        return MODULE

    def save(
        self, out: BytesWriter, value: Collection, rdb_type: int, compress: bool
    ) -> Iterator[None]:
        out.write(self._header)
        for field in self._list_fields(value):
            self._write_field(out, field, compress)
            if len(out) >= CHUNK_BYTES:
                yield None
        write_length(out, END)

    def _write_field(self, out: BytesWriter, field: object, compress: bool) -> None:
        if isinstance(field, bytes):
            write_length(out, STRING)
            write_string(out, field, compress)
        elif isinstance(field, float):
            write_length(out, DOUBLE)
            write_f64_le(out, field)
        elif isinstance(field, int) and -_WRAP // 2 <= field < _WRAP:
            write_length(out, SIGNED if field < 0 else UNSIGNED)
            out.write(encode_length(field % _WRAP))
        else:
            raise TypeError(
                f"Module type '{self._name}' cannot save {field!r}: use bytes, a float or an "
                "integer of 64 bits"
            )


class _FieldReader(ValueReader):
    """Collects the fields of a value, so that its type need not deal with incomplete input."""

    __slots__ = ("_build", "_version", "_limits", "_fields")

    def __init__(
        self, build: Callable[[SavedFields, Limits], Collection], version: int, limits: Limits
    ) -> None:
        self._build = build
        self._version = version
        self._limits = limits
        self._fields: list[object] = []

    def read(self, source: RdbInput) -> Collection:
        while True:
            source.begin_step()
            tag = source.read_length()
            if tag == END:
                break
            self._fields.append(_read_field(source, tag))
        fields = SavedFields(self._version, self._fields)
        try:
            value = self._build(fields, self._limits)
        except OverflowError:  # a size from the input has reached one of Python's containers
            raise ValueError("Module value with an integer out of range") from None
        if len(fields):
            raise ValueError("Module value with too many fields")
        return value


def _read_field(source: RdbInput, tag: int) -> object:
    if tag == STRING:
        return source.read_string()
    if tag == UNSIGNED:
        return source.read_length()
    if tag == SIGNED:
        number = source.read_length()
        return number - _WRAP if number >= _WRAP // 2 else number
    if tag == DOUBLE:
        return source.read_double()
    if tag == FLOAT:
        return struct.unpack("<f", source.read_bytes(4))[0]
    raise ValueError(f"Unknown module opcode {tag}")
