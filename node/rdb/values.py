"""Begins to read a value of any type, in a file or a DUMP payload."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.rdb.codec import Codecs, ValueReader
from sentrio.node.rdb.foreign import FOREIGN_TYPES, add_remedy, refine_set_type
from sentrio.node.rdb.format import (
    HASH,
    SET_LISTPACK_EX,
    UNKNOWN_TYPE,
    UnsupportedValue,
    describe_newer,
    is_newer,
    is_template,
    translate_type,
)
from sentrio.node.rdb.input import RdbInput
from sentrio.node.rdb.templates import expand_hash
from sentrio.node.structures.collection import Limits, Value


def identify_type(
    source: RdbInput, version: int, type_byte: int, key: bytes | None, offset: int
) -> int:
    """Return the type of the value that follows, without advancing.

    Raises UnsupportedValue for a type that a newer server may have, and else ValueError.
    """
    rdb_type = translate_type(version, type_byte)
    if rdb_type == UNKNOWN_TYPE:
        if is_newer(version):
            raise UnsupportedValue(key, describe_newer(type_byte, version), offset)
        raise ValueError(f"Unknown RDB encoding type {type_byte}")
    return refine_set_type(source) if rdb_type == SET_LISTPACK_EX else rdb_type


def load_value(
    codecs: Codecs,
    source: RdbInput,
    rdb_type: int,
    limits: Limits,
    templates: dict[int, list[bytes]],
) -> Value | ValueReader:
    """Like :meth:`Codecs.load`, but also read a hash that uses a template."""
    if not is_template(rdb_type):
        return codecs.load(source, rdb_type, limits)
    expanded = expand_hash(source, rdb_type, templates)
    head = codecs.load(expanded, HASH, limits)
    return head.read(expanded) if isinstance(head, ValueReader) else head


def describe_foreign(rdb_type: int) -> str:
    """Return the ``feature`` of an UnsupportedValue for one of FOREIGN_TYPES."""
    name = FOREIGN_TYPES[rdb_type].name
    return add_remedy(f"the type {name}", name)
