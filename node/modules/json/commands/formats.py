"""Converts JSON values to nested RESP replies, for JSON.RESP and the FORMAT option."""

from __future__ import annotations

from typing import Final

from sentrio.node.module_api import Arguments, Context, Reply, ReplyError, Status
from sentrio.node.modules.json.layout import Layout
from sentrio.node.modules.json.tree import MAX_SIGNED, Json

ARRAY_MARK: Final = Status(b"[")
OBJECT_MARK: Final = Status(b"{")
EXPANDED_FORMATS: Final = (b"EXPAND", b"EXPAND1")


def take_format(ctx: Context, args: Arguments, default: bytes) -> bytes | None:
    """Take the value of FORMAT. Return one of EXPANDED_FORMATS, or None for the default."""
    if ctx.protocol == 2:
        raise ReplyError("ERR FORMAT argument is not supported on RESP2")
    name = args.take()
    if name not in (default, *EXPANDED_FORMATS):
        raise ReplyError("ERR wrong reply format")
    return None if name == default else name


def expand(value: Json, name: bytes, layout: Layout) -> Reply:
    """Convert a value to a RESP3 reply. FORMAT EXPAND1 keeps strings and containers as JSON."""
    if name == b"EXPAND1" and isinstance(value, (str, list, dict)):
        return layout.format(value)
    if isinstance(value, list):
        return [expand(child, name, layout) for child in value]
    if isinstance(value, dict):
        return {key: expand(child, name, layout) for key, child in value.items()}
    return _convert_scalar(value)


def to_resp(value: Json) -> Reply:
    """Return a value as JSON.RESP does: containers are arrays that begin with their bracket."""
    if isinstance(value, list):
        return [ARRAY_MARK, *map(to_resp, value)]
    if isinstance(value, dict):
        return [OBJECT_MARK, *[to_resp(part) for member in value.items() for part in member]]
    if isinstance(value, bool):
        return Status(b"true" if value else b"false")
    return _convert_scalar(value)


def _convert_scalar(value: Json) -> Reply:
    return float(value) if isinstance(value, int) and value > MAX_SIGNED else value
