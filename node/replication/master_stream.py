"""Receives the master's stream while the link is up.

The event loop reads the stream (:mod:`.master_reader`), and a dedicated session executes it. It is
passed on unchanged to this server's backlog and replicas, and acknowledged (:mod:`.ack_sender`).

The offset is always the end of the last request that was executed completely. A transaction counts
only once all of it has been executed. So the link may break at any byte, and a partial resync
continues from the offset. While clients are paused (CLIENT PAUSE), the stream is paused too.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.replication.ack_sender import AckSender
from sentrio.node.replication.executor import StreamExecutor
from sentrio.node.replication.handshake import Continue, FullResync
from sentrio.node.replication.link_errors import Diverged, LinkError, LinkTimeout, ReadFailed
from sentrio.node.replication.link_input import TIMEOUT_RESOLUTION_NS, LinkInput
from sentrio.node.replication.master_reader import Halted, MasterReader
from sentrio.node.replication.stream import StreamError
from sentrio.node.server.acceptor import format_address
from sentrio.node.server.waiting import wait_for_script
from sentrio.node.system.network import limit_retransmit_interval, socket_of

if TYPE_CHECKING:
    from sentrio.node.client.address import Address
    from sentrio.node.engine.session import Session
    from sentrio.node.replication.link_socket import LinkSocket
    from sentrio.node.replication.master_side import MasterSide
    from sentrio.node.replication.replica_data import ReplicaData
    from sentrio.node.replication.sync.replica_side import SyncReplicaSide
    from sentrio.node.server.server import Server

PAUSE_POLL_SECONDS: Final = 0.01  # how often to check whether a client pause has ended


class MasterStream:
    """Executes the stream of one connection after another."""

    def __init__(
        self,
        server: Server,
        data: ReplicaData,
        master_side: MasterSide,
        membership: SyncReplicaSide,
    ) -> None:
        # Called with each SCRUB frame. A listener returns True if the local data differ.
        self.on_checksums: list[Callable[[list[bytes]], bool]] = []
        # The session that executes the stream. It is set if and only if the link is up.
        self.session: Session | None = None
        # When the link broke, in Unix seconds; 0 if the link is up or has never been up.
        self.down_since = 0
        self.input = LinkInput(
            server.engine, data.history, master_side, data.safeguard, self._restart_timeout
        )
        self.acks = AckSender(data, membership)
        self._server = server
        self._data = data
        self._membership = membership
        self._reader: MasterReader | None = None  # set only while there is a session
        self._halted = trio.Event()  # set when the reader stops on a pause or a failure
        self._timeout_scope = trio.CancelScope()  # covers the wait for `_halted`

    @property
    def unfinished(self) -> int:
        """The number of bytes received for an incomplete request or transaction."""
        return 0 if self._reader is None else self._reader.unfinished

    def open(self, sock: LinkSocket, master: Address, on_kill: Callable[[], None]) -> None:
        """Open the master's session. ``on_kill`` is called to disconnect it, as by CLIENT KILL."""
        engine = self._server.engine
        session = self.session = engine.open_session()
        session.from_master = True
        session.info.name = b"sentrio-master"
        session.db = engine.keyspace.databases[self._data.history.selected]
        session.socket.address = f"{master.host}:{master.port}".encode()
        inner = socket_of(sock.stream)
        if inner is not None:
            session.socket.fd = inner.fileno()
            session.socket.local_address = format_address(inner.getsockname())
        session.close = on_kill
        self.input.dirty = engine.keyspace.dirty
        self._server.warmup.has_synchronized = True
        self.down_since = 0

    def close(self) -> None:
        """Close the session, if any, and execute nothing more. The caller cancels :meth:`run`."""
        server = self._server
        session, self.session = self.session, None
        if session is None:
            return
        if self._reader is not None:
            self._reader.end()
            self._reader = None
        self.acks.detach()
        self.down_since = int(server.clock.wall())
        self._data.safeguard.note_disconnection()
        session.killed = True
        server.engine.close_session(session)
        server.log.notice("Connection with master lost.")
        server.log.notice("Caching the disconnected master state.")

    async def run(self, sock: LinkSocket, resync: Continue | FullResync, received: bytes) -> None:
        """Execute the stream, which begins with ``received``, until LinkError is raised."""
        shared = self._server.tls.to_masters.share_socket(sock.stream)
        if shared is not None:
            limit_retransmit_interval(shared)
        reader = self._reader = self._make_reader(shared, is_sentrio=bool(resync.lineage))
        try:
            if isinstance(resync, FullResync):
                self._data.restart_aof()
            self._membership.link_up()
            # A restart must know from which master the log is, before anything relies on that log.
            await self._membership.sync.file.saver.wait()
            await self._data.group.saver.wait()
            await trio.lowlevel.checkpoint_if_cancelled()
            self.acks.attach(reader)
            if isinstance(resync, FullResync):
                self.acks.send_first_ack()
            elif self._membership.is_linked:
                self.acks.send_soon()
            reader.acknowledges_all = self._membership.is_linked
            await self._read(reader, sock, received)
        finally:
            reader.end()
            reader.failure = None  # break the cycle between the reader and the traceback
            if shared is not None:
                # close() would not end the connection if a forked child has the descriptor too.
                with contextlib.suppress(OSError):
                    shared.shutdown(socket.SHUT_RDWR)
                shared.close()

    def _make_reader(self, shared: socket.socket | None, *, is_sentrio: bool) -> MasterReader:
        assert self.session is not None
        data = self._data
        executor = StreamExecutor(
            self._server.engine,
            self.session,
            data.aof.end,
            data.count_failure,
            self._compare,
            # Other products may send commands that depend on when they run.
            log_verbatim=data.aof.append_stream if is_sentrio else None,
        )
        return MasterReader(
            self._server.loop,
            executor,
            shared,
            self.input.note_read,
            partial(self.input.pass_on, executor),
            on_halt=self._note_halt,
            on_getack=self.acks.end_chunk,
            on_frame=self._membership.receive,
        )

    async def _read(self, reader: MasterReader, sock: LinkSocket, received: bytes) -> None:
        try:
            while True:
                await trio.lowlevel.checkpoint_if_cancelled()  # any step may have closed the link
                await wait_for_script(self._server.engine)
                if reader.must_wait:
                    await trio.sleep(PAUSE_POLL_SECONDS)
                elif received:
                    reader.take(received)
                    received = b""
                elif reader.sock is None:
                    received = await sock.receive(reader.read_size)
                else:
                    await self._read_in_event_loop(reader)
        except Halted:
            if not self._data.resumable:  # for example, the master's checksums did not match
                raise Diverged("The data differ from the master's.") from None
            raise Diverged("A command of the master has failed.") from None
        except StreamError as error:
            raise LinkError(f"Protocol error from the master: {error}") from None
        except EOFError:
            raise ReadFailed("connection lost") from None
        except OSError as error:
            raise ReadFailed(error.strerror or str(error)) from None

    async def _read_in_event_loop(self, reader: MasterReader) -> None:
        """Return at the next pause. Raises LinkTimeout, or the reader's failure."""
        self._halted = trio.Event()
        reader.begin()
        with trio.CancelScope() as self._timeout_scope:
            self._restart_timeout()
            await self._halted.wait()
        if self._timeout_scope.cancelled_caught:
            raise LinkTimeout
        if reader.failure is not None:
            raise reader.failure

    def _note_halt(self) -> None:
        self._halted.set()

    def _restart_timeout(self) -> None:
        seconds = self._server.config.integer("repl-timeout")
        self._timeout_scope.deadline = trio.current_time() + seconds + TIMEOUT_RESOLUTION_NS / 1e9

    def _compare(self, frame: list[bytes]) -> bool:
        differs = any(compare(frame) for compare in self.on_checksums)
        if differs:
            self._data.count_failure()
            self._data.forget_history()
        return differs
