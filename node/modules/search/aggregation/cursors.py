"""FT.CURSOR. The node that received the query keeps the cursor.

A cursor has finished rows, and possibly a source of more rows (:mod:`.streaming`). A shard function
cannot call other shards, so the node that received FT.CURSOR READ computes further rows, and hands
them to the node that keeps the cursor.

A read takes its page out of the cursor, so repeating it would skip a page. A read that may be sent
twice therefore has a token, and the cursor answers the same token with the same page.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import Final

from msgspec import Struct, msgpack
from msgspec.structs import replace

from sentrio.node.module_api import OK, Context, Handle, Reply, ReplyError, Server
from sentrio.node.modules.search import shard_functions
from sentrio.node.modules.search.aggregation.request import CursorOptions
from sentrio.node.modules.search.aggregation.rows import Result, format_result, measure_rows
from sentrio.node.modules.search.aggregation.streaming import (
    CursorLost,
    RowBatch,
    RowSource,
    close_stream,
    compute_batch,
    match_unvisited,
)
from sentrio.node.modules.search.catalog import IndexCatalog, find_index

MAX_CURSORS_PER_INDEX: Final = 128
MAX_TOTAL_BYTES: Final = 1 << 30
# The share of `maxmemory` that cursors may use. It is limited because their memory counts towards
# `maxmemory`, and so causes keys to be evicted.
MAX_MEMORY_SHARE: Final = 0.25
# Cursor IDs below this limit are exact in JavaScript and Lua. The range is so large that two nodes
# practically never pick the same random ID.
MAX_ID: Final = 1 << 53
SWEEP_SECONDS: Final = 1.0
# The limit for a cursor's compressed keys, which travel to each shard in one message.
MAX_VISITED_BYTES: Final = 64 << 20
VISITED_BATCH_BYTES: Final = 48  # the overhead of each batch of these keys
MAX_TOKENS: Final = 1024

NOT_REPEATABLE: Final = (
    "REFUSED FT.CURSOR cannot be part of a transaction or a script that spans shards, because a "
    "cursor cannot be rolled back. Send it by itself."
)


class CursorRead(Struct):
    """A request for a cursor's next page, possibly with a batch that the reader has computed.

    A ``count`` of 0 reuses the previous count, and None closes the cursor. A read that
    ``is_late`` takes the rows that are finished, even if they are fewer than ``count``. A read
    that ``is_recovering`` needs the visited keys along with the source. A ``token`` other than 0
    identifies the read.
    """

    index: bytes
    cursor_id: int
    count: int | None
    batch: RowBatch | None = None
    is_late: bool = False
    is_recovering: bool = False
    token: int = 0


class CursorPage(Struct):
    """The answer to a CursorRead.

    result     the rows, or None if the reader must first compute a batch from ``source``
    wanted     the number of rows that the batch should have
    is_last    whether the cursor is closed now. The reader must then close ``source``
    visited    for a read that is recovering, the keys of all batches. None if they are not known
    """

    result: Result | None
    source: RowSource | None = None
    wanted: int = 0
    is_last: bool = False
    visited: list[bytes] | None = None


@dataclass(slots=True)
class _Cursor:
    index: bytes
    total: int | None  # None if it is known only after the last row
    rows: list[bytes]  # the finished rows that are not read yet, in reverse order
    source: RowSource | None
    count: int
    max_idle_seconds: float
    used_at: float
    refilled_at: float
    memory: int = 0
    # The keys of all batches, or None after they have exceeded a limit. Only a cluster has any.
    visited: list[bytes] | None = field(default_factory=list)
    visited_memory: int = 0
    # The tokens of the latest reads that have taken a page, and the page of the last such read.
    tokens: deque[int] = field(default_factory=lambda: deque(maxlen=MAX_TOKENS))
    last_rows: list[bytes] = field(default_factory=list)

    def has_expired(self, now: float) -> bool:
        return now - self.used_at > self.max_idle_seconds

    def make_page(self, rows: list[bytes]) -> Result:
        """Return a page of rows. Without a total, it counts its own rows, as in Redis."""
        return Result(len(rows) if self.total is None else self.total, rows)


class Cursors:
    """The open cursors of a server."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._cursors: dict[int, _Cursor] = {}
        self._memory = 0
        self._timer: Handle | None = None
        server.state(IndexCatalog).drop_listeners.append(self._close_all)

    def check_count(self, index: bytes) -> None:
        """Raise ReplyError if an index cannot have another cursor."""
        if sum(each.index == index for each in self._cursors.values()) >= MAX_CURSORS_PER_INDEX:
            raise ReplyError(
                f"INDEX_CURSOR_LIMIT of {MAX_CURSORS_PER_INDEX} has been reached for an index"
            )

    def open(
        self, index: bytes, result: Result, options: CursorOptions, source: RowSource | None = None
    ) -> int:
        """Open a cursor for the rows of a result and then those of a source. Return its ID.

        Raises ReplyError if the index has too many cursors, or if cursors would use too much
        memory.
        """
        server, now = self._server, self._server.monotonic()
        self.check_count(index)
        total = None if source is not None and source.is_filtered else result.total
        cursor = _Cursor(
            index, total, [], None, options.count, options.max_idle_ms / 1000, now, now
        )
        self._refill(cursor, result.rows, source)
        cursor_id = server.random.randrange(1, MAX_ID)
        self._cursors[cursor_id] = cursor
        if self._timer is None:
            self._timer = server.every(SWEEP_SECONDS, self._sweep)
        return cursor_id

    def _refill(self, cursor: _Cursor, rows: list[bytes], source: RowSource | None) -> None:
        growth = measure_rows(rows) + _measure_source(source) - _measure_source(cursor.source)
        if self._memory + growth > (limit := self._find_limit()):
            raise ReplyError(
                f"The open cursors would hold more than {limit} bytes. Load fewer rows or fields, "
                "or close others with FT.CURSOR DEL"
            )
        cursor.rows[:0] = reversed(rows)
        cursor.source, cursor.refilled_at = source, self._server.monotonic()
        self._account(cursor, growth)

    def _find_limit(self) -> int:
        share = int(self._server.max_memory * MAX_MEMORY_SHARE)
        return min(share or MAX_TOTAL_BYTES, MAX_TOTAL_BYTES)

    def _note_visited(self, cursor: _Cursor, keys: bytes) -> None:
        """Remember the keys of a batch, or forget all keys before they crowd out cursors' rows."""
        if cursor.visited is None:
            return
        cursor.visited.append(keys)
        cursor.visited_memory += len(keys) + VISITED_BATCH_BYTES
        self._account(cursor, len(keys) + VISITED_BATCH_BYTES)
        if cursor.visited_memory > MAX_VISITED_BYTES or self._memory > self._find_limit() // 2:
            cursor.visited = None
            self._account(cursor, -cursor.visited_memory)

    def advance(self, request: CursorRead) -> CursorPage | None:
        """Answer a read, or return None if there is no such cursor. Raises ReplyError."""
        cursor, now = self._cursors.get(request.cursor_id), self._server.monotonic()
        if cursor is None or cursor.index != request.index:
            return None
        if cursor.has_expired(now) and request.batch is None:
            return None
        if request.count is None:
            self._close(request.cursor_id)
            return CursorPage(Result(), cursor.source, is_last=True)
        cursor.count, cursor.used_at = request.count or cursor.count, now
        if request.token in cursor.tokens:
            if request.token == cursor.tokens[-1]:
                return CursorPage(cursor.make_page(cursor.last_rows))
            self._close(request.cursor_id)  # the page of this read is gone
            return None
        # Ignore a batch if another reader has been faster, or if the call has been repeated.
        batch = request.batch
        if batch and cursor.source and batch.source.batches > cursor.source.batches:
            self._refill(cursor, batch.rows, batch.source)
            if batch.visited:
                self._note_visited(cursor, batch.visited)
        has_more = cursor.source is not None and not cursor.source.is_exhausted
        wanted = 0 if request.is_late else max(cursor.count - len(cursor.rows), 0)
        # Even an empty batch is needed from time to time, because it renews the shards' leases.
        if has_more and (wanted or now - cursor.refilled_at > cursor.max_idle_seconds):
            visited = cursor.visited if request.is_recovering else None
            return CursorPage(None, cursor.source, wanted, visited=visited)
        result = cursor.make_page(cursor.rows[-cursor.count :][::-1])
        del cursor.rows[-cursor.count :]
        freed = result.rows
        if request.token:
            cursor.tokens.append(request.token)
            freed, cursor.last_rows = cursor.last_rows, result.rows
        self._account(cursor, -measure_rows(freed))
        if cursor.rows or has_more:
            return CursorPage(result)
        self._close(request.cursor_id)
        return CursorPage(result, cursor.source, is_last=True)

    def _close(self, cursor_id: int) -> None:
        cursor = self._cursors.pop(cursor_id)
        self._account(cursor, -cursor.memory)

    def _close_all(self, index: bytes) -> None:
        for cursor_id, cursor in list(self._cursors.items()):
            if cursor.index == index:
                self._close(cursor_id)

    def _account(self, cursor: _Cursor, change: int) -> None:
        cursor.memory += change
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


