"""The rows of an aggregation: their streams, their encoded form, and their form in replies."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, TypeAlias

from msgspec import Struct, msgpack

from sentrio.node.module_api import Context, Reply, ReplyError
from sentrio.node.modules.search.aggregation.multivalue import show_matches
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.expressions.values import Value, format_number

Row: TypeAlias = dict[bytes, Value]
RowStream: TypeAlias = Iterator[Row | None]
"""The rows that flow between pipeline steps. A step yields None for a row that it drops or holds
back, so the consumer can always pause.
"""

MAX_RESULT_BYTES: Final = 512 << 20
ROW_BYTES: Final = 48  # an encoded row's overhead: its object header and a reference to it


class Result(Struct):
    """Encoded rows, which are compact and cost the garbage collector nothing."""

    total: int = 0  # the number of rows before LIMIT
    rows: list[bytes] = []
    memory: int = 0

    def append(self, row: Row) -> None:
        """Add a row. Raises ReplyError if the result gets too large."""
        self.rows.append(msgpack.encode(row))
        self.memory += ROW_BYTES + len(self.rows[-1])
        if self.memory > MAX_RESULT_BYTES:
            raise ReplyError(
                f"The result exceeds {MAX_RESULT_BYTES >> 20} MiB. Use LIMIT, or load fewer fields"
            )


def decode_row(encoded: bytes) -> Row:
    """Decode a row of a Result."""
    return {name: _freeze(value) for name, value in msgpack.decode(encoded).items()}


def _freeze(value: Any) -> Value:
    return tuple(map(_freeze, value)) if isinstance(value, list) else value


async def collect(ctx: Context, stream: RowStream, budget: Budget) -> Result:
    """Collect a stream's rows, and serve other clients meanwhile.

    Raises ReplyError if the query times out.
    """
    result = Result()
    for row in stream:
        if row is not None:
            result.append(row)
        budget.check_timeout()
        await ctx.checkpoint()
    return result


async def format_rows(ctx: Context, rows: list[bytes]) -> list[dict[bytes, object]]:
    """Return encoded rows as maps in which numbers are strings."""
    formatted = []
    for row in rows:
        values = {name: _format(value) for name, value in msgpack.decode(row).items()}
        formatted.append(show_matches(values))
        await ctx.checkpoint()
    return formatted


def _format(value: object) -> object:
    if isinstance(value, float):
        return format_number(value)
    return list(map(_format, value)) if isinstance(value, list) else value


async def format_result(ctx: Context, result: Result) -> Reply:
    """Return the reply of FT.AGGREGATE."""
    rows = await format_rows(ctx, result.rows)
    if ctx.protocol == 2:
        return [result.total, *rows]
    return {
        b"attributes": [],
        b"format": b"STRING",
        b"results": [{b"extra_attributes": row, b"values": ()} for row in rows],
        b"total_results": result.total,
        b"warning": [],
    }
