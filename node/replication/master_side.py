"""The master's side of replication: accepts replicas, and synchronizes them.

A replica that can resync partially is fed from the log at once (:mod:`.feed`). Any other
replica gets a snapshot first (:mod:`.synchronizer`). The output limit bounds all data queued for a
replica, including the data that the backlog keeps only for that replica. A replica that is silent
for ``repl-timeout`` seconds is disconnected.

A replica that has replicas of its own uses this code, too. Behaviour and log lines follow
replication.c of Redis 7.2 (``syncCommand``, ``masterTryPartialResync``, ``replconfCommand``,
``replicationCron``).
"""

# Compiled by mypyc.
from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.acl.control import SERVERS
from sentrio.node.consensus.codec import decode, encode
from sentrio.node.engine.arguments import SYNTAX_ERROR, bounded_integer, cut_at_nul, integer
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.information import Fields
from sentrio.node.engine.session import (
    CLASS_REPLICA,
    GATE_NO_KEYSPACE,
    GATE_REPLY,
    REPLY_NEVER,
    Session,
)
from sentrio.node.persistence.lineage import (
    Position,
    format_lineage,
)
from sentrio.node.persistence.loading import LOADING_ERROR
from sentrio.node.protocol import refusals
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import NO_REPLY, OK, Reply, ReplyError, Status, encode_request
from sentrio.node.protocol.words import split_words
from sentrio.node.rdb.dialects import FOR_ANY
from sentrio.node.replication.acknowledgements import Acknowledgements
from sentrio.node.replication.archive_status import ArchiveStatus
from sentrio.node.replication.claim import CLAIM_SYNTAX, parse_claim
from sentrio.node.replication.disk_feed import DiskFeed
from sentrio.node.replication.divergence import LINEAGE, LogSummary, Verdict, compare
from sentrio.node.replication.feed import MAX_LAG_BYTES, UNLIMITED, Feed
from sentrio.node.replication.replica import (
    ONLINE,
    STATE_NAMES,
    UNKNOWN,
    WAIT_BGSAVE_END,
    WAIT_BGSAVE_START,
    Replica,
)
from sentrio.node.replication.stream import KEEPALIVE
from sentrio.node.replication.sync.introduction import OPTION
from sentrio.node.replication.sync.master_side import SyncMasterSide
from sentrio.node.replication.synchronizer import Synchronizer
from sentrio.node.server.barriers import BARRIER_REPLICAS
from sentrio.node.services.clients.description import describe
from sentrio.node.system.escaping import escape_text
from sentrio.node.system.network import limit_retransmit_interval

if TYPE_CHECKING:
    from sentrio.node.persistence.aof import AppendOnlyFile
    from sentrio.node.persistence.snapshots import Snapshots
    from sentrio.node.replication.control import ReplicationControl
    from sentrio.node.replication.group import ReplicationGroup
    from sentrio.node.replication.history import History
    from sentrio.node.replication.restart import Restart
    from sentrio.node.replication.role import Role
    from sentrio.node.replication.sync.component import SyncReplication
    from sentrio.node.server.server import Server
    from sentrio.node.services.clients.pause import Pause
    from sentrio.node.snapshot.scheduler import SnapshotScheduler

GROUP: Final = Group("server")

SECOND_NS: Final = 1_000_000_000
MAX_ADDRESS_BYTES: Final = 255  # the limit for REPLCONF ip-address
NODE_ID_LENGTH: Final = 40
MAX_ARCHIVE_ERROR_BYTES: Final = 1024
MAX_ARCHIVE_AGE_MS: Final = 1 << 42
MAX_RESTORE_MEMORY_BYTES: Final = 1 << 60

PING: Final = encode_request([b"PING"])

NO_LINK: Final = b"NOMASTERLINK Can't SYNC while not connected with my master"
PENDING_OUTPUT: Final = b"ERR SYNC and PSYNC are invalid with pending output"
NEEDS_MARK: Final = b"ERR Filtered replica requires EOF capability"


