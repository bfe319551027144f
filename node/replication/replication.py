"""The server's role in replication: master or replica, and the changes between them.

:class:`.master_side.MasterSide` serves the server's replicas, which a replica may have too.
:class:`.link.MasterLink` is the connection to its master. This component connects both, changes the
role, and executes the clients' commands.

Behaviour, fields and log lines follow replication.c of Redis 7.2 (``replicationSetMaster``,
``replicationUnsetMaster``, ``roleCommand``).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.command import Group
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.session import CLASS_REPLICA, Session
from sentrio.node.persistence.aof_opening import AofOpening, LoadedPosition
from sentrio.node.persistence.lineage import Position, format_lineage, parse_lineage
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.ports import MAX_PORT
from sentrio.node.protocol.resp import OK, Reply, ReplyError, Status
from sentrio.node.replication.failover import NONE as NO_FAILOVER
from sentrio.node.replication.failover import Failover
from sentrio.node.replication.feed import Feed
from sentrio.node.replication.group import ReplicationGroup
from sentrio.node.replication.history import FAILURES, ID_LENGTH, History, read_failures
from sentrio.node.replication.link import MasterLink
from sentrio.node.replication.loss_bound import LossBound
from sentrio.node.replication.master_side import MasterSide
from sentrio.node.replication.master_stream import MasterStream
from sentrio.node.replication.replica_data import ReplicaData
from sentrio.node.replication.replica_restrictions import ReplicaRestrictions, redirect_to
from sentrio.node.replication.restart import Restart
from sentrio.node.replication.role import Role
from sentrio.node.replication.safeguard import Safeguard
from sentrio.node.replication.shutdown import Shutdown
from sentrio.node.replication.snapshot_check import describe_needs
from sentrio.node.replication.supervision import Supervision
from sentrio.node.replication.sync.component import SyncReplication
from sentrio.node.replication.sync.replica_side import SyncReplicaSide
from sentrio.node.replication.sync.setup import SyncSetup, restore_settings
from sentrio.node.services.clients.description import describe

if TYPE_CHECKING:
    from sentrio.node.persistence.aof import AppendOnlyFile
    from sentrio.node.persistence.damage import DamagedFile
    from sentrio.node.persistence.loading import Loading
    from sentrio.node.persistence.snapshots import Snapshots
    from sentrio.node.server.server import Server
    from sentrio.node.services.clients.pause import Pause
    from sentrio.node.services.pubsub import PubSub
    from sentrio.node.snapshot.scheduler import SnapshotScheduler

GROUP: Final = Group("server")

# The auxiliary field of a snapshot with the earlier replication IDs. A replica that has missed
# several restarts of its master still has one of them.
ANCESTORS: Final = b"repl-ancestors"

UNBLOCKED: Final = (
    b"UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)"
)


class Replication(Component):
    """The server's role, its replicas, and the link to its master."""

    def __init__(
        self,
        server: Server,
        role: Role,
        history: History,
        scheduler: SnapshotScheduler,
        snapshots: Snapshots,
        loading: Loading,
        aof: AppendOnlyFile,
        opening: AofOpening,
        pause: Pause,
        pubsub: PubSub,
    ) -> None:
        super().__init__(server.engine)
        self._server = server
        self._config = server.config
        self._log = server.log
        self._aof = aof
        self.role = role
        self.history = history  # shared by all parts of replication
        supervision = Supervision(server, role, pubsub)
        self._feed = feed = Feed(self.engine, role, history, aof)
        group = ReplicationGroup(server, history, feed, supervision)
        # Keeps a restarted master from serving its data while a replica has newer data.
        self.restart = restart = Restart(server, role, history, supervision, group, self)
        restore_settings(server, group)
        aof.configure()
        self.sync = sync = SyncReplication(server, role, history, feed, aof, pause, restart, self)
        # Serves this server's replicas, on a master and on a replica.
        self.master_side = master_side = MasterSide(
            server,
            role,
            history,
            feed,
            aof,
            scheduler,
            snapshots,
            pause,
            restart,
            group,
            sync,
            self,
        )
        # Executes FAILOVER on a master.
        self.failover = failover = Failover(server, role, history, master_side, pause, sync, self)
        safeguard = Safeguard(server, supervision, group)
        membership = SyncReplicaSide(sync, role, history, aof, self)
        data = ReplicaData(
            server,
            history,
            aof,
            opening,
            loading,
            scheduler,
            master_side,
            safeguard,
            group,
            membership,
            self.restore_position,
        )
        stream = MasterStream(server, data, master_side, membership)
        # The link to the master. It is idle while this server is a master.
        self.link = MasterLink(server, data, stream, membership, failover)
        # Further components, which must be installed in the server along with this component.
        self.parts: Sequence[Component] = (
            master_side,
            master_side.acknowledgements,
            master_side.disk_feed,
            failover,
            Shutdown(server, role, history, master_side, pause, sync),
            ReplicaRestrictions(server, role, self.link, failover),
            supervision,
            group,
            restart,
            sync,
            SyncSetup(server, role, aof, group, restart, sync, master_side.acknowledgements, self),
            LossBound(role, feed, aof, sync),
        )
        role.on_change.insert(0, master_side.role_changed)
        role.on_change.append(sync.poke)
        sync.on_promotion.append(self._on_promotion)
        snapshots.aux_sources.append(lambda: describe_needs(server.engine.keyspace))
        snapshots.replication_aux_sources.append(self._snapshot_aux_fields)
        loading.on_header.append(self._restore_from_aux)
        loading.on_damage.append(self._note_damage)
        loading.sources.insert(0, self.link.load)
        opening.on_position.append(self.restore_position)

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @property
    def is_replica(self) -> bool:
        """Return whether this server has a master, connected or not."""
        return self.role.is_replica

    @property
    def is_connected(self) -> bool:
        """Return whether this server receives its master's stream."""
        return self.link.connected

    def acknowledge(self) -> None:
        """Tell the master this replica's offset."""
        self.link.stream.acks.send_soon()

    def count_bytes(self) -> tuple[int, int]:
        """Return the bytes received from masters and sent to replicas, since CONFIG RESETSTAT."""
        return self.link.stream.input.size, self.master_side.output_bytes

    # Setting and changing the role.

    def begin(self) -> None:
        """At start, before the data is loaded: become a replica if so configured."""
        address = self._config.values("replicaof")
        if address:
            self.role.set(is_replica=True)
            self.link.follow(address[0], int(address[1]), "")
            self.link.data.resumable = False
            self.history.lacks_data = True

    def _snapshot_aux_fields(self) -> dict[bytes, bytes]:
        """Return the auxiliary fields with the replication ID and offset of a snapshot.

        Without a backlog, changes do not advance the offset, and no replica can resume from the
        snapshot. The offset is then recorded without an ID. After a restart, the offset shows that
        the snapshot is not older than the data of a replica that disconnected long ago.
        """
        if self.history.lacks_data:
            return {}  # after a restart, a position would make the data pass for the master's
        if self.history.backlog is None:
            return {b"repl-offset": b"%d" % self.history.offset} if self.history.offset else {}
        aux = {
            # A master's own stream after the snapshot begins with SELECT.
            b"repl-stream-db": b"%d" % self.history.selected,
            b"repl-id": self.history.id,
            b"repl-offset": b"%d" % self.history.offset,
        }
        if self.history.ancestors:
            aux[ANCESTORS] = format_lineage(self.history.ancestors).encode()
        if self.history.failures:
            aux[FAILURES] = b"%d" % self.history.failures
        return aux

    def _restore_from_aux(self, aux: dict[bytes, bytes]) -> None:
        """Adopt the replication ID and offset of the snapshot loaded at startup, if it has any."""
        replid, offset = aux.get(b"repl-id", b""), aux.get(b"repl-offset", b"")
        if offset.isdigit():
            number = aux.get(b"repl-stream-db", b"")
            selected = int(number) if number.isdigit() else 0
            has_id = len(replid) == ID_LENGTH
            is_exact = has_id and selected < len(self.engine.keyspace.databases)
            position = Position(replid if has_id else self.history.id, int(offset))
            ancestors = parse_lineage(aux.get(ANCESTORS, b"").decode(errors="replace"))
            self.restore_position(
                LoadedPosition([position, *ancestors], read_failures(aux), selected, is_exact)
            )

    def restore_position(self, loaded: LoadedPosition) -> None:
        """Continue from the position of data that were loaded from files.

        If the position is exact, a replica requests a partial resync from there. A master begins a
        new history that continues the old one (``loadDataFromDisk``), because replicas may have
        received more of the old history than the files have.
        """
        history = self.history
        # A master does not count failures, so its history must not continue one that had any.
        is_exact = loaded.is_exact and (self.is_replica or not loaded.failures)
        position = history.loaded = loaded.lineage[0]
        history.join(position.id if is_exact else history.id, position.offset)
        if self.is_replica:
            self.link.safeguard.protect(position)
            self.link.data.resumable = is_exact and not loaded.failures
            history.is_provisional = not is_exact
            history.lacks_data = False
            history.failures = loaded.failures
        if is_exact:
            history.inherit(loaded.lineage)
            history.selected = loaded.selected
            if not self.is_replica:
                history.fork()
            history.open_backlog(self._config.integer("repl-backlog-size"))
            self.master_side.role_changed()

    def _note_damage(self, damage: DamagedFile) -> bool:
        """Return whether this node may start with damaged files, relying on other nodes' data."""
        history = self.history
        if damage.loses_all or not self.sync.is_enabled:
            history.loaded = None
            history.start_new_history()
            history.join(history.id, 0)
            if self.is_replica:
                self.link.data.abandon()
        return self.sync.note_damage(str(damage)) if self.sync.is_enabled else self.is_replica

    def follow(self, host: str, port: int, node_id: str = "") -> None:
        """Become a replica of the master at this address, or switch to it from another master.

        Data and history are kept, since a partial resync may be possible. In a cluster, ``node_id``
        is the master's ID: if it stays the same, only the master's address has changed.
        """
        if self.engine.suspension.defer_if_active(self.follow, host, port, node_id):
            return
        with self.sync.event():
            self._follow(host, port, node_id)

    def _follow(self, host: str, port: int, node_id: str) -> None:
        self.sync.step_down()
        if not node_id or node_id != self.link.node_id:
            self.link.safeguard.allow_resync()
        if not self.is_replica:
            self._log.notice(
                "Before turning into a replica, using my own master parameters to synthesize a "
                "cached master: I may be able to synchronize with the new master with just a "
                "partial transfer."
            )
            self.history.lacks_data |= self.history.is_blank
            self.history.open_backlog(self._config.integer("repl-backlog-size"))
            self._unblock_all(host, port)
            self.role.set(is_replica=True)
        self._config.adopt("replicaof", (host, str(port)))
        self.link.follow(host, port, node_id)
        self._note_unreplicated_writes()

    def _note_unreplicated_writes(self) -> None:
        """Rule out a partial resync if REPLICAOF runs in a transaction that also writes.

        A transaction's writes are logged at its end. The server is a replica by then, so the writes
        never enter the replication stream.
        """
        engine = self.engine
        has_written = engine.propagation.unit_size > 0
        dirty = engine.keyspace.dirty

        def check() -> None:
            if has_written or engine.keyspace.dirty != dirty:
                self.link.data.resumable = False
                self.history.start_new_history()

        engine.propagation.call_after_unit(check)

    def promote(self) -> None:
        """Become a master. With synchronous replication, only once the sentinels agree."""
        if self.sync.request_promotion():
            self.become_master()

    def _on_promotion(self) -> None:
        if not self.role.clustered:
            self.become_master()
            self._log.notice("MASTER MODE enabled (recorded by the sentinels)")

    def become_master(self) -> None:
        """Become a master with a new replication ID, and keep the old ID as the secondary one."""
        if self.engine.suspension.defer_if_active(self.become_master) or not self.is_replica:
            return
        self.link.leave()
        self._config.adopt("replicaof", ())
        history = self.history
        history.fork()
        self._log.notice(
            f"Setting secondary replication ID to {history.second.id.decode()}, valid up to "
            f"offset: {history.second.offset + 1}. New replication ID is {history.id.decode()}"
        )
        # The replicas learn the new ID when they reconnect.
        self.master_side.disconnect_all()
        self.role.set(is_replica=False)

    def begin_history(self, *, is_forked: bool) -> None:
        """On a master, take a new replication ID, open a backlog, and make the replicas resync.

        ``is_forked`` means that the node has just been promoted, and so already has a new ID.
        """
        history = self.history
        if history.backlog is None:
            history.serve(self._config.integer("repl-backlog-size"))
        elif not is_forked:
            history.fork()
        self._feed.follow_log()
        self.master_side.disconnect_all()

    def drop_master(self) -> None:
        """Close the connection to the master, if any. The link reconnects when it is allowed to."""
        self.link.reconnect()

    def change_id(self, ctx: Session, argv: list[bytes]) -> Reply:
        """DEBUG CHANGE-REPL-ID: generate a new replication ID, for tests."""
        self._log.notice("Changing replication IDs after receiving change-repl-id")
        self.history.start_new_history()
        return OK

    def _unblock_all(self, host: str, port: int) -> None:
        """Redirect or disconnect blocked clients, since the server is no longer a master."""
        for wait in list(self.engine.blocking.waits):
            session = wait.session
            if session.modes.follows_redirects and wait.keys and not self.role.clustered:
                self.engine.blocking.unblock(session, redirect_to(host, port).text)
            elif not session.from_master:
                self.engine.blocking.unblock(session, UNBLOCKED)
                session.closing = True

    # Commands.

    @GROUP.command(
        "role",
        1,
        "noscript loading stale fast",
        categories="admin dangerous",
        since="2.8.12",
        complexity="O(1)",
        summary="Returns the server's role in replication, and its master or replicas.",
    )
    def role_command(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the role and its details.

        A master returns ``master``, its offset and its replicas. A replica returns ``slave``, the
        master's host and port, the link's state and the offset.
        """
        link = self.link
        if self.is_replica:
            return [
                b"slave",
                link.host.encode(),
                link.port,
                link.state.encode(),
                link.position,
            ]
        return [b"master", self.history.offset, self.master_side.list_online()]

    @GROUP.command(
        "replicaof",
        3,
        "admin noscript stale no_async_loading",
        traits="single_node",
        since="5.0.0",
        complexity="O(1)",
        summary="Starts to replicate another server, or with NO ONE becomes a master.",
        syntax="<host port | NO ONE>",
    )
    def replicaof(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return OK at once; the connection is made in the background.

        With synchronous replication, NO ONE is refused unless the node is in the in-sync set.
        Outside a transaction, NO ONE then replies once the sentinels have recorded the promotion.
        """
        if self.role.clustered:
            raise ReplyError(b"ERR REPLICAOF not allowed in cluster mode.")
        if self.failover.state != NO_FAILOVER:
            raise ReplyError(b"ERR REPLICAOF not allowed while failing over.")
        who = describe(ctx, self._server.loop, argv).decode(errors="replace")
        if argv[1].lower() == b"no" and argv[2].lower() == b"one":
            return self._promote_on_request(ctx, argv, who)
        if ctx.client_class == CLASS_REPLICA and not ctx.monitor:
            raise ReplyError(b"ERR Command is not valid when client is a replica.")
        port = parse_integer(argv[2])
        if port is None or not 0 <= port <= MAX_PORT:
            raise ReplyError(b"ERR Invalid master port")
        host = argv[1].decode(errors="surrogateescape")
        link = self.link
        if self.is_replica and (link.host, link.port) == (host, port):
            if not link.connected:
                link.safeguard.allow_resync()
            self._log.notice(
                "REPLICAOF would result into synchronization with the master we are already "
                "connected with. No operation performed."
            )
            return Status(b"OK Already connected to specified master")
        self.follow(host, port)
        self._log.notice(f"REPLICAOF {host}:{port} enabled (user request from '{who}')")
        return OK

    def _promote_on_request(self, ctx: Session, argv: list[bytes], who: str) -> Reply:
        sync = self.sync
        if not sync.is_enabled:
            if self.is_replica:
                self.become_master()
                self._log.notice(f"MASTER MODE enabled (user request from '{who}')")
            return OK
        sync.check_promotion()
        if sync.request_promotion():
            return OK
        self._log.notice(f"Promotion requested by '{who}'")
        return sync.await_promotion(ctx, argv, [])

    @GROUP.command(
        "slaveof",
        3,
        "admin noscript stale no_async_loading",
        traits="single_node",
        since="1.0.0",
        complexity="O(1)",
        summary="Starts to replicate another server, or with NO ONE becomes a master.",
        syntax="<host port | NO ONE>",
        deprecated_since="5.0.0",
        replaced_by="`REPLICAOF`",
        doc_flags=("deprecated",),
    )
    def slaveof(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Execute REPLICAOF under its old name."""
        return self.replicaof(ctx, argv)

    # Periodic work, and the link's task.

    def tick(self, now_ns: int) -> None:
        self.link.tick(now_ns)

    def keep_alive(self, now_ns: int) -> None:
        self.tick(now_ns)

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS if not self.is_replica or self.link.connected else 0.0

    async def run(self) -> None:
        """Run the link to the master."""
        await self.link.run()

    # INFO.

    def sections(self) -> Sequence[Section]:
        return (
            Section("Replication", self._collect, watch=self._watch),
            Section("Stats", self._collect_stats),
        )

    def reset_statistics(self) -> None:
        self.link.stream.input.size = 0

    def _watch(self) -> object:
        if self.is_replica or self.master_side.replicas or self.master_side.archive.is_expected:
            # A new object keeps this section of INFO from being cached. Sentinels need current
            # values to choose a replica.
            return object()
        history = self.history
        return (
            history.id,
            history.offset,
            history.backlog,
            self._aof.stream_start,
            self.failover.state,
            self._config.snapshot,
        )

    def _collect(self) -> Fields:
        history = self.history
        backlog = history.backlog
        start = self._aof.stream_start
        link = self.link
        fields: Fields = [("role", "slave" if self.is_replica else "master")]
        if self.is_replica:
            fields += link.fields()
        return [
            *fields,
            *self.master_side.describe_replicas(),
            ("master_failover_state", self.failover.state),
            ("master_replid", history.id.decode()),
            ("master_replid2", history.second.id.decode()),
            ("master_repl_offset", history.offset),
            ("second_repl_offset", history.second.offset + 1 if history.second.offset >= 0 else -1),
            ("repl_backlog_active", int(backlog is not None)),
            ("repl_backlog_size", self._config.integer("repl-backlog-size")),
            ("repl_backlog_first_byte_offset", 0 if backlog is None else backlog.start + 1),
            ("repl_backlog_histlen", 0 if backlog is None else len(backlog)),
            *([("repl_log_first_byte_offset", start + 1)] if start >= 0 else []),
            *self.master_side.archive.describe(),
        ]

    def _collect_stats(self) -> Fields:
        master_side = self.master_side
        return [
            ("total_net_repl_input_bytes", self.link.stream.input.size),
            ("total_net_repl_output_bytes", master_side.output_bytes),
            ("sync_full", master_side.full_syncs),
            ("sync_partial_ok", master_side.partial_syncs),
            ("sync_partial_err", master_side.failed_partial_syncs),
        ]
