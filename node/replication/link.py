"""The link to this server's master: connects, synchronizes, and executes the stream.

A link has one of these states, which ROLE reports:

- ``none``: there is no master.
- ``connect``: disconnected. After a working link has broken, the next attempt starts at once.
  Otherwise it starts 0.1 seconds after the previous attempt began. Each failure doubles this delay,
  up to a second.
- ``connecting``, ``handshake``: an attempt is in progress (:mod:`.handshake`).
- ``sync``: a full resync is in progress (:mod:`.transfer`).
- ``connected``: the event loop reads the stream (:mod:`.master_reader`), and a dedicated session
  executes it. The stream is passed on unchanged to this server's backlog and replicas.

The offset is always the end of the last request that was executed completely. A transaction counts
only once all of it has been executed. So the link may break at any byte, and a partial resync
continues from the offset. While clients are paused (CLIENT PAUSE), the stream is paused too.

If a command of the master fails here, the data probably differ. With ``propagation-error-behavior
resync``, the connection is then closed, and a full resync is requested after a backoff. The backoff
doubles each time, since a command that this server does not know may soon arrive again.

A replica with changes that its master lacks truncates its log, and reloads (:mod:`.divergence`).
A resync is refused if the master has restarted without this replica's data (:mod:`.safeguard`).

The replica acknowledges its offset once a second, and on request (:mod:`.ack_sender`). If the
master sends nothing for ``repl-timeout`` seconds, the connection is closed.

Behaviour follows ``replicationCron``, ``syncWithMaster``, ``replicationHandleMasterDisconnection``
and ``processMultibulkBuffer`` in Redis 7.2.
"""

from __future__ import annotations

import contextlib
import socket
import traceback
from collections.abc import Awaitable, Callable
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.client.errors import InvalidReply
from sentrio.node.client.lines import LineReader
from sentrio.node.config.logins import find_login
from sentrio.node.config.syntax import encode
from sentrio.node.engine.information import Fields
from sentrio.node.engine.session import Session
from sentrio.node.persistence.aof import OFF
from sentrio.node.persistence.lineage import Position
from sentrio.node.replication.ack_sender import AckSender
from sentrio.node.replication.divergence import LogSummary, describe_truncation, summarize
from sentrio.node.replication.executor import RESYNC, StreamExecutor, propagation_error_behavior
from sentrio.node.replication.failover import DENIED, REJECTED, UNWRITABLE
from sentrio.node.replication.handshake import (
    Continue,
    FullResync,
    HandshakeFailure,
    Outcome,
    ReplicaHandshake,
    ReplicaInfo,
    Truncate,
)
from sentrio.node.replication.link_input import LinkInput
from sentrio.node.replication.master_reader import READ_BYTES, Halted, MasterReader
from sentrio.node.replication.stream import StreamError
from sentrio.node.replication.transfer import Transfer, TransferError
from sentrio.node.server.event_loop import format_address
from sentrio.node.server.server import LoadFailed
from sentrio.node.server.waiting import wait_for_script
from sentrio.node.system.network import (
    CONNECT_TIMEOUT_SECONDS,
    describe_failure,
    limit_retransmit_interval,
    socket_of,
)

if TYPE_CHECKING:
    from sentrio.node.persistence.aof import AppendOnlyFile
    from sentrio.node.persistence.child import ForkChild
    from sentrio.node.persistence.loading import Loading
    from sentrio.node.replication.failover import Failover
    from sentrio.node.replication.history import History
    from sentrio.node.replication.master_side import MasterSide
    from sentrio.node.replication.safeguard import Safeguard
    from sentrio.node.replication.sync.replica_side import SyncReplicaSide
    from sentrio.node.server.server import Server

# The version that this replica announces to its master. A Valkey master chooses its snapshot format
# by this version, and refuses to send hashes with expiring fields to an older replica. Redis
# ignores the version.
READABLE_VERSION: Final = b"9.0.0"
NONE: Final = "none"
CONNECT: Final = "connect"
CONNECTING: Final = "connecting"
HANDSHAKE: Final = "handshake"
SYNC: Final = "sync"
CONNECTED: Final = "connected"

