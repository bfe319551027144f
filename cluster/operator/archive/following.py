"""Copies a master's snapshot and replication stream by PSYNC, without counting as a replica.

`sentrio migrate` also uses :func:`find_resumption` and :class:`StreamReceiver`.
"""

from __future__ import annotations

import hashlib
import tempfile
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import closing
from typing import IO, Final

import trio

from sentrio.cluster.operator.archive.segments import BackupChain
from sentrio.cluster.operator.archive.spool import Spool, has_room
from sentrio.cluster.operator.backup.attempts import Unavailable
from sentrio.cluster.operator.backup.servers import ShardMaster
from sentrio.cluster.operator.backup.snapshot import MAX_SILENCE_SECONDS, Snapshot
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.codec import Request
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.info import parse_info
from sentrio.node.client.login import check_version
from sentrio.node.protocol.peer_version import GREETING

PULL_INTERVAL_SECONDS: Final = 0.1
CAPABILITIES: Final = ("REPLCONF", "archiver", 1, "capa", "eof", "capa", "psync2")


def get_group_id(info: Mapping[str, str]) -> str:
    """Return the ID that a server outside a cluster shares with its replicas, or "" for a node."""
    return info.get("repl_group_id", "")


def find_resumption(history: str, first: int, last: int, info: Mapping[str, str]) -> int | None:
    """Return the offset at which a partial resync of the replication ID ``history`` can resume.

    ``info`` is the master's INFO replication. The result is the highest usable offset from
    ``first`` to ``last``, or None if there is none. After a failover, the offset precedes any
    writes that the new master does not have.
    """
    if history == info["master_replid"]:
        offset = last
    elif history == info["master_replid2"]:
        offset = min(last, int(info["second_repl_offset"]) - 1)
    else:
        return None
    backlog_start = int(info["repl_backlog_first_byte_offset"]) - 1
    return offset if offset >= max(first, backlog_start) else None


class StreamReceiver:
    """Receives a replication stream, and meanwhile sends a heartbeat at intervals.

    A Sentrio master sends its stream to an archiver only in answer to a heartbeat.
    """

    def __init__(self) -> None:
        self._is_wanted = trio.Event()

    def pull(self) -> None:
        """Send the next heartbeat at once."""
        self._is_wanted.set()

    async def run(
        self,
        connection: AsyncConnection,
        data: bytes,
        on_data: Callable[[bytes], None],
        make_heartbeat: Callable[[], Request],
    ) -> None:
        """Call ``on_data`` with ``data``, and then with everything that is received.

        This never returns. Raises Unreachable when the connection fails.
        """

        async def send_heartbeats() -> None:
            while True:
                self._is_wanted = trio.Event()
                await connection.send(*make_heartbeat())
                with trio.move_on_after(PULL_INTERVAL_SECONDS):
                    await self._is_wanted.wait()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(send_heartbeats)
            while True:
                if data:
                    on_data(data)
                data = await connection.receive(MAX_SILENCE_SECONDS)


