"""One shard's part of a rollback: finds the writes to undo, and recomputes their keys."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.managed.recovery.linked_keys import LinkedKeys
from sentrio.cluster.managed.recovery.log_files import LogFiles
from sentrio.cluster.managed.recovery.replay import PartialReplay
from sentrio.cluster.transactions.protocol.rollback import CannotRollBack, Commit, LogUnit, Trace
from sentrio.cluster.transactions.shard.in_place import EFFECT, add_change
from sentrio.cluster.transactions.shard.log_units import UNNAMED_KEYS
from sentrio.node.persistence.aof_replay import ReplayError
from sentrio.node.persistence.dataset import AUTOSYNC_BYTES
from sentrio.node.protocol.resp import encode_request
from sentrio.node.protocol.slots import key_slot
from sentrio.node.rdb.payload import dump_chunks
from sentrio.node.system.files import FileWriter, explain

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster
    from sentrio.cluster.transactions.protocol.dependencies import Gap
    from sentrio.cluster.transactions.protocol.state import TransactionPart
    from sentrio.cluster.transactions.shard.scratch import ScratchEngine
    from sentrio.node.keyspace.database import Database
    from sentrio.node.persistence.aof import AppendOnlyFile
    from sentrio.node.server.server import Server

BOOKMARK_BYTES: Final = 64 * 1024  # bytes of log between two bookmarks, at which a pass can begin
# The limit for the total size of the restored values. It is needed because they are logged and
# applied in one step.
MAX_RESTORED_BYTES: Final = 256 * 1024 * 1024
UNITS_PER_TURN: Final = 200


class ShardRollback:
    """One shard's work in a rollback attempt, whose ``part`` has locked the whole shard.

    Call :meth:`trace` until no shard finds anything new, and then :meth:`restore`. Both raise
    CannotRollBack.
    """

    def __init__(
        self, server: Server, cluster: ManagedCluster, aof: AppendOnlyFile, part: TransactionPart
    ) -> None:
        self.part = part
        self._server = server
        self._cluster = cluster
        self._aof = aof
        self._log: LogFiles | None = None
        self._trace: Trace | None = None
        # The places in the log at which a later pass can begin. Each has the time of the latest
        # transaction before that place, and the unit (request or MULTI) that starts there.
        self._bookmarks: list[tuple[int, LogUnit]] = []
        self._links = LinkedKeys()

    async def trace(
        self, gaps: list[Gap], void: dict[bytes, Commit], window_ms: int, scratch: ScratchEngine
    ) -> Trace:
        """Find the writes that this shard must undo.

        ``gaps`` are the ranges of their logs that shards have lost, and ``void`` has the
        transactions that are already known to need a rollback.
        """
        while True:
            trace = await self._search(gaps, void, window_ms)
            if self._log is None:
                break
            names = _add_sources([name for _, name in trace.touched], self._log.sources)
            if not await self._links.explore(self._log, scratch, names):
                break
        trace.finish()
        state = self._cluster.state
        for slot in {key_slot(key) for _, key in trace.touched}:
            if state.owners[slot] is not state.myself or slot in state.migrating:
                raise CannotRollBack(f"slot {slot} has moved since")
        return trace

    async def _search(self, gaps: list[Gap], void: dict[bytes, Commit], window_ms: int) -> Trace:
        """Make one pass over the log, with the links between keys that are known so far."""
        dependencies = self._cluster.transactions.participant.dependencies
        trace = self._trace = Trace(dependencies.shard, gaps, void, window_ms)
        if self._log is not None:
            began = min([commit.time for commit in void.values()], default=0)
            earlier = [unit for time, unit in self._bookmarks if time < began]
            first = earlier[-1] if earlier else None
            await self._log.read(lambda unit: trace.add(self._links.extend(unit)), first=first)
        elif trace.may_find(dependencies.seen):
            self._log = LogFiles(self._server, self._aof)
            await self._read_all(self._log, trace)
        return trace

    async def _read_all(self, log: LogFiles, trace: Trace) -> None:
        """Pass the whole log to ``trace``, and note the offsets at which later reads can begin."""
        latest = 0
        marked = (0, 0)

        def add(unit: LogUnit) -> None:
            nonlocal latest, marked
            if unit.start and (unit.file, unit.start // BOOKMARK_BYTES) != marked:
                marked = (unit.file, unit.start // BOOKMARK_BYTES)
                bookmark = LogUnit(unit.file, unit.db, unit.time)
                bookmark.start = unit.start
                self._bookmarks.append((latest, bookmark))
            if unit.commit is not None:
                latest = max(latest, unit.commit.time)
            trace.add(self._links.extend(unit))

        await log.read(add)

    async def restore(self, scratch: ScratchEngine) -> None:
        """Add to ``part`` the commands that undo the writes which :meth:`trace` has found."""
        trace, log = self._trace, self._log
        if trace is None or log is None or not trace.tainted:
            return
        names = _add_sources([name for _, name in trace.tainted], log.sources)
        if UNNAMED_KEYS in names:
            raise CannotRollBack("one of their keys is the result of a SORT with a pattern")
        try:
            await PartialReplay(scratch, names).run(log, trace.units)
            for index, name in sorted(trace.tainted):
                await self._restore_key(scratch.keyspace.databases[index], name)
        except ReplayError as error:
            raise CannotRollBack(f"the append-only file cannot be replayed: {error}") from None
        finally:
            scratch.keyspace.flush(scratch.keyspace.databases)

    async def _restore_key(self, old: Database, key: bytes) -> None:
        keyspace = self._server.engine.keyspace
        value, deadline = old.stored(key), old.deadline(key)
        words = [b"DEL", key]
        if value is not None and (deadline is None or deadline > keyspace.now):
            payload = bytearray()
            for chunk in dump_chunks(keyspace.types.codecs, value, False):
                payload += chunk
                if self.part.size + len(payload) > MAX_RESTORED_BYTES:
                    raise CannotRollBack(f"their keys exceed {MAX_RESTORED_BYTES >> 20} MB")
                await trio.lowlevel.checkpoint()
            expiry = b"%d" % (deadline or 0)
            words = [b"RESTORE", key, expiry, bytes(payload), b"REPLACE", b"ABSTTL"]
        add_change(self.part, EFFECT, old.index, 2, words)

    async def set_aside(self, name: str) -> int:
        """Save the rolled-back writes as commands in a file in `dir`. Return their count."""
        units = [] if self._trace is None else self._trace.units
        if not units:
            return 0
        server = self._server
        path = self._aof.directory.path_in_parent(name)
        try:
            writer = FileWriter(server.files, path, AUTOSYNC_BYTES, 0o600)
            try:
                for at in range(0, len(units), UNITS_PER_TURN):
                    requests = chain(*map(_list_requests, units[at : at + UNITS_PER_TURN]))
                    writer.write(b"".join(map(encode_request, requests)))
                    await trio.lowlevel.checkpoint()
                writer.finish()
            except BaseException:
                writer.abandon()
                raise
            server.files.sync_folder(self._aof.directory.parent)
        except OSError as error:
            raise CannotRollBack(f"{path} cannot be written: {explain(error)}") from None
        server.log.warning(
            f"{len(units)} writes of incomplete transactions are set aside in {path}"
        )
        return len(units)


def _list_requests(unit: LogUnit) -> list[list[bytes]]:
    commands = [argv for argv in unit.commands if argv[0].upper() != b"ECHO"]
    return [[b"SELECT", b"%d" % unit.db], [b"MULTI"], *commands, [b"EXEC"]]


def _add_sources(keys: Iterable[bytes], sources: dict[bytes, set[bytes]]) -> set[bytes]:
    """Return ``keys`` and all keys that they were computed from, directly or indirectly."""
    found = set(keys)
    pending = list(found)
    while pending:
        new = sources.get(pending.pop(), set()) - found
        found |= new
        pending += new
    return found
