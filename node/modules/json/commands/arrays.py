"""The commands that change arrays."""

from __future__ import annotations

from typing import Final

from sentrio.node.module_api import Arguments, Context, Reply, ReplyError, parse_integer
from sentrio.node.modules.json.commands.formats import expand, take_format
from sentrio.node.modules.json.commands.targets import PathUpdate
from sentrio.node.modules.json.editor import check_insertion
from sentrio.node.modules.json.layout import Layout
from sentrio.node.modules.json.text import parse, serialize
from sentrio.node.modules.json.tree import Json

NOT_AN_ARRAY: Final = "not an array"


def clamp_index(index: int, array: list[Json]) -> int:
    """Clamp an index to an array's bounds, or return 0 if the array is empty.

    Negative indexes count from the end.
    """
    return max(0, index + len(array) if index < 0 else min(index, len(array) - 1))


def insert(ctx: Context, key: bytes, path: bytes, index: int | None, texts: list[bytes]) -> Reply:
    """Insert values before an index, or append them if it is None."""

    def change(array: list[Json]) -> int:
        update.editor.insert(array, len(array) if index is None else index, values)
        return len(array)

    values = [parse(text) for text in texts]
    update = PathUpdate(ctx, key, path, list)
    check_insertion(values, update.targets)
    if index is not None and any(abs(index) > len(each.value) for each in update.targets):
        raise ReplyError("ERR index out of bounds")
    return update.make_reply(update.modify(change), NOT_AN_ARRAY)


def pop(ctx: Context, key: bytes, args: Arguments) -> Reply:
    def change(array: list[Json]) -> Reply:
        if not array:
            return None
        at = clamp_index(index, array)
        value = array[at]
        update.editor.remove(array, [at])
        return serialize(value) if expansion is None else expand(value, expansion, Layout())

    has_format = args.remaining() > 1 and args.accept(b"format")
    expansion = take_format(ctx, args, b"STRINGS") if has_format else None
    path = args.take() if args.remaining() else b"."
    index = _take_index(args)
    update = PathUpdate(ctx, key, path, list)
    if expansion is not None and update.is_legacy:
        raise ReplyError("Legacy paths are supported only with FORMAT STRINGS")
    return update.make_reply(update.modify(change), NOT_AN_ARRAY)


def _take_index(args: Arguments) -> int:
    index = parse_integer(args.take()) if args.remaining() else -1
    if index is None:
        raise ReplyError("ERR value is not an integer or out of range")
    args.expect_end()
    return index


def trim(ctx: Context, key: bytes, path: bytes, start: int, stop: int) -> Reply:
    def change(array: list[Json]) -> int:
        first = start if start >= 0 else clamp_index(start, array)
        update.editor.remove(array, range(clamp_index(stop, array) + 1, len(array)))
        update.editor.remove(array, range(min(first, len(array))))
        return len(array)

    update = PathUpdate(ctx, key, path, list)
    return update.make_reply(update.modify(change), NOT_AN_ARRAY)