class MasterSide(Component):
    """Serves the replicas of this server, whether it is a master or a replica itself."""

    follows_load = True

    def __init__(
        self,
        server: Server,
        role: Role,
        history: History,
        feed: Feed,
        aof: AppendOnlyFile,
        scheduler: SnapshotScheduler,
        snapshots: Snapshots,
        pause: Pause,
        restart: Restart,
        group: ReplicationGroup,
        sync: SyncReplication,
        control: ReplicationControl,
    ) -> None:
        super().__init__(server.engine)
        self._server = server
        self._role = role
        self._history = history
        self._config = server.config
        self._log = server.log
        self._loop = server.loop
        self._pause = pause
        self._restart = restart
        self._group = group
        self._control = control
        self._feed = feed
        self._aof = aof
        self._sync = sync
        self.members = SyncMasterSide(sync, role)
        self._synchronizer = Synchronizer(server, role, history, self._feed, scheduler, snapshots)
        # Separate components, which must be installed in the server along with this component.
        self.disk_feed = DiskFeed(server, history, feed, aof.stream)
        self.acknowledgements = Acknowledgements(server, role, history, self._feed, aof)
        # Counters since CONFIG RESETSTAT.
        self.full_syncs = 0
        self.partial_syncs = 0
        self.failed_partial_syncs = 0
        self.archive = ArchiveStatus(server)
        # Called with a client that restores a backup, and the memory that it asks for, in bytes.
        self.on_restore: list[Callable[[Session, int], None]] = []
        # All clients that have sent REPLCONF, PSYNC or SYNC, by session ID. The clients whose PSYNC
        # or SYNC was accepted are also in the :class:`Feed`, which sends them the replication
        # stream.
        self._known: dict[int, Replica] = {}
        self._second_ns = 0  # monotonic time at which the once-a-second work last ran
        # The soft output limit in bytes (0: none), and how long a replica may exceed it.
        self._soft_limit = 0
        self._soft_ms = 0
        self._seconds = 0  # how often `_run_cron` has run; decides when to send PING
        # The monotonic time since which there has been no replica, for repl-backlog-ttl. It is
        # meaningless while a replica is connected.
        self._no_replicas_since_ns = self.engine.clock.monotonic_ns()
        self._loop.barriers.add(BARRIER_REPLICAS, self._feed.end_batch)
        self._config.on_change(("repl-backlog-size", "client-output-buffer-limit"), self.configure)
        self.configure()

    def configure(self) -> None:
        """Apply the configuration directives."""
        config = self._config
        size = config.integer("repl-backlog-size")
        backlog = self._history.backlog
        if backlog is not None and backlog.size != size:
            backlog.resize(size)
            self._feed.trim()
        hard, self._soft_limit, seconds = config.output_buffer_limits()["slave"]
        self._feed.limit = hard or UNLIMITED
        self._feed.max_lag = min(
            each // 4 + 1 for each in (hard, self._soft_limit, 4 * MAX_LAG_BYTES) if each
        )
        self._soft_ms = seconds * 1000

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @property
    def online(self) -> int:
        """The number of replicas that get the replication stream."""
        return len(self._feed.online)

    @property
    def output_bytes(self) -> int:
        """Bytes sent to replicas since CONFIG RESETSTAT."""
        return self._feed.output_bytes

    def reset_statistics(self) -> None:
        self._feed.output_bytes = 0
        self.full_syncs = 0
        self.partial_syncs = 0
        self.failed_partial_syncs = 0
        self.archive.forget()

    def role_changed(self) -> None:
        """Feed replicas from the command log on a master, and from the link on a replica."""
        self._feed.follow_log()
        self.acknowledgements.configure()
        self._no_replicas_since_ns = self.engine.clock.monotonic_ns()

    def feed(self, wire: bytes) -> None:
        """Pass the stream of this server's master on to its own replicas."""
        self._feed.append(wire)

    def flush(self) -> None:
        """Queue all pending data for the online replicas, so that a control message can follow."""
        self._feed.flush()

    def request_takeover(self, replica: Replica) -> None:
        """Ask a cluster replica to start an election now. The other replicas ignore the request."""
        words = [b"CLUSTER", b"FAILOVER", b"FORCE", b"REPLICAID", replica.node_id]
        self._feed.append_control(encode_request(words))
        self._feed.flush()  # the server may exit before the next regular flush

    async def run(self) -> None:
        await self._synchronizer.run()

    # Accepting replicas.

    def _replica_of(self, session: Session) -> Replica:
        replica = self._known.get(session.id)
        if replica is None:
            replica = self._known[session.id] = Replica(session)
        return replica

    @GROUP.command(
        "replconf",
        -1,
        "admin noscript loading stale allow_busy",
        traits="single_node",
        since="3.0.0",
        complexity="O(1)",
        summary="Configures a replication link, and acknowledges offsets. Used between servers.",
        doc_flags=("syscmd",),
    )
    def replconf(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Apply the options and return OK. ACK and GETACK get no reply."""
        if len(argv) % 2 == 0:
            raise ReplyError(SYNTAX_ERROR)
        args = ArgumentCursor(argv, 1)
        while args.remaining():
            option = args.take_keyword()
            if option == b"ack":
                self._handle_ack(ctx, argv)
                return NO_REPLY
            if option == b"getack":
                if ctx.from_master:
                    self._control.acknowledge()
                return NO_REPLY
            if option == OPTION and len(argv) == 3 and ctx.client_class != CLASS_REPLICA:
                if not ctx.lacks_secret(SERVERS):  # `introduce` has the better error for that
                    self._require_version(ctx)
                return self.members.introduce(self._replica_of(ctx), argv)
            if option == LINEAGE and len(argv) == 3:
                self._require_version(ctx)
                return self._compare_logs(self._replica_of(ctx), argv[2])
            if option == b"group-id" and len(argv) == 3 and self._group.id:
                return Status(self._group.id.encode())
            if option in (b"archive-age", b"archive-error", b"archiver-skew", b"restore"):
                self._apply_backup_option(ctx, option, args.take())
            else:
                self._configure_replica(ctx, option, args.previous(), args.take())
        return OK

    def _require_version(self, ctx: Session) -> None:
        """Refuse an option that only Sentrio sends, unless its protocol version is this one.

        The connection is closed, since a replica goes on to PSYNC after an option has failed.
        """
        self._server.versions.require(ctx, closes=True)

    def _compare_logs(self, replica: Replica, text: bytes) -> Reply:
        """Answer ``REPLCONF lineage`` (:mod:`.divergence`). Raises ReplyError."""
        try:
            summary = decode(LogSummary, text)
        except ValueError as error:
            raise ReplyError(f"ERR REPLCONF lineage is malformed: {error}".encode()) from None
        if self._server.loading:
            raise ReplyError(LOADING_ERROR.text)
        replica.snapshot_options.dialect = FOR_ANY  # Redis must be able to load the replica's base
        lineage, in_sync = self._history.lineage, self._sync.in_sync

        def holds(offset: int) -> bool:
            # The backlog would not last while the replica loads a truncated log.
            return (self._feed.holds if offset == summary.offset else self._aof.holds)(offset)

        offset, reason = compare(summary, lineage, holds)
        if offset < summary.offset:
            self._check_source(replica)
            self.members.check_resync(replica, discards_data=True)
        record = in_sync.record if in_sync and self._aof.holds(self._history.offset) else None
        return Status(encode(Verdict(format_lineage(lineage), offset, reason, record)))

    def _apply_backup_option(self, ctx: Session, option: bytes, value: bytes) -> None:
        """Apply one option that `backup --follow` or `restore` has sent. Raises ReplyError."""
        if option == b"archive-age":
            self.archive.note_report(bounded_integer(value, -1, MAX_ARCHIVE_AGE_MS))
        elif option == b"archive-error":
            text = value[:MAX_ARCHIVE_ERROR_BYTES].decode(errors="replace")
            self.archive.error = escape_text(text)
        elif option == b"archiver-skew":
            self.archive.skew_ms = integer(value)
        else:
            memory = bounded_integer(value, 0, MAX_RESTORE_MEMORY_BYTES)
            self._loop.receiver.set_restoring(ctx, True)
            for notify in self.on_restore:
                notify(ctx, memory)

    def _configure_replica(self, ctx: Session, option: bytes, written: bytes, value: bytes) -> None:
        """Apply one option that a replica has sent. Raises ReplyError."""
        if option == b"listening-port":
            self._replica_of(ctx).port = integer(value)
        elif option == b"ip-address":
            if len(value) > MAX_ADDRESS_BYTES:
                raise ReplyError(
                    b"ERR REPLCONF ip-address provided by replica instance is too long: %d bytes"
                    % len(value)
                )
            self._replica_of(ctx).address = value.decode(errors="replace")
        elif option == b"capa":
            replica = self._replica_of(ctx)
            capability = value.lower()
            if capability == b"eof":
                replica.capa_eof = True
            elif capability == b"psync2":
                replica.capa_psync2 = True
            elif capability == b"rdb-channel-repl":
                replica.snapshot_options.note_unknown_reader()
            elif capability == b"scrub3":
                self._require_version(ctx)
                replica.capa_scrub = True
        elif option == b"rdb-only":
            self._replica_of(ctx).snapshot_only = bounded_integer(value, 0, 1) == 1
            self._replica_of(ctx).snapshot_options.note_unknown_reader()
        elif option == b"archiver" and ctx.client_class != CLASS_REPLICA:
            self._require_version(ctx)
            self._replica_of(ctx).is_archiver = bounded_integer(value, 0, 1) == 1
            self._replica_of(ctx).snapshot_options.note_unknown_reader()
        elif option == b"rdb-filter-only":
            self._set_rdb_filter(self._replica_of(ctx), value)
        elif option == b"version":
            self._replica_of(ctx).snapshot_options.note_version(value)
        elif option == b"set-cluster-node-id":
            if not self._role.clustered:
                raise ReplyError(b"ERR This instance has cluster support disabled")
            self._replica_of(ctx).node_id = value[:NODE_ID_LENGTH]
        elif option == b"history":
            claim = parse_claim(value)
            if claim is None:
                raise ReplyError(b"ERR REPLCONF history needs %b" % CLAIM_SYNTAX)
            self._restart.check_claim(self._replica_of(ctx).name, claim)
        else:
            raise ReplyError(b"ERR Unrecognized REPLCONF option: %b" % cut_at_nul(written))

    @staticmethod
    def _set_rdb_filter(replica: Replica, value: bytes) -> None:
        """Set what the snapshot contains. Raises ReplyError."""
        words = split_words(value)
        if words is None:
            raise ReplyError(b"ERR Missing rdb-filter-only values")
        snapshot_options = replica.snapshot_options
        snapshot_options.data = False
        snapshot_options.functions = False
        for word in words:
            if word.lower() != b"functions":
                raise ReplyError(b"ERR Unsupported rdb-filter-only option: %b" % word)
            snapshot_options.functions = True

    def _handle_ack(self, session: Session, argv: list[bytes]) -> None:
        """Process REPLCONF ACK."""
        replica = self._feed.replicas.get(session.id)
        if replica is None:
            return
        try:
            offset = integer(argv[2])
        except ReplyError:
            return
        has_fack = len(argv) > 4 and ArgumentCursor(argv, 3).take_keyword() == b"fack"
        logged = parse_integer(argv[4]) if has_fack else None
        replica.has_diverged = any(argv[at] == b"FAILED" for at in range(3, len(argv), 2))
        if replica.offset < 0:
            self._tune_for_outages(replica)
        if replica.state != ONLINE:
            self._synchronizer.on_ack(replica)
        if replica.is_archiver:
            replica.offset = offset
            self._feed.serve_archiver(replica)
            return
        if replica.progress is not None:
            self.members.acknowledge(replica, argv)
        self.acknowledgements.on_ack(replica, offset, -1 if logged is None else logged)

    @GROUP.command(
        "psync",
        -3,
        "admin noscript no_async_loading no_multi",
        traits="single_node",
        since="2.8.0",
        summary="Requests the replication stream from an offset on. Used by replicas.",
        syntax="replicationid offset:integer",
    )
    def psync(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Send ``+CONTINUE``, or later ``+FULLRESYNC`` and a snapshot, and then the stream."""
        if ctx.client_class == CLASS_REPLICA:
            return NO_REPLY
        if len(argv) > 3 and argv[3].lower() == b"failover":
            self._take_over(ctx, argv[1])
            if self._role.is_replica:
                return self._sync.await_promotion(ctx, argv, argv[:3])
        self._check_request(ctx)
        replica = self._replica_of(ctx)
        self._log.notice(f"Replica {replica.name} asks for synchronization")
        try:
            offset = integer(argv[2])
        except ReplyError:
            self._log.warning(
                f"Replica {replica.name} asks for synchronization but with a wrong offset"
            )
            raise
        if self._can_continue(replica, argv[1], offset - 1):
            self._continue(replica, offset - 1)
        else:
            if not argv[1].startswith(b"?"):
                self.failed_partial_syncs += 1
            self._synchronize(replica)
        return NO_REPLY

    @GROUP.command(
        "sync",
        1,
        "admin noscript no_async_loading no_multi",
        traits="single_node",
        since="1.0.0",
        summary="Requests all data, followed by the replication stream. Used by old replicas.",
    )
    def sync(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Send a snapshot, then the stream."""
        if ctx.client_class == CLASS_REPLICA:
            return NO_REPLY
        self._check_request(ctx)
        replica = self._replica_of(ctx)
        self._log.notice(f"Replica {replica.name} asks for synchronization")
        replica.is_pre_psync = True
        self._synchronize(replica)
        return NO_REPLY

    def _take_over(self, ctx: Session, id: bytes) -> None:
        """Become the master, since this server's master has handed its role over (FAILOVER)."""
        self._log.notice(
            f"Failover request received for replid {id.decode(errors='backslashreplace')}."
        )
        if not self._role.is_replica:
            raise ReplyError(b"ERR PSYNC FAILOVER can't be sent to a master.")
        if id.lower() != self._history.id:
            raise ReplyError(b"ERR PSYNC FAILOVER replid must match my replid.")
        if self._history.failures:
            raise ReplyError(refusals.REPLICA_DIVERGED)
        self._sync.check_promotion()
        self._control.promote()
        who = describe(ctx, self._loop).decode(errors="replace")
        self._log.notice(f"MASTER MODE enabled (failover request from '{who}')")

    def _check_request(self, ctx: Session) -> None:
        """Refuse a PSYNC or SYNC that cannot be served now. Raises ReplyError."""
        replica = self._replica_of(ctx)
        self._check_source(replica)
        if ctx.out or ctx.out_size:
            raise ReplyError(PENDING_OUTPUT)
        if replica.snapshot_options.filtered and not replica.capa_eof:
            raise ReplyError(NEEDS_MARK)

    def _check_source(self, replica: Replica) -> None:
        """Raise ReplyError if this server's data may be outdated."""
        if self._role.is_replica and not self._control.is_connected:
            raise ReplyError(NO_LINK)
        self._restart.admit(replica.name)
        self.members.check_resync(replica, discards_data=False)

    def _can_continue(self, replica: Replica, id: bytes, position: int) -> bool:
        """Return whether a partial resync is possible; log why if it is not."""
        history = self._history
        log = self._log
        wanted = id.lower()
        if history.includes(Position(wanted, position)) and self._feed.holds(position):
            return True
        name = replica.name
        ends = dict(history.lineage)
        if wanted not in ends:
            if id.startswith(b"?"):
                log.notice(f"Full resync requested by replica {name}")
            else:
                log.notice(
                    "Partial resynchronization not accepted: Replication ID mismatch (Replica "
                    f"asked for '{id.decode(errors='backslashreplace')}', my replication IDs are "
                    f"'{history.id.decode()}' and '{history.second.id.decode()}')"
                )
        elif wanted != history.id and position > ends[wanted]:
            log.notice(
                "Partial resynchronization not accepted: Requested offset for second ID was "
                f"{position + 1}, but I can reply up to {ends[wanted] + 1}"
            )
        else:
            log.notice(
                f"Unable to partial resync with replica {name} for lack of backlog "
                f"(Replica request was: {position + 1})."
            )
            if position > history.offset:
                log.warning(
                    f"Warning: replica {name} tried to PSYNC with an offset that is greater than "
                    "the master replication offset."
                )
        return False

    def _register(self, replica: Replica) -> None:
        """Register the client as a replica. Its commands get no replies from now on."""
        session = replica.session
        session.client_class = CLASS_REPLICA
        self.engine.client_stats.recount(session)
        session.set_gate(GATE_NO_KEYSPACE, True)
        session.set_gate(GATE_REPLY, True)
        session.reply_mode = REPLY_NEVER
        self._loop.table.prefer(session, True)
        self._feed.replicas[session.id] = replica
        if self._config.boolean("repl-disable-tcp-nodelay") and not session.socket.is_unix:
            with contextlib.suppress(OSError):
                self._loop.connections[session.socket.fd].sock.setsockopt(
                    socket.IPPROTO_TCP, socket.TCP_NODELAY, 0
                )

    def _tune_for_outages(self, replica: Replica) -> None:
        """Limit TCP's retransmission interval, so that the link recovers quickly from an outage.

        Call this only once the replica has loaded its data. Until then, the replica may read
        nothing for a long time, which must not be treated as an outage.
        """
        connection = self._loop.connections.get(replica.session.socket.fd)
        if connection is not None:
            limit_retransmit_interval(connection.sock)

    def _continue(self, replica: Replica, position: int) -> None:
        """Start a partial resync."""
        history = self._history
        self.partial_syncs += 1
        self._register(replica)
        answer = b"+CONTINUE %b\r\n" % history.id if replica.capa_psync2 else b"+CONTINUE\r\n"
        replica.session.out.append(answer)
        self._log.notice(
            f"Partial resynchronization request from {replica.name} accepted. Sending "
            f"{history.offset - position} bytes of backlog starting from offset {position + 1}."
        )
        replica.position = position
        replica.offset = position
        self._tune_for_outages(replica)
        self._group.expect(replica, self._feed.begin)

    def _synchronize(self, replica: Replica) -> None:
        """Start a full resync. Raises ReplyError."""
        self.members.check_resync(replica, discards_data=True)
        log = self._log
        history = self._history
        self.full_syncs += 1
        self._register(replica)
        if history.backlog is None:
            history.serve(self._config.integer("repl-backlog-size"))
            self._feed.follow_log()
            log.notice(
                "Replication backlog created, my new replication IDs are "
                f"'{history.id.decode()}' and '{history.second.id.decode()}'"
            )
        self._group.expect(replica, self._synchronizer.admit)

    # Disconnecting replicas.

    def session_closed(self, session: Session) -> None:
        replica = self._known.pop(session.id, None)
        if replica is not None:
            self.members.remove(replica)
        if replica is None or session.id not in self._feed.replicas:
            return
        self._log.notice(f"Connection with replica {replica.name} lost.")
        self._feed.remove(replica)
        self.disk_feed.remove(replica)
        self._synchronizer.remove(replica)
        replica.state = UNKNOWN
        session.on_drained = None
        if not self._feed.replicas:
            self._no_replicas_since_ns = self.engine.clock.monotonic_ns()

    def disconnect_all(self) -> None:
        """Disconnect all replicas, so that they resync after a change of the replication ID."""
        for replica in self._list_fed():
            replica.disconnect()

    # Periodic work.

    def tick(self, now_ns: int) -> None:
        self._synchronizer.start_waiting()
        self.keep_alive(now_ns)

    def keep_alive(self, now_ns: int) -> None:
        for replica in self._list_fed():
            self._check_lag(replica)
        if now_ns - self._second_ns >= SECOND_NS:
            self._second_ns = now_ns
            self._run_cron(now_ns)

    def idle_time(self) -> float:
        synchronizing = any(
            not replica.streaming if replica.is_archiver else replica.state != ONLINE
            for replica in self._feed.replicas.values()
        )
        return 0.0 if synchronizing else MAX_IDLE_SECONDS

    def _check_lag(self, replica: Replica) -> None:
        """Disconnect a replica whose unsent backlog exceeds the output buffer limits.

        The event loop enforces these limits only on data already queued for the connection.
        """
        session = replica.session
        kept = self._feed.measure_lag(replica)
        now = self.engine.keyspace.now
        if not self._soft_limit or kept < self._soft_limit:
            replica.lagging_since = 0
        elif not replica.lagging_since:
            replica.lagging_since = now
        lags = replica.lagging_since and now - replica.lagging_since > self._soft_ms
        if lags or kept >= self._feed.limit:
            self.engine.output_limits.disconnections += 1
            self._log.warning(
                f"Client id={session.id} addr={session.socket.address.decode(errors='replace')} "
                f"omem={kept} scheduled to be closed ASAP for overcoming of output buffer limits."
            )
            replica.disconnect()
            self._feed.trim()

    def _run_cron(self, now_ns: int) -> None:
        """Do the periodic work of each second: PINGs, timeouts, and freeing the backlog."""
        config = self._config
        feed = self._feed
        self._seconds += 1
        if feed.replicas and not self._role.is_replica and not self._pause.is_frozen:
            if self._seconds % config.integer("repl-ping-replica-period") == 0:
                feed.append_control(PING)
        limit = config.integer("repl-timeout") * 1000
        now = self.engine.keyspace.now
        for replica in self._list_fed():
            if replica.streaming:
                if not replica.is_pre_psync and now - replica.session.last_read_ms > limit:
                    self._log.warning(
                        f"Disconnecting timedout replica (streaming sync): {replica.name}"
                    )
                    replica.disconnect()
            elif replica.state == WAIT_BGSAVE_START or (
                replica.state == WAIT_BGSAVE_END and not self._synchronizer.is_streaming_to(replica)
            ):
                replica.push(KEEPALIVE)
            elif replica.unsent and now - replica.session.active > limit:
                self._log.warning(f"Disconnecting timedout replica (full sync): {replica.name}")
                replica.disconnect()
        feed.trim()
        self._drop_backlog(now_ns)

    def _drop_backlog(self, now_ns: int) -> None:
        """Free the backlog after ``repl-backlog-ttl`` seconds without replicas."""
        seconds = self._config.integer("repl-backlog-ttl")
        history = self._history
        if self._feed.replicas or not seconds or history.backlog is None or self._sync.is_enabled:
            return
        if not self._role.is_replica and now_ns - self._no_replicas_since_ns > seconds * SECOND_NS:
            history.drop_backlog()
            self._feed.follow_log()
            self._log.notice(
                f"Replication backlog freed after {seconds} seconds without connected replicas."
            )

    # Reporting.

    @property
    def replicas(self) -> list[Replica]:
        """All replicas whose PSYNC or SYNC was accepted, except archivers."""
        return [replica for replica in self._feed.replicas.values() if not replica.is_archiver]

    def _list_fed(self) -> list[Replica]:
        """Return all clients that are sent the stream: replicas and archivers."""
        return list(self._feed.replicas.values())

    def list_successors(self) -> list[Replica]:
        """Return the replicas to which this master may hand its role over."""
        fit = [replica for replica in self.replicas if not replica.has_diverged]
        return list(filter(self.members.may_take_over, fit))

    def list_online(self) -> list[Reply]:
        """Return address, port and offset of each replica that receives the stream, for ROLE."""
        return [
            [replica.host.encode(), b"%d" % replica.port, b"%d" % max(0, replica.offset)]
            for replica in self.replicas
            if replica.streaming
        ]

    @property
    def lacks_archiver(self) -> bool:
        """Whether an archiver has reported to this node, but none is being sent the stream."""
        return self.archive.is_expected and not any(
            replica.is_archiver and replica.streaming for replica in self._list_fed()
        )

    def describe_replicas(self) -> Fields:
        """Return the fields of INFO about replicas."""
        fields: Fields = [("connected_slaves", len(self.replicas))]
        if self.acknowledgements.guarding:
            good = self.acknowledgements.count_good()
            fields.append(("min_slaves_good_slaves", good))
            fields.append(("min_slaves_missing_slaves", self.acknowledgements.count_missing()))
        now = self.engine.keyspace.now
        # As in Redis, a replica whose sync failed to start is counted, but not listed.
        listed = [each for each in self.replicas if each.state != UNKNOWN]
        for number, replica in enumerate(listed):
            lag = now // 1000 - replica.session.last_read_ms // 1000 if replica.streaming else 0
            fields.append(
                (
                    f"slave{number}",
                    (
                        f"ip={replica.host},port={replica.port},"
                        f"state={STATE_NAMES[replica.state]},"
                        f"offset={max(0, replica.offset)},lag={lag}"
                    ),
                )
            )
        return fields