class Follower:
    """Copies one master's snapshot and replication stream into a :class:`BackupChain`.

    ``chain`` is set as soon as the chain has been chosen. ``upload`` stores a file under a name,
    however long that takes. Followers that share the lock ``turn`` take their snapshots one at a
    time, so that TMPDIR needs room for only one snapshot.
    """

    def __init__(
        self,
        pool: NodePool,
        master: ShardMaster,
        spool: Spool,
        upload: Callable[[str, IO[bytes]], Awaitable[None]],
        turn: trio.Lock,
    ) -> None:
        self.master = master
        self.chain: BackupChain | None = None
        self.scope = trio.CancelScope()
        self._snapshot = Snapshot(pool, master)
        self._connection = self._snapshot.connection
        self._spool = spool
        self._upload = upload
        self._turn = turn
        self._has_turn = False
        self._needs_snapshot = False
        self._is_streaming = False
        self._receiver = StreamReceiver()
        self._has_changed = trio.Event()  # set when data arrives or the connection ends

    @property
    def usable_chain(self) -> BackupChain | None:
        """The chain if its snapshot is stored and its stream is being received, or else None.

        Only a usable chain may be used for a restore point.
        """
        return self.chain if self._is_streaming and self.chain and self.chain.sha256 else None

    @property
    def lacks_snapshot(self) -> bool:
        """Whether this follower needed a new snapshot, and has not stored it yet."""
        return self._needs_snapshot and not (self.chain and self.chain.sha256)

    async def run(self, list_unfollowed: Callable[[], Sequence[BackupChain]]) -> None:
        """Copy the master's replication stream until ``scope`` is cancelled.

        ``list_unfollowed`` returns each :class:`BackupChain` that no other follower is writing. If
        a partial resync can continue one of these chains, that chain is used. Otherwise a new chain
        begins with a snapshot. Raises the errors of :class:`Snapshot` and :class:`Spool`, and
        ErrorReply.
        """
        try:
            with self.scope, closing(self._snapshot):
                await self._follow(list_unfollowed)
        finally:
            self._end_turn()
            self._is_streaming = False
            self._has_changed.set()

    async def wait_for(self, offset: int) -> None:
        """Wait until the stream has been received up to ``offset``. Raises Unavailable."""
        while chain := self.usable_chain:
            if chain.end >= offset:
                return
            self._receiver.pull()
            self._has_changed = trio.Event()
            await self._has_changed.wait()
        raise Unavailable(f"The stream of {self.master.name} has ended")

    async def _follow(self, list_unfollowed: Callable[[], Sequence[BackupChain]]) -> None:
        connection = self._connection
        databases = await connection.call("CONFIG", "GET", "databases", "cluster-databases")
        info = parse_info(await connection.call("INFO", "replication"))
        if info["role"] != "master":
            raise Unavailable(f"{self.master.name} is no longer a master")
        if get_group_id(info) != get_group_id(self.master.info):
            raise Unavailable(f"Another server has taken the place of {self.master.name}")
        check_version(connection.address, (await connection.pipeline([GREETING]))[0])
        await connection.call(*CAPABILITIES)
        history, offset = "?", -2
        for chain in list_unfollowed():
            # A replica that has left its shard also has the shard's old replication ID. So a master
            # without slots may continue a :class:`BackupChain` only if the chain has that master's
            # current replication ID.
            is_heir = self.master.slots or chain.history == info["master_replid"]
            resumption = find_resumption(chain.history, chain.pinned, chain.end, info)
            if is_heir and resumption is not None:
                self.chain, history, offset = chain, chain.history, resumption
        if self.chain is None:
            await self._turn.acquire()
            self._has_turn = self._needs_snapshot = True
            self._check_room()
        reply = await self._snapshot.psync(history, offset + 1)
        if self.chain and reply[0] == "+CONTINUE":
            self.chain.history, self.chain.end = reply[1], offset
            await self._stream(self.chain)
        else:
            # If a partial resync was refused, the master has already forked, so receive this
            # snapshot without waiting for the lock that normally serializes snapshots.
            self._needs_snapshot = True
            count = max(map(int, databases[1::2]))
            self.chain = self._spool.begin_chain(reply[1], int(reply[2]), count)
            await self._copy_all(self.chain)

    async def _copy_all(self, chain: BackupChain) -> None:
        # Buffer the snapshot in a file, so that the transfer never waits for the store. The master
        # cannot fork again until its child has sent everything.
        with tempfile.TemporaryFile() as file:
            digest = hashlib.sha256()
            while data := await self._snapshot.read():
                self._check_room()
                digest.update(data)
                chain.size += await trio.to_thread.run_sync(file.write, data)
            file.flush()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._stream, chain)
                await self._upload(chain.name, file)
                chain.sha256 = digest.hexdigest()
                file.close()
                self._end_turn()

    def _check_room(self) -> None:
        if not has_room():
            raise Unavailable(
                f"{tempfile.gettempdir()} has no room for a snapshot of {self.master.name}. Free "
                "some space, or set TMPDIR to another folder."
            )

    def _end_turn(self) -> None:
        if self._has_turn:
            self._has_turn = False
            self._turn.release()

    async def _stream(self, chain: BackupChain) -> None:
        def append(data: bytes) -> None:
            self._spool.append(chain, data)
            self._has_changed.set()

        self._is_streaming = True
        await self._receiver.run(
            self._connection, self._snapshot.rest, append, lambda: ("REPLCONF", "ACK", chain.end)
        )
