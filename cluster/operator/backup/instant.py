"""Makes all masters fork at one instant, for a consistent backup.

This module does no file I/O, so that the simulation can run it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager, closing
from typing import Final

import trio

from sentrio.cluster.operator.backup.attempts import Unavailable, gather
from sentrio.cluster.operator.backup.servers import Servers, ShardMaster
from sentrio.cluster.operator.backup.snapshot import Snapshot
from sentrio.cluster.operator.backup.write_pause import WritePause
from sentrio.cluster.operator.model.errors import Refused
from sentrio.node.client.codec import raise_if_error
from sentrio.node.client.info import parse_info
from sentrio.node.client.topology import parse_view

COOLDOWN_FACTOR: Final = 5
"""After a write pause, writes run for at least this many times as long as the pause lasted, before
they are paused again.
"""
# A server can have only one child process at a time. If one of these INFO fields is set, a child is
# running, and the server cannot fork for the backup.
CHILDREN: Final = {
    "rdb_bgsave_in_progress": "writing another snapshot",
    "aof_rewrite_in_progress": "rewriting its append-only file",
}


class Snapshotter:
    """Takes snapshots of all masters at one instant.

    ``paused_seconds`` is the length of the last write pause. If a retry may succeed, methods raise
    an error for which :func:`.attempts.is_transient` is true.
    """

    def __init__(self, servers: Servers, max_pause: float) -> None:
        self.paused_seconds = 0.0
        self._servers = servers
        self._pool = servers.pool
        self._max_pause = max_pause
        self._next_pause_at = trio.current_time()

    async def find_masters(self) -> list[ShardMaster]:
        """Wait until another write pause is allowed, and return the masters that may have keys."""
        await trio.sleep_until(self._next_pause_at)
        found = [each for each in await self._servers.find_masters() if each.slots | each.importing]
        if not found:
            raise Refused(f"The cluster of {self._pool.entry} has no slots, and so no data.")
        return found

    @asynccontextmanager
    async def fork(self, masters: Sequence[ShardMaster]) -> AsyncIterator[list[Snapshot]]:
        """Yield a snapshot of each master, ready to be read. Writes have resumed by then."""
        with ExitStack() as stack:
            snapshots = [
                stack.enter_context(closing(Snapshot(self._pool, master))) for master in masters
            ]
            await gather(Snapshot.prepare, snapshots)
            if self._servers.is_cluster:
                await self._fork_together(snapshots)
            else:
                await self._fork_alone(snapshots[0])
            yield snapshots

    async def _fork_alone(self, snapshot: Snapshot) -> None:
        """Make a standalone server fork. One server needs no write pause."""
        async with self._pool.connected(snapshot.master.address) as connection:
            await connection.connect()
            await snapshot.fork()
            # DBSIZE confirms the snapshot. Under synchronous replication, the reply to a read waits
            # until all earlier writes are committed. A master that has been replaced in the
            # meantime refuses the read.
            await connection.call("DBSIZE")

    async def _fork_together(self, snapshots: Sequence[Snapshot]) -> None:
        """Have all masters fork while writes are paused."""
        masters = [snapshot.master for snapshot in snapshots]

        async def fork() -> None:
            offsets = await gather(self._check_ready, masters)
            forked_at = await gather(Snapshot.fork, snapshots)
            for master, offset, forked in zip(masters, offsets, forked_at, strict=True):
                if forked < offset:
                    raise Unavailable(f"{master.name} has offered a snapshot from before the pause")
            await gather(self._check_slots, masters)

        # Check the masters before pausing writes too. If the check failed only during the pause,
        # clients would have been delayed for nothing.
        await gather(self._check_ready, masters)
        pause = WritePause(self._pool, masters, self._max_pause)
        try:
            await pause.run(fork)
        finally:
            self.paused_seconds = pause.seconds
            self._next_pause_at = trio.current_time() + COOLDOWN_FACTOR * pause.seconds

    async def _check_ready(self, master: ShardMaster) -> int:
        """Raise Unavailable unless a master can fork at once. Return its replication offset."""
        assert master.member is not None
        await self._check_slots(master)
        if any(job.is_active for job in await self._pool.list_jobs(master.member)):
            raise Unavailable(f"{master.name} is moving slots")
        sections = [["INFO", "persistence"], ["INFO", "replication"]]
        replies = await self._pool.pipeline(master.address, sections)
        persistence, replication = map(raise_if_error, replies)
        for field, activity in CHILDREN.items():
            if parse_info(persistence).get(field) == "1":
                raise Unavailable(f"{master.name} is {activity}")
        return int(parse_info(replication)["master_repl_offset"])

    async def _check_slots(self, master: ShardMaster) -> None:
        """Raise Unavailable if a master's slots differ from those that the manifest will list."""
        assert master.member is not None
        before = master.member.me
        now = parse_view(await self._pool.call(master.address, "CLUSTER", "NODES")).own
        if (now.slots, now.importing, now.migrating) != (
            before.slots,
            before.importing,
            before.migrating,
        ):
            raise Unavailable(f"The slots of {master.name} are changing")
