"""The text form of the protocol's dataclasses, on the wire and in files: one line of JSON.

Unknown fields are ignored and missing ones get their defaults. So a new field that is saved needs a
higher format version (:mod:`sentrio.node.protocol.folder_format`), or an earlier build drops it.

A dataclass whose fields depend on each other has a method ``validate``, which raises ValueError.
Decoding calls it, so the protocols may assert what it has checked.
"""

# Compiled by mypyc.
from __future__ import annotations

import json
from dataclasses import fields, is_dataclass
from functools import cache
from types import UnionType
from typing import Any, Final, TypeVar, Union, get_args, get_origin, get_type_hints

T = TypeVar("T")
Hints = dict[str, tuple[Any, Any]]
"""The type of each field of a dataclass, with and without its ``| None``."""


def encode(value: Any) -> bytes:
    """Return a dataclass as JSON.

    >>> from sentrio.node.consensus.votes import Ballot
    >>> encode(Ballot(1, "a"))
    b'{"round":1,"run":"a"}'
    >>> decode(Ballot, b'{"round":1,"run":"a"}')
    Ballot(round=1, run='a')
    """
    return _ENCODER.encode(value).encode()


class CachingEncoder:
    """Encodes a value only if it differs from the last. Several servers get the same large one."""

    def __init__(self) -> None:
        self._value: object = None
        self._text = b"null"

    def encode(self, value: object) -> bytes:
        if value != self._value:
            self._value, self._text = value, encode(value)
        return self._text


def list_values(value: Any) -> dict[str, object]:
    """Return the fields of a dataclass by name."""
    return {name: getattr(value, name) for name in value.__dataclass_fields__}


_ENCODER: Final = json.JSONEncoder(separators=(",", ":"), default=list_values)


def decode(kind: type[T], text: bytes | str) -> T:
    """Return the dataclass that ``text`` describes. Raises ValueError if it is malformed."""
    try:
        value: T = _convert(kind, json.loads(text), kind.__name__)
    except RecursionError:
        raise ValueError(f"{kind.__name__} is nested too deeply") from None
    return value


def _convert(kind: Any, value: object, name: str) -> Any:
    # Strings must be printable, because names end up in INFO and in log lines.
    if type(value) is kind and (not isinstance(value, str) or value.isprintable()):
        return value
    origin, inner, hints = _inspect(kind)
    if origin is UnionType or origin is Union:  # the only unions in use are X | None
        return None if value is None else _convert(inner, value, name)
    if origin is tuple and isinstance(value, list):
        return tuple([_convert(inner, item, name) for item in value])
    if origin is dict and isinstance(value, dict) and _is_text(value):
        return value
    return _build(origin, hints, value, name)


def _is_text(table: dict[str, Any]) -> bool:
    """Return whether a table fits ``dict[str, str | None]``, the only kind of dict in use."""
    if not set(map(type, table.values())) <= {str, type(None)}:
        return False
    return "".join(table).isprintable() and "".join(filter(None, table.values())).isprintable()


def _build(origin: Any, hints: Hints, value: object, name: str) -> Any:
    if not hints or not isinstance(value, dict):
        raise ValueError(f"'{name}' has an invalid value")
    arguments: dict[str, Any] = {}
    for key, item in value.items():
        if key in hints:
            hint, plain = hints[key]
            is_plain = type(item) is plain and (plain is not str or item.isprintable())
            arguments[key] = item if is_plain else _convert(hint, item, key)
    try:
        result = origin(**arguments)
    except TypeError:
        raise ValueError(f"'{name}' lacks a field") from None
    if hasattr(result, "validate"):
        result.validate()
    return result


@cache
def _inspect(kind: Any) -> tuple[Any, Any, Hints]:
    """Return a type's origin, its first parameter or None, and its fields if it is a dataclass."""
    origin, parameters = get_origin(kind) or kind, get_args(kind)
    hints = _list_fields(kind) if is_dataclass(origin) else {}
    return origin, parameters[0] if parameters else None, hints


def _list_fields(kind: Any) -> Hints:
    """Return the names and types of a dataclass's fields.

    The dataclass may be generic in one type parameter.
    """
    origin = get_origin(kind) or kind
    hints = get_type_hints(origin)
    for name, hint in hints.items():
        if getattr(hint, "__parameters__", ()):
            hints[name] = hint[get_args(kind)]
    return {each.name: (hints[each.name], _drop_none(hints[each.name])) for each in fields(origin)}


def _drop_none(hint: Any) -> Any:
    return get_args(hint)[0] if get_origin(hint) in (UnionType, Union) else hint
