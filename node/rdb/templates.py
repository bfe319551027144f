"""Reads the *hash templates* of Redis 8.10, with which hashes share their field names.

A file lists each template once, with a number, and a hash then has that number and its values. A
DUMP payload has the field names itself. Either is rewritten as an ordinary hash.
"""

# Compiled by mypyc.
from __future__ import annotations

from librt.strings import BytesWriter

from sentrio.node.protocol.number import parse_integer
from sentrio.node.rdb.format import (
    TEMPLATE_ARRAY,
    TEMPLATE_ARRAY_REFERENCE,
    TEMPLATE_LISTPACK,
    write_length,
)
from sentrio.node.rdb.input import RdbInput
from sentrio.node.rdb.output import write_string
from sentrio.node.rdb.packed import decode_listpack


def read_template(source: RdbInput, templates: dict[int, list[bytes]]) -> None:
    """Add the template that follows the opcode HASH_TEMPLATE. Raises ValueError."""
    number = source.read_length()
    fields = _read_strings(source, source.read_length())
    if number in templates:
        raise ValueError(f"Duplicate hash template {number}")
    templates[number] = fields


def expand_hash(source: RdbInput, rdb_type: int, templates: dict[int, list[bytes]]) -> RdbInput:
    """Read a hash that uses a template, in one step, and return it encoded as the type HASH.

    Raises ValueError.
    """
    if rdb_type == TEMPLATE_ARRAY:
        fields = _read_fields(source)
        values = _read_strings(source, len(fields))
    elif rdb_type == TEMPLATE_ARRAY_REFERENCE:
        fields = _find_fields(templates, source.read_length())
        values = _read_strings(source, len(fields))
    elif rdb_type == TEMPLATE_LISTPACK:
        fields = _read_fields(source)
        values = decode_listpack(source.read_string())[1:]  # a template's number comes first
    else:
        entries = decode_listpack(source.read_string())
        fields = _find_fields(templates, parse_integer(entries[0]) if entries else None)
        values = entries[1:]
    if len(values) != len(fields):
        raise ValueError("Hash whose values do not match its template")
    out = BytesWriter()
    write_length(out, len(fields))
    for at in range(len(fields)):
        write_string(out, fields[at], False)
        write_string(out, values[at], False)
    return RdbInput(out.getvalue())


def _read_strings(source: RdbInput, count: int) -> list[bytes]:
    return [source.read_string() for _ in range(count)]


def _read_fields(source: RdbInput) -> list[bytes]:
    form = source.read_length()
    if form == 0:
        return decode_listpack(source.read_string())
    if form == 1:
        return _read_strings(source, source.read_length())
    raise ValueError(f"Unknown form {form} of a hash template")


def _find_fields(templates: dict[int, list[bytes]], number: int | None) -> list[bytes]:
    if number is None or number not in templates:
        raise ValueError("Hash with an unknown template")
    return templates[number]