def _measure_source(source: RowSource | None) -> int:
    return 0 if source is None else len(msgpack.encode(source))


async def read(ctx: Context, name: bytes, cursor_id: int, count: int, token: int) -> Reply:
    """Execute FT.CURSOR READ."""
    if ctx.may_roll_back:
        raise ReplyError(NOT_REPEATABLE)
    if count < 0:
        raise ReplyError(f"Bad value for COUNT: `{count}`")
    request = CursorRead(find_index(ctx, name).name, cursor_id, count, token=token)
    try:
        return await read_page(ctx, request)
    except CursorLost:
        raise ReplyError(
            f"Cursor not found, id: {cursor_id}. A shard has failed, or has built the index "
            "again. Repeat the query"
        ) from None


async def read_page(ctx: Context, request: CursorRead) -> Reply:
    """Return a cursor's next rows and its ID. Raises ReplyError and CursorLost."""
    cursor_id, started = request.cursor_id, ctx.server.monotonic()
    while (page := await _advance_anywhere(ctx, request)) is not None:
        if page.result is not None:
            return [await format_result(ctx, page.result), 0 if page.is_last else cursor_id]
        source = page.source
        assert source is not None
        if page.visited is not None:
            _, source = await match_unvisited(ctx, source, page.visited)
        try:
            request.batch = await compute_batch(ctx, source, page.wanted)
        except CursorLost:
            if not ctx.is_sharded or (request.is_recovering and page.visited is None):
                await close_cursor(ctx, request.index, cursor_id)
                raise
            request.is_recovering = True
            continue
        request.is_recovering = False
        timeout_ms = source.request.options.timeout_ms
        request.is_late = 0 < timeout_ms < (ctx.server.monotonic() - started) * 1000
        await ctx.checkpoint()
    raise ReplyError(f"Cursor not found, id: {cursor_id}")


