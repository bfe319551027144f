"""The commands that describe values: their types, lengths, names, indexes and memory."""

from __future__ import annotations

from collections.abc import Callable
from types import NoneType
from typing import Final

from sentrio.node.module_api import Context, Reply, ReplyError
from sentrio.node.modules.json.commands.arrays import clamp_index
from sentrio.node.modules.json.commands.targets import (
    NO_KEY,
    NO_PATH,
    SERIALIZE_NS_PER_BYTE,
    WRONG_TYPE,
    get_first,
    offload_result,
    read_values,
)
from sentrio.node.modules.json.path import ROOTS, is_legacy
from sentrio.node.modules.json.registration import DOCUMENT, measure
from sentrio.node.modules.json.text import parse, serialize
from sentrio.node.modules.json.tree import Json, are_equal

TYPE_NAMES: Final = {
    NoneType: "null",
    bool: "boolean",
    int: "integer",
    float: "number",
    str: "string",
    list: "array",
    dict: "object",
}
NOT_AN_OBJECT: Final = f"{NO_PATH} or not an object"
CHILD_NS: Final = 100  # the estimated time to list or compare one child of a container


def get_type(ctx: Context, key: bytes, path: bytes) -> Reply:
    document = ctx.get(key, DOCUMENT)
    reply: Reply = None
    if document is not None:
        names = [TYPE_NAMES[type(value)] for value in read_values(ctx, document, path)]
        reply = next(iter(names), None) if is_legacy(path) else names
    return [reply] if ctx.protocol == 3 else reply


def get_string_length(ctx: Context, key: bytes, path: bytes) -> Reply:
    return _describe(_read(ctx, key, path), path, str, lambda text: len(text.encode()))


def get_array_length(ctx: Context, key: bytes, path: bytes) -> Reply:
    return _describe(_read(ctx, key, path), path, list, len, f"{NO_PATH} or not an array")


def get_object_length(ctx: Context, key: bytes, path: bytes) -> Reply:
    values = _read(ctx, key, path, NOT_AN_OBJECT)
    return None if is_legacy(path) and not values else _describe(values, path, dict, len)


def get_object_names(ctx: Context, key: bytes, path: bytes) -> Reply:
    def list_names(members: dict[str, Json]) -> Reply:
        ctx.offload(len(members) * CHILD_NS)
        return list(members)

    values = _read(ctx, key, path)
    if is_legacy(path) and not values:
        return None
    return _describe(values, path, dict, list_names, NOT_AN_OBJECT)


def find_index(ctx: Context, key: bytes, path: bytes, text: bytes, start: int, stop: int) -> Reply:
    def search(array: list[Json]) -> int:
        indexes = range(len(array))[clamp_index(start, array) : stop or None]
        ctx.offload(len(indexes) * CHILD_NS)
        return next((at for at in indexes if are_equal(array[at], wanted)), -1)

    wanted = parse(text)
    return _describe(_read(ctx, key, path, NO_PATH) or [], path, list, search)


def get_memory(ctx: Context, key: bytes, path: bytes) -> Reply:
    document = ctx.get(key, DOCUMENT)
    if document is None:
        return 0 if is_legacy(path) else []
    if path in ROOTS:
        sizes = [measure(document)]
    else:
        values = read_values(ctx, document, path)
        offload_result(ctx, document, values, SERIALIZE_NS_PER_BYTE)
        sizes = [len(serialize(value)) for value in values]
    return get_first(sizes) if is_legacy(path) else sizes


def _read(ctx: Context, key: bytes, path: bytes, error: str = NO_KEY) -> list[Json] | None:
    """Return the values at a path.

    If the key is missing, return None for a legacy path, and raise ``error`` for a JSONPath.
    """
    document = ctx.get(key, DOCUMENT)
    if document is not None:
        return read_values(ctx, document, path)
    if is_legacy(path):
        return None
    raise ReplyError(error)


def _describe(
    values: list[Json] | None,
    path: bytes,
    kind: type,
    describe: Callable[[Json], Reply],
    error: str = "",
) -> Reply:
    """Apply ``describe`` to the values of type ``kind``, and return the command's reply.

    If a legacy path leads to a value of another type, raise ``error``, or WRONGTYPE by default.
    """
    if values is None:
        return None
    if not is_legacy(path):
        return [describe(value) if type(value) is kind else None for value in values]
    if type(get_first(values)) is not kind:
        raise ReplyError(error or WRONG_TYPE.format(TYPE_NAMES[kind]))
    return describe(values[0])
