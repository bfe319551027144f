"""A replica's acknowledgements to its master, which are sent once a second and on request.

Most requests (REPLCONF GETACK) are answered directly by the code that read them
(:mod:`.master_reader`), because a client of the master is blocked in WAIT. A background task sends
any acknowledgement that cannot be sent at once.
"""

# Compiled by mypyc.
from __future__ import annotations

import socket
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.persistence.aof import OFF
from sentrio.node.protocol.resp import encode_request
from sentrio.node.replication.stream import KEEPALIVE
from sentrio.node.replication.sync.frames import DISK_FAULT, FSYNC, LEASE, NO_LEASE, UNWRITTEN
from sentrio.node.replication.sync.protocol.timing import HEARTBEAT_MS, TICK_MS

if TYPE_CHECKING:
    from sentrio.node.persistence.aof import AppendOnlyFile
    from sentrio.node.replication.history import History
    from sentrio.node.replication.master_reader import MasterReader
    from sentrio.node.replication.replica_data import ReplicaData
    from sentrio.node.replication.sync.replica_side import SyncReplicaSide

# The interval between acknowledgements. It is just under a second, because the periodic tick that
# checks it may come slightly early.
ACK_INTERVAL_NS: Final = (HEARTBEAT_MS - TICK_MS // 2) * 1_000_000


class AckSender:
    """Sends a replica's REPLCONF ACKs over the link to its master."""

    __slots__ = (
        "_reader",
        "_data",
        "_history",
        "_aof",
        "_membership",
        "_due_ns",
        "_due",
        "_wanted",
        "_sending",
        "_unsent",
        "_offset",
    )

    def __init__(self, data: ReplicaData, membership: SyncReplicaSide) -> None:
        self._reader: MasterReader | None = None  # set while the stream is being received
        self._data = data
        self._history: History = data.history
        self._aof: AppendOnlyFile = data.aof
        self._membership = membership
        self._offset = 0  # what was last acknowledged on this connection
        self._due_ns = 0
        self._due = False  # whether the once-a-second acknowledgement is due
        self._wanted = trio.Event()  # wakes the background task (`run`) to send an ACK
        # True while the background task is in the middle of a write. Meanwhile send_now() must not
        # write to the socket.
        self._sending = False
        # The unsent part of an acknowledgement that send_now() could not send completely. The task
        # sends these bytes first.
        self._unsent = b""
        data.aof.writer.on_progress.append(self._report_sync)

    def attach(self, reader: MasterReader) -> None:
        """Begin to acknowledge the stream that ``reader`` executes."""
        self._reader, self._offset = reader, 0

    def detach(self) -> None:
        """Stop acknowledging, since the stream has ended."""
        self._reader = None

    def _report_sync(self) -> None:
        """Acknowledge a sync at once, because a client of the master may be waiting for it."""
        reader = self._reader
        if reader is None:
            return
        if reader.is_executing:
            reader.ack_requested = True
        else:
            self.send_now(reader.sock, True)

    def encode_ack(self, is_complete: bool = True) -> bytes:
        """Return a REPLCONF ACK request with the replica's offset.

        The request also has the offset that is synced to the append-only file (FACK). If
        ``is_complete`` is false, FACK is included only with ``appendfsync always``. With that
        policy, a member of the in-sync set acknowledges only what is on its disk.
        """
        has_offset = self._reader is not None
        aof = self._aof
        if aof.state != OFF or not aof.markers.is_saving:
            self._offset = self._history.offset
        else:
            aof.markers.saver.call_after_attempt(self.send_soon)
        argv = [b"REPLCONF", b"ACK", b"%d" % (self._offset if has_offset else -1)]
        lease = self._membership.lease
        is_always = aof.writer.syncs_each_write
        if is_complete:
            aof.writer.flush()
        logged = aof.durable_offset if is_complete or is_always else -1
        if logged >= 0:
            if is_always and lease != NO_LEASE:
                argv[2] = b"%d" % logged
            argv += [b"FACK", b"%d" % logged]
        if self._history.failures:
            argv += [b"FAILED", b"%d" % self._history.failures]  # Redis and Valkey ignore it
        if lease != NO_LEASE:
            if aof.is_syncing:
                argv += [FSYNC, b"%d" % aof.writer.durable_offset]
            if self._membership.has_disk_fault:
                argv += [DISK_FAULT, UNWRITTEN if aof.writer.write_error else b"1"]
            argv += [LEASE, b"%d" % lease]
        return encode_request(argv)

    def tick(self, now_ns: int) -> None:
        """Send the periodic acknowledgement once a second."""
        if now_ns < self._due_ns:
            return
        self._due_ns = now_ns + ACK_INTERVAL_NS
        sock = None if self._reader is None else self._reader.sock
        if sock is not None and self._aof.state != OFF:
            self.send_now(sock, True)  # waking the task would cost more than the write
        else:
            self._due = True
            self._wanted.set()

    def send_soon(self) -> None:
        """Send an acknowledgement, once the data received so far have been executed."""
        if self._reader is not None and self._reader.is_executing:
            self._reader.ack_requested = True
        else:
            self._wanted.set()

    def send_first_ack(self) -> None:
        """Send the first acknowledgement after a full resync.

        After a diskless transfer, the master starts the replication stream only when it has
        received this acknowledgement.
        """
        self._wanted.set()

    def end_chunk(self, sock: socket.socket | None, is_requested: bool) -> None:
        """Acknowledge a chunk of the stream, unless only the end of its sync is worth reporting."""
        aof = self._aof
        writer = aof.writer
        if writer.syncs_each_write:
            # The rest of a request is on its way, and would have to wait for a second sync.
            if is_requested or self._reader is None or not self._reader.unfinished:
                writer.request_sync()
            if not is_requested and aof.is_complete() and writer.durable != writer.logged:
                return
        self.send_now(sock, is_requested)

    def send_now(self, sock: socket.socket | None, is_complete: bool) -> None:
        """Send an acknowledgement at once if possible, or else have the background task send it."""
        if sock is None or self._sending or self._unsent:
            self._wanted.set()
            return
        data = self.encode_ack(is_complete)
        try:
            sent = sock.send(data)
        except OSError:
            # The background task retries, and handles a broken connection. It must send the same
            # bytes, because TLS requires that after an incomplete write.
            self._unsent = data
            self._wanted.set()
            return
        if sent < len(data):
            self._unsent = data[sent:]
            self._wanted.set()

    async def run(self, stream: trio.abc.Stream) -> None:
        """Send acknowledgements over one connection, until a write to it fails."""
        self._unsent = b""
        while True:
            await self._wanted.wait()
            self._wanted = trio.Event()
            due = self._due
            self._due = False
            data = self._unsent
            self._unsent = b""
            if self._reader is not None:
                if due:
                    self._data.restart_aof()  # retries if an earlier restart has failed
                data += self.encode_ack()
            elif due and self._data.is_loading:
                data += KEEPALIVE
            if data:
                self._sending = True
                try:
                    await stream.send_all(data)
                except trio.BrokenResourceError, trio.ClosedResourceError:
                    return  # the link detects the broken connection when it reads
                finally:
                    self._sending = False
