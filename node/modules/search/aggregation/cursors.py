"""FT.CURSOR. A cursor is a finished result, kept by the node that received the query."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from msgspec import Struct, msgpack

from sentrio.node.module_api import OK, Arguments, Context, Handle, Reply, ReplyError, Server
from sentrio.node.modules.search import declaration
from sentrio.node.modules.search.aggregation.rows import ROW_BYTES, Result, format_result
from sentrio.node.modules.search.catalog import IndexCatalog, find_index
from sentrio.node.modules.search.errors import take_integer

MAX_CURSORS_PER_INDEX: Final = 128
MAX_TOTAL_BYTES: Final = 1 << 30
# The share of `maxmemory` that cursors may use. It is limited because their memory counts towards
# `maxmemory`, and so causes keys to be evicted.
MAX_MEMORY_SHARE: Final = 0.25
MAX_IDLE_MS: Final = 300_000
# Cursor IDs below this limit are exact in JavaScript and Lua. The range is so large that two nodes
# practically never pick the same random ID.
MAX_ID: Final = 1 << 53
SWEEP_SECONDS: Final = 1.0


class CursorOptions(Struct):
    """The arguments of WITHCURSOR."""

    count: int = 1000
    max_idle_ms: int = MAX_IDLE_MS


def take_cursor_options(args: Arguments) -> CursorOptions:
    """Take what follows WITHCURSOR."""
    options = CursorOptions()
    while True:
        if args.accept(b"count"):
            options.count = take_integer(args, b"count", 1)
        elif args.accept(b"maxidle"):
            options.max_idle_ms = min(take_integer(args, b"maxidle", 1), MAX_IDLE_MS)
        else:
            return options


class CursorPage(Struct):
    """One batch of a cursor's rows, and the cursor's ID, which is 0 after the last batch."""

    result: Result
    cursor_id: int


@dataclass(slots=True)
class _Cursor:
    index: bytes
    unread: Result  # the remaining rows, in reverse order
    count: int
    max_idle_ms: int
    used_at: float

    def has_expired(self, now: float) -> bool:
        return now - self.used_at > self.max_idle_ms / 1000


class Cursors:
    """The open cursors of a server."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._cursors: dict[int, _Cursor] = {}
        self._memory = 0
        self._timer: Handle | None = None

    def open(self, index: bytes, result: Result, options: CursorOptions) -> int:
        """Open a cursor that takes ownership of a result, and return the cursor's ID.

        Raises ReplyError if the index has too many cursors, or if cursors would use too much
        memory.
        """
        server = self._server
        if sum(each.index == index for each in self._cursors.values()) >= MAX_CURSORS_PER_INDEX:
            raise ReplyError(
                f"INDEX_CURSOR_LIMIT of {MAX_CURSORS_PER_INDEX} has been reached for an index"
            )
        limit = min(int(server.max_memory * MAX_MEMORY_SHARE) or MAX_TOTAL_BYTES, MAX_TOTAL_BYTES)
        if self._memory + result.memory > limit:
            raise ReplyError(
                f"The open cursors would hold more than {limit} bytes. Load fewer rows or fields, "
                "or close others with FT.CURSOR DEL"
            )
        result.rows.reverse()
        cursor_id = server.random.randrange(1, MAX_ID)
        self._cursors[cursor_id] = _Cursor(
            index, result, options.count, options.max_idle_ms, server.monotonic()
        )
        self._account(result.memory)
        if self._timer is None:
            self._timer = server.every(SWEEP_SECONDS, self._sweep)
        return cursor_id

    def advance(self, index: bytes, cursor_id: int, count: int | None) -> CursorPage | None:
        """Return the next rows, or None if there is no such cursor.

        A ``count`` of 0 reuses the previous count, and None closes the cursor.
        """
        cursor, now = self._cursors.get(cursor_id), self._server.monotonic()
        if cursor is None or cursor.index != index or cursor.has_expired(now):
            return None
        cursor.count = count or cursor.count
        cursor.used_at = now
        rows = [] if count is None else self._take_rows(cursor.unread, cursor.count)
        if count is None or not cursor.unread.rows:
            self._close(cursor_id)
            cursor_id = 0
        return CursorPage(Result(cursor.unread.total, rows), cursor_id)

    def _take_rows(self, unread: Result, count: int) -> list[bytes]:
        rows = unread.rows[-count:][::-1]
        del unread.rows[-count:]
        freed = ROW_BYTES * len(rows) + sum(map(len, rows))
        unread.memory -= freed
        self._account(-freed)
        return rows

    def _close(self, cursor_id: int) -> None:
        self._account(-self._cursors.pop(cursor_id).unread.memory)

    def _account(self, change: int) -> None:
        self._memory += change
        self._server.state(IndexCatalog).set_cursor_memory(self._memory)

    def _sweep(self, _ctx: Context) -> None:
        now, indexes = self._server.monotonic(), self._server.state(IndexCatalog).indexers
        for cursor_id, cursor in list(self._cursors.items()):
            if cursor.has_expired(now) or cursor.index not in indexes:
                self._close(cursor_id)
        if not self._cursors and self._timer is not None:
            self._timer.cancel()
            self._timer = None


async def read(ctx: Context, name: bytes, cursor_id: int, count: int) -> Reply:
    """Execute FT.CURSOR READ."""
    if count < 0:
        raise ReplyError(f"Bad value for COUNT: `{count}`")
    page = await _advance_anywhere(ctx, name, cursor_id, count)
    if page is None:
        raise ReplyError(f"Cursor not found, id: {cursor_id}")
    return [await format_result(ctx, page.result), page.cursor_id]


async def delete(ctx: Context, name: bytes, cursor_id: int) -> Reply:
    """Execute FT.CURSOR DEL."""
    if await _advance_anywhere(ctx, name, cursor_id, None) is None:
        raise ReplyError("Cursor does not exist")
    return OK


async def _advance_anywhere(
    ctx: Context, name: bytes, cursor_id: int, count: int | None
) -> CursorPage | None:
    page = _advance_here(ctx, name, cursor_id, count)
    if page is not None or not ctx.is_sharded:
        return page
    replies = await ctx.gather(declaration.advance_cursor, msgpack.encode((name, cursor_id, count)))
    return next((msgpack.decode(reply, type=CursorPage) for reply in replies if reply), None)


def _advance_here(
    ctx: Context, name: bytes, cursor_id: int, count: int | None
) -> CursorPage | None:
    return ctx.server.state(Cursors).advance(find_index(ctx, name).name, cursor_id, count)


def advance_on_shard(ctx: Context, message: bytes) -> bytes:
    """Advance a cursor for another node. Return an encoded CursorPage, or b"" if it is not here."""
    page = _advance_here(ctx, *msgpack.decode(message, type=tuple[bytes, int, int | None]))
    return b"" if page is None else msgpack.encode(page)