# The initial and the maximum time between the starts of two connection attempts. Redis always uses
# the maximum.
MIN_RETRY_DELAY_SECONDS: Final = 0.1
MAX_RETRY_DELAY_SECONDS: Final = 1.0
# The initial and the maximum delay between a failed command and the full resync that follows. The
# delay is reset after RESYNC_DELAY_RESET_SECONDS without such a failure.
MIN_RESYNC_DELAY_SECONDS: Final = 1.0
MAX_RESYNC_DELAY_SECONDS: Final = 300.0
RESYNC_DELAY_RESET_SECONDS: Final = 3600.0
PAUSE_POLL_SECONDS: Final = 0.01  # how often to check whether a client pause has ended
MAX_LINE_BYTES: Final = 64 * 1024  # the maximum length of a reply during the handshake


class LinkLost(Exception):
    """The connection to the master has failed. The message says why."""


class WriteFailed(LinkLost):
    """The connection has failed while writing."""


class Diverged(LinkLost):
    """The connection was closed because the replica's data probably differ from the master's."""


class ResyncRefused(Exception):
    """The resync has been refused since the master lacks data; the reason has been logged."""


class MasterLink:
    """The link to the current master, if there is one."""

    def __init__(
        self,
        server: Server,
        history: History,
        master_side: MasterSide,
        failover: Failover,
        aof: AppendOnlyFile,
        loader: Loading,
        child: ForkChild,
        safeguard: Safeguard,
        membership: SyncReplicaSide,
    ) -> None:
        # The master's address; empty and 0 if there is no master.
        self.host = ""
        self.port = 0
        self.node_id = ""  # the master's ID in the cluster; empty outside of one
        self.safeguard = safeguard
        # The link's state. It is NONE if and only if `host` is empty.
        self.state = NONE
        # The session that executes the stream. It is set if and only if the state is CONNECTED.
        self.session: Session | None = None
        # When the link broke, in Unix seconds; 0 if the link is up or has never been up.
        self.down_since = 0
        # True if the data matches the current replication ID and offset, so that a partial resync
        # may be requested.
        self.resumable = False
        self.input = LinkInput(server.engine, history, master_side, safeguard, self.restart_timeout)
        # A callback that gets each SCRUB frame, and returns whether the local data differ.
        self.compare: Callable[[list[bytes]], bool] = lambda _: False
        self._server = server
        self._engine = server.engine
        self._config = server.config
        self._log = server.log
        self._clock = server.clock
        self._history = history
        self._master_side = master_side
        self._failover = failover
        self._aof = aof
        self._loader = loader
        self._child = child
        self._membership = membership
        self._truncate_at = -1  # the offset to return to before the next attempt; -1: none
        self._reload_scope = trio.CancelScope()
        # The full resync that the current connection began with, if any.
        self._transfer: Transfer | None = None
        # The executor and the reader are set and reset together with `session`.
        self._executor: StreamExecutor | None = None
        self.reader: MasterReader | None = None
        self._ack_sender = AckSender(self, history, aof, membership)
        # Set when the link's task should check whether a connection attempt is due.
        self._wake = trio.Event()
        self._scope = trio.CancelScope()  # covers the whole current connection
        self._timeout_scope = trio.CancelScope()  # cancelled when `repl-timeout` expires
        self._retry_at = -inf  # earliest start of the next attempt, in trio's time
        # The delay in seconds that follows the next connection attempt. Each attempt doubles it.
        self._retry_after = MIN_RETRY_DELAY_SECONDS
        # How long to wait before a full resync, the next time that a command of the master fails.
        self._resync_delay = MIN_RESYNC_DELAY_SECONDS
        self._failed_at = -inf  # when a command of the master last failed, in trio's time
        self._reader_halted = trio.Event()  # set when the reader stops on a pause or a failure

    # Querying the link's state.

    @property
    def position(self) -> int:
        """The offset to acknowledge while the stream is received, else -1."""
        return self._history.offset if self.session is not None else -1

    @property
    def connected(self) -> bool:
        """Return whether the stream is being received."""
        return self.state == CONNECTED

    @property
    def silence_ms(self) -> int:
        """Milliseconds since the master last sent data, or since the link broke."""
        if self.connected:
            return (self._clock.monotonic_ns() - self.input.last_read_ns) // 1_000_000
        return int((self._clock.wall() - self.down_since) * 1000)

    def fields(self) -> Fields:
        """Return the link's fields of INFO."""
        config = self._config
        offset = self._history.offset if self.session or self.resumable else 1
        read = offset
        if self._executor is not None:
            read += self._executor.unfinished
        now_ns = self._clock.monotonic_ns()
        silence = (now_ns - self.input.last_read_ns) // 1_000_000_000
        fields: Fields = [
            ("master_host", self.host),
            ("master_port", self.port),
            ("master_link_status", "up" if self.connected else "down"),
            ("master_last_io_seconds_ago", silence if self.session is not None else -1),
            ("master_sync_in_progress", int(self.state == SYNC)),
            ("slave_read_repl_offset", read),
            ("slave_repl_offset", offset),
        ]
        transfer = self._transfer
        if self.state == SYNC and transfer is not None:
            received = transfer.payload.received
            total = 0 if transfer.payload.streamed else transfer.payload.length
            fields += [
                ("master_sync_total_bytes", total),
                ("master_sync_read_bytes", received),
                ("master_sync_left_bytes", total - received),
                ("master_sync_perc", received * 100 / total if total > 0 else 0.0),
                ("master_sync_last_io_seconds_ago", silence),
            ]
        if not self.connected:
            down = int(self._clock.wall()) - self.down_since
            fields.append(("master_link_down_since_seconds", down if self.down_since else -1))
        if self.safeguard.is_refusing:
            fields.append(("master_lacks_history", 1))
        # Report priority 0 if this replica must not be promoted, because sentinels never promote a
        # replica of that priority. A replica that has never been connected keeps its priority,
        # because sentinels recognize that case by master_link_down_since_seconds being -1.
        is_unfit = (
            self._history.failures
            or (self._history.lacks_data and self.down_since)
            or not self._membership.sync.may_be_promoted
        )
        return [
            *fields,
            ("slave_failed_commands", self._history.failures),
            ("slave_priority", 0 if is_unfit else config.integer("replica-priority")),
            ("slave_read_only", int(config.boolean("replica-read-only"))),
            ("replica_announced", int(config.boolean("replica-announced"))),
        ]

    # Controlling the link.

    def follow(self, host: str, port: int, node_id: str) -> None:
        """Connect to the master at this address, and disconnect from any previous master.

        A partial resync is tried first if the data matches a replication ID and offset.
        """
        self._end()
        if not self.host:
            self.resumable = True
        self.host = host
        self.port = port
        self.node_id = node_id
        self.state = CONNECT
        self._reconnect_now()

    def leave(self) -> None:
        """Disconnect from the master, and stop following any master."""
        self._end()
        self._reload_scope.cancel()
        self.abandon_data()
        self._history.lacks_data = False
        self.host = ""
        self.port = 0
        self.node_id = ""
        self.state = NONE
        self.down_since = 0
        self._history.failures = 0
        self.restart_aof()

    def reconnect(self) -> None:
        """Close the connection, if there is one, and reconnect as soon as that is allowed."""
        if self.state not in (NONE, CONNECT):
            self._end()
            self.state = CONNECT
            self._reconnect_now()

    def acknowledge(self) -> None:
        """Send the offset to the master, once the data received so far have been executed."""
        if self.reader is not None and self.reader.is_executing:
            self.reader.ack_requested = True
        else:
            self._ack_sender.send_soon()

    def tick(self, now_ns: int) -> None:
        """Wake the task that reconnects, or send the periodic acknowledgement if it is due."""
        if self.state == CONNECT:
            self._wake.set()
        elif self.state != NONE:
            self._ack_sender.tick(now_ns, None if self.reader is None else self.reader.sock)

    def _handle_loss(self) -> None:
        """Reconnect at once, since a working link has broken."""
        self._end()
        self.state = CONNECT
        self._reconnect_now()
        self._log.notice(f"Reconnecting to MASTER {self.host}:{self.port}")

    def _reconnect_now(self) -> None:
        """Start an attempt at once, and reset the delay between attempts."""
        self._retry_at = -inf
        self._retry_after = MIN_RETRY_DELAY_SECONDS
        self._wake.set()

    def _end(self) -> None:
        """Close the connection, whatever its state. The caller sets the new state."""
        self._scope.cancel()
        session = self.session
        if session is not None:
            self.session = None
            self._executor = None
            if self.reader is not None:
                self.reader.end()
                self.reader = None
            self.down_since = int(self._clock.wall())
            self.safeguard.note_disconnection()
            session.killed = True
            self._engine.close_session(session)
            self._log.notice("Connection with master lost.")
            self._log.notice("Caching the disconnected master state.")
        self._membership.link_down()

    # The link's task, which connects and reads the stream.

    async def run(self) -> None:
        """Connect, and reconnect, until the server ends."""
        while True:
            while not self._is_due():
                self._wake = trio.Event()
                await self._wake.wait()
            with trio.CancelScope() as self._scope:
                await self._connect(self.host, self.port)
            if self._truncate_at >= 0:
                await self._truncate_and_reload()

    def _is_due(self) -> bool:
        if self.state != CONNECT or self._server.loading or self._membership.sync.is_fenced:
            return False
        return trio.current_time() >= self._retry_at

    async def _connect(self, host: str, port: int) -> None:
        """Try once to connect to the master. On success, serve the connection until it breaks."""
        config = self._config
        log = self._log
        scope = self._scope
        log.notice(f"Connecting to MASTER {host}:{port}")
        self._retry_at = trio.current_time() + self._retry_after
        self._retry_after = min(2 * self._retry_after, MAX_RETRY_DELAY_SECONDS)
        self.state = CONNECTING
        log.notice("MASTER <-> REPLICA sync started")
        try:
            with trio.fail_after(config.integer("repl-timeout")):
                stream = await self._server.tls.to_masters.connect(
                    host, port, config.text("bind-source-addr"), CONNECT_TIMEOUT_SECONDS
                )
        except (TimeoutError, trio.TooSlowError):
            log.warning("Timeout connecting to the MASTER...")
            self._fail(scope)
            return
        except OSError as error:
            log.warning(f"Error condition on socket for SYNC: {describe_failure(error)}")
            self._fail(scope)
            return
        delay = 0.0
        try:
            with trio.CancelScope(deadline=self._deadline()) as self._timeout_scope:
                await self._serve_connection(stream)
            if self._timeout_scope.cancelled_caught:
                log.warning(self._describe_timeout())
        except Diverged as error:
            delay = self._next_resync_delay()
            log.warning(f"{error} Full resync in {delay:.0f} s.")
        except LinkLost as error:
            log.warning(str(error))
        except TransferError:
            pass  # the transfer has already logged the error
        except ResyncRefused:
            # Reset the link's downtime. This replica has newer data than its master, so sentinels
            # must not consider it too stale for promotion.
            self.down_since = int(self._clock.wall())
        except Exception:
            # Retry, and keep serving clients: the next attempt may succeed.
            self._engine.statistics.unexpected += 1
            log.unexpected_error("the link to the master", traceback.format_exc())
        finally:
            await trio.aclose_forcefully(stream)
            self._transfer = None
            self._fail(scope, delay)

    def _next_resync_delay(self) -> float:
        """Return the backoff in seconds after a failed command, and double it for next time."""
        now = trio.current_time()
        delay = (
            self._resync_delay
            if now - self._failed_at < RESYNC_DELAY_RESET_SECONDS
            else MIN_RESYNC_DELAY_SECONDS
        )
        self._failed_at = now
        self._resync_delay = min(2 * delay, MAX_RESYNC_DELAY_SECONDS)
        return delay

    def _fail(self, scope: trio.CancelScope, delay: float = 0.0) -> None:
        """Schedule the next connection attempt, unless the connection was closed on purpose.

        ``delay`` postpones the attempt by that many seconds. It is used after a command of the
        master has failed on this replica.
        """
        if scope is not self._scope or scope.cancel_called:
            return
        if trio.current_effective_deadline() == -inf:
            return  # the server is shutting down
        if self.session is not None:
            self._handle_loss()
            if delay:
                self._retry_at = trio.current_time() + delay
            return
        if self.state == SYNC:
            self._log.notice(f"Reconnecting to MASTER {self.host}:{self.port} after failure")
        self.state = CONNECT
        self._membership.link_down()

    @property
    def loading(self) -> bool:
        """Whether the master's snapshot is loading. Nothing is read from the master meanwhile."""
        return self._transfer is not None and self._transfer.loading

    def restart_timeout(self) -> None:
        """Restart the ``repl-timeout`` timer, which closes the link if the master stays silent."""
        self._timeout_scope.deadline = self._deadline()

    def _deadline(self) -> float:
        return trio.current_time() + self._config.integer("repl-timeout")

    def _describe_timeout(self) -> str:
        if self.state == CONNECTED:
            return "MASTER timeout: no data nor PING received..."
        if self.state == SYNC:
            return (
                "Timeout receiving bulk data from MASTER... If the problem persists try to set "
                "the 'repl-timeout' parameter in redis.conf to a larger value."
            )
        return "Timeout connecting to the MASTER..."

    async def _receive(self, stream: trio.abc.Stream, size: int = READ_BYTES) -> bytes:
        """Return the next data from the master. Raises LinkLost."""
        try:
            data = bytes(await stream.receive_some(size))
        except trio.BrokenResourceError as error:
            cause = error.__cause__
            text = cause.strerror if isinstance(cause, OSError) else None
            raise LinkLost(self._describe_loss(text or str(error))) from None
        if not data:
            raise LinkLost(self._describe_loss("connection lost"))
        await _exit_if_cancelled()
        self.input.note_read(len(data) if self.state in (SYNC, CONNECTED) else 0)
        return data

    def _describe_loss(self, reason: str) -> str:
        if self.state == CONNECTED:
            return f"Connection with master broken: {reason}"
        if self.state == SYNC:
            return f"I/O error trying to sync with MASTER: {reason}"
        return f"Failed to read response from the server: {reason}"

    async def _serve_connection(self, stream: trio.abc.Stream) -> None:
        """Serve one connection until it breaks. Raises LinkLost, ResyncRefused, TransferError."""
        await _exit_if_cancelled()
        self.state = HANDSHAKE
        self._log.notice("Non blocking connect for SYNC fired the event.")
        outcome, rest = await self._handshake(stream)
        if isinstance(outcome, Truncate):
            await self._prepare_truncation(outcome.offset)
            return
        failure: LinkLost | TransferError | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._ack_sender.run, stream)
            try:
                await self._synchronize(stream, outcome, rest)
            except (LinkLost, TransferError) as error:
                failure = error
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure

    async def _handshake(self, stream: trio.abc.Stream) -> tuple[Outcome, bytes]:
        """Perform the handshake. Return its outcome, and the data that arrived after it.

        During a failover, the handshake asks the other server to take over, and the outcome
        completes or aborts the failover. Raises LinkLost and ResyncRefused.
        """
        history = self._history
        failover = self._failover
        if self._membership.is_damaged:
            self._forget_history()
        if self._history.failures and propagation_error_behavior(self._config) == RESYNC:
            self._forget_history()
        info = self._replica_info()
        if self.resumable:
            history.open_backlog(self._config.integer("repl-backlog-size"))
            handshake = ReplicaHandshake(info, history.id, history.offset, failover.in_progress)
        else:
            handshake = ReplicaHandshake(info, failover=failover.in_progress)
        try:
            rest = await self._exchange(stream, handshake)
        except LinkLost as error:
            if failover.in_progress and handshake.is_denied:
                failover.abort(DENIED)
            elif failover.in_progress and handshake.psync_sent:
                failover.abort(UNWRITABLE if isinstance(error, WriteFailed) else REJECTED)
            raise
        outcome = handshake.outcome
        assert outcome is not None
        if not self.safeguard.accepts(handshake):
            raise ResyncRefused
        is_admitted = self._membership.admit(handshake.record)
        if failover.in_progress:
            failover.succeed()
        if not is_admitted:
            raise LinkLost("The server is not the recorded master of this replica's shard.")
        await _exit_if_cancelled()
        return outcome, rest

    async def _exchange(self, stream: trio.abc.Stream, handshake: ReplicaHandshake) -> bytes:
        """Exchange requests and replies until the handshake has an outcome.

        Return the data that arrived after the last reply. Raises LinkLost.
        """
        await self._send(stream, handshake.begin())
        reader = LineReader(MAX_LINE_BYTES)
        while True:
            try:
                line = reader.read()
            except InvalidReply as error:
                raise LinkLost(f"Failed to read response from the server: {error}") from None
            if line is None:
                reader.feed(await self._receive(stream))
                continue
            send_now = handshake.receive(line)
            for log_line in handshake.log_lines:
                self._log.notice(log_line)
            handshake.log_lines = []
            if send_now:
                await self._send(stream, send_now)
            if handshake.outcome is not None:
                if isinstance(handshake.outcome, HandshakeFailure):
                    raise LinkLost(handshake.outcome.text)
                return reader.unread

    def _replica_info(self) -> ReplicaInfo:
        config = self._config
        port = config.integer("port")
        if config.boolean("tls-replication") and config.integer("tls-port"):
            port = config.integer("tls-port")
        port = config.integer("replica-announce-port") or port
        login = find_login(config)
        return ReplicaInfo(
            port,
            READABLE_VERSION,
            config.raw_bytes("replica-announce-ip"),
            encode(login.user),
            encode(login.password),
            self.node_id.encode(),
            b"" if self._engine.cluster is None else self._engine.cluster.node_id.encode(),
            self.safeguard.make_claim(),
            self._membership.introduce(self._failover.in_progress),
            compares=True,
            log=self._summarize_log() if config.boolean("appendonly") else None,
        )

    def _summarize_log(self) -> LogSummary:
        aof = self._aof
        aof.writer.annotate()
        if not self.resumable:
            return LogSummary()
        return summarize(self._history.lineage, aof.stream_start, aof.stream.base_offset)

    async def _send(self, stream: trio.abc.Stream, data: bytes) -> None:
        try:
            await stream.send_all(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise WriteFailed("Failed to write to the master: connection lost") from None
        await _exit_if_cancelled()

    async def _synchronize(self, stream: trio.abc.Stream, outcome: Outcome, rest: bytes) -> None:
        """Synchronize as agreed in the handshake, then execute the stream until the link breaks."""
        log = self._log
        if isinstance(outcome, FullResync):
            rest = await self._full_resync(stream, outcome, rest)
            log.notice("MASTER <-> REPLICA sync: Finished with success")
        else:
            assert isinstance(outcome, Continue)
            self._continue(outcome.id)
            self._history.inherit(outcome.lineage)
            log.notice("MASTER <-> REPLICA sync: Master accepted a Partial Resynchronization.")
        self._history.lacks_data = False
        session = self._open_session(stream)
        executor = self._executor = StreamExecutor(
            self._engine, session, self._aof.end, self._count_failure, self._compare
        )
        if outcome.lineage:  # other products may send commands that depend on when they run
            executor.log_verbatim = self._aof.append_stream
        if isinstance(outcome, FullResync):
            self._ack_sender.send_first_ack()
            self.restart_aof()
        self._membership.link_up()
        await self._apply_stream(stream, executor, rest)

    async def _apply_stream(
        self, stream: trio.abc.Stream, executor: StreamExecutor, rest: bytes
    ) -> None:
        """Execute the stream until the link breaks; ``rest`` is what has already been received.

        Ends only by an exception, which is LinkLost unless there is a bug.
        """
        sock = self._server.tls.to_masters.share_socket(stream)
        if sock is not None:
            limit_retransmit_interval(sock)
        reader = self.reader = MasterReader(
            self._server.loop,
            executor,
            sock,
            self.input.note_read,
            partial(self.input.pass_on, executor),
            on_halt=self._on_reader_halt,
            on_getack=self._ack_sender.send_now,
            on_frame=self._membership.receive,
        )
        reader.acknowledges_all = self._membership.is_linked
        try:
            while True:
                while reader.must_wait:
                    # The master must not time out while this replica reads nothing.
                    self._timeout_scope.deadline = inf
                    await wait_for_script(self._engine)
                    if reader.must_wait:
                        await trio.sleep(PAUSE_POLL_SECONDS)
                    self.restart_timeout()
                if self.session is not executor.session:
                    raise LinkLost("Connection with master closed")
                if rest:
                    reader.take(rest)
                    rest = b""
                if sock is None:
                    rest = await self._receive(stream, reader.read_size)
                else:
                    self._reader_halted = trio.Event()
                    reader.begin()
                    await self._reader_halted.wait()
                    if reader.failure is not None:
                        raise reader.failure
        except Halted:
            if not self.resumable:  # for example, the master's checksums (SCRUB) did not match
                raise Diverged("The data differ from the master's.") from None
            raise Diverged("A command of the master has failed.") from None
        except StreamError as error:
            raise LinkLost(f"Protocol error from the master: {error}") from None
        except EOFError:
            raise LinkLost(self._describe_loss("connection lost")) from None
        except OSError as error:
            raise LinkLost(self._describe_loss(error.strerror or str(error))) from None
        finally:
            reader.end()
            reader.failure = None  # break the cycle between the reader and the traceback
            if sock is not None:
                # close() would not end the connection if a forked child has the descriptor too.
                with contextlib.suppress(OSError):
                    sock.shutdown(socket.SHUT_RDWR)
                sock.close()

    def _on_reader_halt(self) -> None:
        self._reader_halted.set()

    def restart_aof(self) -> None:
        """Restart the append-only file, if a resync has left it stopped."""
        if self._config.boolean("appendonly") and self._aof.state == OFF:
            self._log.notice("MASTER <-> REPLICA sync: Starting AOF with a successful sync")
            self._aof.start()

    async def _prepare_truncation(self, offset: int) -> None:
        """Stop using the data, which have changes that the master lacks. Raises LinkLost."""
        await wait_for_script(self._engine)
        if not self._aof.holds(offset):
            self._forget_history()
            raise LinkLost("A full resync is needed: the append-only file cannot be truncated.")
        self._log.notice(describe_truncation(self._history.offset, offset))
        self._membership.discard_data()
        self._aof.stop()
        self.abandon_data()
        self._master_side.disconnect_all()
        self._loader.enter()
        self._truncate_at = offset
        self._reload_scope = trio.CancelScope()

    async def _truncate_and_reload(self) -> None:
        """Truncate the log and load it again. If that fails, a full resync follows.

        The files are useful with any master of the shard, so only a promotion cancels this work.
        """
        offset, self._truncate_at = self._truncate_at, -1
        with self._reload_scope:
            try:
                await self._aof.stream.truncate(offset)
                await self._loader.clear()
                await self._aof.reload()
            except (OSError, ValueError, LoadFailed) as error:
                self._log.warning(
                    f"A full resync is needed: truncating the log has failed. {error}"
                )
                self.abandon_data()
        if self._reload_scope.cancel_called or self._aof.state == OFF:
            if self._aof.state != OFF:
                self._aof.stop()
            await self._loader.clear()
            self._history.start_new_history()
        self._loader.leave()
        if not self.host:
            self.restart_aof()
        self._reconnect_now()

    async def _full_resync(
        self, stream: trio.abc.Stream, outcome: FullResync, rest: bytes
    ) -> bytes:
        """Perform a full resync; return the part of the stream received after the snapshot."""
        self.state = SYNC
        self._membership.discard_data()
        self._ack_sender.is_pre_psync = not outcome.id

        async def receive() -> bytes:
            return await self._receive(stream)

        transfer = self._transfer = self.make_transfer(outcome, receive)
        await transfer.run(rest)
        self.safeguard.protect(Position(outcome.id, outcome.offset))
        self.resumable = bool(outcome.id)
        return transfer.rest

    def make_transfer(
        self, outcome: FullResync, receive: Callable[[], Awaitable[bytes]]
    ) -> Transfer:
        """Return a transfer that replaces the data with the snapshot that ``receive`` yields."""
        return Transfer(
            self._server,
            self._history,
            self._master_side,
            self._loader,
            self._child,
            self._aof,
            outcome,
            receive,
            self.abandon_data,
        )

    def note_own_change(self) -> None:
        """Note that a client has written to this replica."""
        self._history.has_own_changes = True

    def _count_failure(self) -> None:
        self._history.failures += 1
        self._membership.diverge()

    def abandon_data(self) -> None:
        """Note that the data will no longer be a copy of the master's."""
        self._forget_history()
        self.safeguard.release()
        self._history.lacks_data = True
        self._history.has_own_changes = False

    def _compare(self, frame: list[bytes]) -> bool:
        differs = self.compare(frame)
        if differs:
            self._count_failure()
            self._forget_history()
        return differs

    def _forget_history(self) -> None:
        """Rule out a partial resync, because the data will not match the replication offset."""
        if self.resumable:
            self._log.notice("Discarding previously cached master state.")
        self.resumable = False

    def _continue(self, id: bytes) -> None:
        """Resume the stream after a partial resync. Adopt ``id`` if the master's ID has changed."""
        history = self._history
        self._ack_sender.is_pre_psync = False
        # The safeguard refuses resyncs that would lose data, so it needs the offset of the last
        # change to the data. A former master has not tracked that, and passes its current offset.
        safeguard = self.safeguard
        safeguard.protect(Position(id, safeguard.offset if safeguard.id else history.offset))
        if id != history.id:
            history.rename(id)
            self._log.notice(f"Master replication ID changed to {id.decode()}")
            # This server's replicas learn the new ID when they reconnect.
            self._master_side.disconnect_all()

    def _open_session(self, stream: trio.abc.Stream) -> Session:
        """Open the session that executes the stream: the link is up."""
        engine = self._engine
        session = self.session = engine.open_session()
        session.from_master = True
        session.db = engine.keyspace.databases[self._history.selected]
        session.socket.address = f"{self.host}:{self.port}".encode()
        sock = socket_of(stream)
        if sock is not None:
            session.socket.fd = sock.fileno()
            session.socket.local_address = format_address(sock.getsockname())
        session.close = self._handle_loss
        self.input.dirty = engine.keyspace.dirty
        self.state = CONNECTED
        self._server.warmup.has_synchronized = True
        self.down_since = 0
        return session


async def _exit_if_cancelled() -> None:
    """Raise Cancelled if the link was closed while this task was waiting to be scheduled.

    The server may be a master by now, so the data received must not be used.
    """
    await trio.lowlevel.checkpoint_if_cancelled()
