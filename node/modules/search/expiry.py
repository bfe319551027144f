"""Drops a TEMPORARY index and its documents once no master has seen it used for its timeout.

Each master runs a timer, which advances an index by one stage if no shard objects. The stage is
stored in the metadata entry ``expiry:NAME``, so it survives a failover, and two masters cannot both
change it.

=========  ================================  ================================================
stage      commands on the index             a shard objects to the next stage if
=========  ================================  ================================================
none       are served                        it has seen a use within the timeout
CLOSING    get TRYAGAIN                      the same. The index then returns to no stage
DELETING   fail as for a missing index       it still has documents to delete
=========  ================================  ================================================

CLOSING catches a use between a shard's answer and the change of the metadata. A single server does
both in one step, and skips that stage.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from msgspec import msgpack

from sentrio.node.module_api import Context, Handle, ReplyError, Server
from sentrio.node.modules.search import shard_functions
from sentrio.node.modules.search.entries import list_index_entries
from sentrio.node.modules.search.indexer import Indexer
from sentrio.node.modules.search.registration import DELETING, EXPIRY_PREFIX, INDEXED_DB

CLOSING: Final = b"closing"
INTERVAL_SECONDS: Final = 0.25
MAX_INTERVAL_SECONDS: Final = 1.0  # the interval of a timer at the lowest `hz`

IS_EXPIRING: Final = b"TRYAGAIN The temporary index %b is expiring. Try again in a second"
NEEDS_MASTER: Final = (
    b"REFUSED The index %b is temporary, and would expire although a replica uses it. Send the "
    b"command to the master"
)


class TemporaryIndex:
    """What this server knows about the use and the expiry of one index.

    used_at     the time of the last use, in seconds on the clock of :class:`IndexExpiry`
    writes      the indexer's count of written documents at that time
    stage       the value of the metadata entry, or None
    to_delete   the documents that the index had when it began to expire, and that have not changed
                since. A server that has loaded its data later cannot tell, and deletes nothing
    """

    def __init__(self, indexer: Indexer, now: float, stage: bytes | None) -> None:
        self.indexer = indexer
        self.used_at = now
        self.writes = indexer.writes
        self.stage = stage
        self.to_delete: set[bytes] = set()

    def set_stage(self, stage: bytes | None) -> None:
        """Adopt the stage that the metadata have."""
        if stage is None:
            self.to_delete.clear()
        elif self.stage is None:
            self.to_delete = self.indexer.index.ids.keys() - self.indexer.pending
        self.stage = stage


class IndexExpiry:
    """The temporary indexes of a server, by name, and the timers that let them expire.

    Timeouts run on a clock that stops while the writing timer is overdue, because clients cannot
    use an index during a pause, a stall or an outage either.
    """

    def __init__(self, server: Server) -> None:
        self.indexes: dict[bytes, TemporaryIndex] = {}
        self._server = server
        self._timers: list[Handle] = []
        self._fired_at = server.monotonic()  # when the writing timer last ran
        self._clock_seconds = 0.0  # the clock's time at that moment

    def _read_clock(self) -> float:
        elapsed = self._server.monotonic() - self._fired_at
        return self._clock_seconds + min(elapsed, MAX_INTERVAL_SECONDS)

    def follow(self, indexers: Mapping[bytes, Indexer]) -> None:
        """Catch up with the server's indexes and with their stages in the metadata."""
        server = self._server
        previous, self.indexes = self.indexes, {}
        for name, indexer in indexers.items():
            if indexer.index.schema.idle_seconds is not None:
                stage, index = server.metadata.get(EXPIRY_PREFIX + name), previous.get(name)
                if index is None or index.indexer is not indexer:
                    index = TemporaryIndex(indexer, self._read_clock(), stage)
                index.set_stage(stage)
                self.indexes[name] = index
        if self.indexes and not self._timers:
            self._timers.append(server.every(INTERVAL_SECONDS, self._watch_role))
            self._timers.append(server.every(INTERVAL_SECONDS, self.expire_indexes, write=True))
        while self._timers and not self.indexes:
            self._timers.pop().cancel()

    def note_use(self, ctx: Context, name: bytes) -> bool:
        """Restart the timeout of a temporary index. Return False if the index has expired.

        Raises ReplyError while the index is CLOSING, and if no master would learn of the use.
        """
        index = self.indexes[name]
        if index.stage == CLOSING:
            raise ReplyError(IS_EXPIRING % name)
        if self._server.is_replica and not ctx.is_sharded:
            raise ReplyError(NEEDS_MASTER % name)
        index.used_at = self._read_clock()
        return index.stage is None

    def _watch_role(self, ctx: Context) -> None:
        """Restart all timeouts on a replica, which does not see the uses that its master sees."""
        if self._server.is_replica:
            for index in self.indexes.values():
                index.used_at = self._read_clock()

    def _is_ready(self, name: bytes) -> bool:
        """Return whether this server agrees that an index advances to its next stage."""
        index, now = self.indexes.get(name), self._read_clock()
        if index is None:
            return False
        if index.stage == DELETING:
            return not index.to_delete
        indexer = index.indexer
        if indexer.is_scanning or indexer.writes != index.writes:
            index.used_at, index.writes = now, indexer.writes
        idle_seconds = now - index.used_at
        return not indexer.pending and idle_seconds > (indexer.index.schema.idle_seconds or 0)

    def list_objections(self, request: bytes) -> bytes:
        """Return those of the requested indexes that must not advance. Both are in MessagePack."""
        names = msgpack.decode(request, type=list[bytes])
        return msgpack.encode([name for name in names if not self._is_ready(name)])

    async def expire_indexes(self, ctx: Context) -> None:
        """Delete the documents of expired indexes, or else advance the indexes that are ready."""
        self._clock_seconds, self._fired_at = self._read_clock(), self._server.monotonic()
        # After a write, `update_metadata` would no longer check that the metadata are unchanged.
        if await self._delete_documents(ctx):
            return
        stages = {name: each.stage for name, each in self.indexes.items()}
        due = [name for name, stage in stages.items() if stage or self._is_ready(name)]
        if not due:
            return
        replies = await ctx.gather(shard_functions.LIST_UNEXPIRED, msgpack.encode(due))
        objections = {name for reply in replies for name in msgpack.decode(reply)}
        changes: dict[bytes, bytes | None] = {}
        for name in due:
            if name in objections:
                if stages[name] == CLOSING:
                    changes[EXPIRY_PREFIX + name] = None
            elif stages[name] == DELETING:
                changes |= dict.fromkeys(list_index_entries(self._server.metadata, name))
            else:
                is_certain = stages[name] == CLOSING or not ctx.is_sharded
                changes[EXPIRY_PREFIX + name] = DELETING if is_certain else CLOSING
        if changes:
            await ctx.update_metadata(changes)

    async def _delete_documents(self, ctx: Context) -> bool:
        """Delete this server's documents of the expired indexes. Return whether there were any."""
        db, has_deleted = self._server.database(INDEXED_DB), False
        for name, index in list(self.indexes.items()):
            for key in list(index.to_delete) if index.stage == DELETING else ():
                if self.indexes.get(name) is not index:
                    break
                # A key that this node cannot serve at the moment is left for the next call.
                with suppress(ReplyError):
                    if key in index.to_delete and key in db:
                        has_deleted |= ctx.delete(key, b"del")
                    index.to_delete.discard(key)
                await ctx.checkpoint()
        return has_deleted