async def delete(ctx: Context, name: bytes, cursor_id: int) -> Reply:
    """Execute FT.CURSOR DEL."""
    if ctx.may_roll_back:
        raise ReplyError(NOT_REPEATABLE)
    if not await close_cursor(ctx, find_index(ctx, name).name, cursor_id):
        raise ReplyError("Cursor does not exist")
    return OK


async def close_cursor(ctx: Context, index: bytes, cursor_id: int) -> bool:
    """Close a cursor on any node, and return whether it existed. Raises ReplyError."""
    return await _advance_anywhere(ctx, CursorRead(index, cursor_id, None)) is not None


async def _advance_anywhere(ctx: Context, request: CursorRead) -> CursorPage | None:
    page = ctx.server.state(Cursors).advance(request)
    if page is None and ctx.is_sharded:
        is_repeatable = request.token or request.count is None
        page = await (_ask_shards if is_repeatable else _ask_shards_once)(ctx, request)
    if page is not None and page.is_last and page.source is not None:
        await close_stream(ctx, request.index, page.source.token)
    return page


async def _ask_shards(ctx: Context, request: CursorRead) -> CursorPage | None:
    replies = await ctx.gather(shard_functions.ADVANCE_CURSOR, msgpack.encode(request))
    return next((msgpack.decode(reply, type=CursorPage) for reply in replies if reply), None)


async def _ask_shards_once(ctx: Context, request: CursorRead) -> CursorPage | None:
    """Send the shards a read that has no token. Raises ReplyError and CursorLost.

    A client retries after CLUSTERDOWN, so that error is allowed only while no page can have been
    taken. A read of the ID 0, which no cursor has, first finds the shards that are down already.
    """
    await _ask_shards(ctx, CursorRead(request.index, 0, 0))
    token = ctx.server.random.randrange(1, MAX_ID)  # `gather` may repeat a call
    try:
        return await _ask_shards(ctx, replace(request, token=token))
    except ReplyError as error:
        if error.text.startswith(b"CLUSTERDOWN"):
            raise CursorLost from None
        raise


def advance_on_shard(ctx: Context, message: bytes) -> bytes:
    """Advance a cursor for another node. Return an encoded CursorPage, or b"" if it is not here."""
    request = msgpack.decode(message, type=CursorRead)
    find_index(ctx, request.index)  # checks the user's rights
    page = ctx.server.state(Cursors).advance(request)
    return b"" if page is None else msgpack.encode(page)
