"""The link to this server's master: the driver of :mod:`.link_machine`, which has the rules.

Every connection, at startup or later, is one call of ``_attempt``. It carries the handshake over a
:mod:`.link_socket`, applies the machine's decision to the :mod:`.replica_data`, and then runs the
:mod:`.master_stream`.
"""

from __future__ import annotations

import traceback
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.client.address import Address
from sentrio.node.client.login import Credentials
from sentrio.node.config.directive import ConfigError
from sentrio.node.config.logins import find_login
from sentrio.node.engine.information import Fields
from sentrio.node.persistence.aof import ON
from sentrio.node.rdb.format import READABLE_RELEASE
from sentrio.node.replication.handshake import (
    Continue,
    FullResync,
    ReplicaHandshake,
    ReplicaInfo,
    Truncate,
)
from sentrio.node.replication.link_errors import LinkError
from sentrio.node.replication.link_machine import (
    CONNECTED,
    CONNECTION_STATES,
    COPYING,
    NO_MASTER,
    PROBING,
    SUPERSEDED,
    SYNC,
    TRUNCATING,
    LinkMachine,
)
from sentrio.node.replication.link_socket import LinkSocket, dial
from sentrio.node.server.server import LoadFailed
from sentrio.node.server.waiting import wait_for_script
from sentrio.node.system.network import CONNECT_TIMEOUT_SECONDS

if TYPE_CHECKING:
    from sentrio.node.replication.failover import Failover
    from sentrio.node.replication.master_stream import MasterStream
    from sentrio.node.replication.replica_data import ReplicaData
    from sentrio.node.replication.sync.protocol.record import Record
    from sentrio.node.replication.sync.protocol.state import SavedState
    from sentrio.node.replication.sync.replica_side import SyncReplicaSide
    from sentrio.node.server.server import Server

PROBE_INTERVAL_SECONDS: Final = 0.2


class MasterLink:
    """The link to the current master, if there is one."""

    def __init__(
        self,
        server: Server,
        data: ReplicaData,
        stream: MasterStream,
        membership: SyncReplicaSide,
        failover: Failover,
    ) -> None:
        self.data = data
        self.stream = stream
        self.safeguard = data.safeguard
        self._machine = LinkMachine(self)
        self._server = server
        self._membership = membership
        self._failover = failover
        self._wakeup = trio.Event()  # set when `run` should check whether an attempt is due
        self._connection_scope = trio.CancelScope()  # covers a connection to the current master
        self._reload_scope = trio.CancelScope()  # covers a truncation, which only a promotion ends

    # Querying the link.

    @property
    def host(self) -> str:
        """The master's host, or "" if there is no master."""
        return self._machine.master.host

    @property
    def port(self) -> int:
        """The master's port, or 0 if there is no master."""
        return self._machine.master.port

    @property
    def node_id(self) -> str:
        """The master's ID in the cluster, or "" outside of one."""
        return self._machine.node_id

    @property
    def state(self) -> str:
        """The link's state as ROLE reports it: "none", "connect", or that of its connection."""
        if self._machine.state in CONNECTION_STATES:
            return self._machine.state
        return "connect" if self._machine.has_master else "none"

    @property
    def connected(self) -> bool:
        """Whether the stream is being received."""
        return self._machine.state == CONNECTED

    @property
    def position(self) -> int:
        """The offset to acknowledge while the stream is received, else -1."""
        return self.data.history.offset if self.connected else -1

    @property
    def silence_ms(self) -> int:
        """Milliseconds since the master last sent data, or since the link broke."""
        clock = self._server.clock
        if self.connected:
            return (clock.monotonic_ns() - self.stream.input.last_read_ns) // 1_000_000
        return int((clock.wall() - self.stream.down_since) * 1000)

    # Controlling the link.

    def follow(self, host: str, port: int, node_id: str) -> None:
        """Connect to the master at this address, and disconnect from any previous master.

        A partial resync is tried first if the data match a replication ID and offset.
        """
        if not self._machine.has_master:
            self.data.resumable = True
        self._machine.follow(Address(host, port), node_id)

    def leave(self) -> None:
        """Disconnect from the master, and stop following any master."""
        self._machine.follow(NO_MASTER)
        self._reload_scope.cancel()
        self.stream.down_since = 0
        self.data.promote()

    def reconnect(self) -> None:
        """Close the connection, if there is one, and reconnect as soon as that is allowed."""
        self._machine.reconnect()

    def tick(self, now_ns: int) -> None:
        """Send the periodic acknowledgement if it is due, or wake the task that reconnects."""
        if self._machine.state in CONNECTION_STATES:
            self.stream.acks.tick(now_ns)
        elif self._machine.has_master:
            self.wake()

    # The link's task.

    async def run(self) -> None:
        """Connect, and reconnect, until the server ends."""
        machine = self._machine
        while True:
            while not self._is_due():
                self._wakeup = trio.Event()
                await self._wakeup.wait()
            with trio.CancelScope() as self._connection_scope:
                await self._attempt(machine.master)
            if machine.state == TRUNCATING:
                with self._reload_scope:
                    await self._truncate(reloads=True)
                await self.data.end_reload(is_cancelled=self._reload_scope.cancel_called)
                if not machine.has_master:
                    self.data.restart_aof()
                machine.finish()

    def _is_due(self) -> bool:
        if not self._machine.is_due(trio.current_time()):
            return False
        return not self._server.loading and not self._membership.sync.is_fenced

    async def _attempt(self, peer: Address) -> None:
        """Connect once, and serve the connection until it fails or has done its work."""
        server, machine = self._server, self._machine
        machine.begin_attempt(peer, trio.current_time())
        stream: trio.abc.Stream | None = None
        try:
            stream = await dial(server, peer, self._get_timeout())
            await trio.lowlevel.checkpoint_if_cancelled()
            await self._serve(LinkSocket(stream, self._get_timeout, self._note_read))
        except LinkError as error:
            await self._fail(error)
        except Exception:
            # Retry, and keep serving clients: the next attempt may succeed.
            server.engine.statistics.unexpected += 1
            server.log.unexpected_error("the link to the master", traceback.format_exc())
            machine.fail(LinkError(), trio.current_time())
        finally:
            if stream is not None:
                await trio.aclose_forcefully(stream)

    async def _fail(self, error: LinkError) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()  # a server that is ending must not reconnect
        self._machine.fail(error, trio.current_time())

    def _get_timeout(self) -> float:
        if self._machine.state == PROBING:
            return CONNECT_TIMEOUT_SECONDS  # a frozen member must not hide the master for long
        return self._server.config.integer("repl-timeout")

    def _note_read(self, size: int) -> None:
        self.stream.input.note_read(size if self._machine.state in (SYNC, CONNECTED) else 0)

    async def _serve(self, sock: LinkSocket) -> None:
        """Perform the handshake, and the resync that it leads to. Raises LinkError."""
        machine = self._machine
        await sock.send(machine.begin_handshake())
        while machine.awaits_reply:
            if request := machine.receive(await sock.read_line()):
                await sock.send(request)
        resync = machine.end_handshake()
        if isinstance(resync, Truncate):
            await self.data.sync_log()
            await wait_for_script(self._server.engine)
            self.data.check_truncation(resync.offset)
            machine.begin_truncation()
            self.data.begin_reload()
            self._reload_scope = trio.CancelScope()
            self.disconnect()
        elif isinstance(resync, FullResync) and machine.state == COPYING:
            await self.data.replace_files(resync, sock)
            machine.end_copy()
        elif resync is not None:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.stream.acks.run, sock.stream)
                try:
                    await self._replicate(sock, resync)
                except LinkError as error:  # the nursery would wrap it in an ExceptionGroup
                    await self._fail(error)
                nursery.cancel_scope.cancel()

    async def _replicate(self, sock: LinkSocket, resync: Continue | FullResync) -> None:
        """Resync, and execute the stream until LinkError is raised."""
        if isinstance(resync, FullResync):
            received = await self.data.replace(resync, sock)
        else:
            self.data.resume(resync)
            received = sock.unread
        await trio.lowlevel.checkpoint_if_cancelled()
        self.data.join_group(self._machine.master_group, self._machine.master)
        self._machine.begin_stream()
        self.stream.open(sock, self._machine.master, self._machine.lose_stream)
        await self.stream.run(sock, resync, received)

    async def _truncate(self, *, reloads: bool) -> None:
        try:
            await self.data.truncate(self._machine.truncation.offset, reloads=reloads)
        except LinkError as error:
            await self._fail(error)

    # Startup.

    async def load(self) -> bool:
        """Load the log of a shard's member, unless its master has no use for the log as it is.

        Return True if data are loaded, or False if the files are yet to be. Raises LoadFailed.
        """
        if not self._membership.sync.is_enabled or not self._server.config.boolean("appendonly"):
            return False
        aof = self.data.aof
        failure: LoadFailed | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._probe, nursery.cancel_scope)
            try:
                await self.data.opening.load()
            except LoadFailed as error:
                failure = error
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure
        if self._machine.state == SUPERSEDED and aof.state != ON:
            await self._repair_files()
        self._machine.finish()
        return aof.state == ON

    async def _probe(self, load_scope: trio.CancelScope) -> None:
        """Poll the shard for a verdict, and cancel ``load_scope`` if that supersedes the files."""
        machine = self._machine
        await trio.sleep(PROBE_INTERVAL_SECONDS)
        try:
            saved = self._membership.sync.file.load()
        except ConfigError:
            return  # the error is reported once the data are loaded
        if saved is None or saved.record is None:
            return
        machine.begin_probing(saved, await self.data.summarize_files())
        while True:
            for peer in machine.list_peers():
                await self._attempt(peer)
                if machine.state == SUPERSEDED:
                    load_scope.cancel()
                if machine.state != PROBING:
                    return
            await trio.sleep(PROBE_INTERVAL_SECONDS)

    async def _repair_files(self) -> None:
        machine, data = self._machine, self.data
        await data.clear()
        machine.begin_repair()
        if machine.state == COPYING:
            await self._attempt(machine.peer)
        elif machine.state == TRUNCATING:
            await self._truncate(reloads=False)  # only the regular load can set damage aside
        await data.end_repair(is_replica=machine.has_master)

    # The methods of LinkDriver.

    def wake(self) -> None:
        self._wakeup.set()

    def disconnect(self) -> None:
        self._connection_scope.cancel()
        self.stream.close()
        self._membership.link_down()

    def prepare_handshake(self) -> ReplicaHandshake:
        config, cluster = self._server.config, self._server.engine.cluster
        position = self.data.offer_position()
        port = config.integer("port")
        if config.boolean("tls-replication") and config.integer("tls-port"):
            port = config.integer("tls-port")
        info = ReplicaInfo(
            port=config.integer("replica-announce-port") or port,
            version=READABLE_RELEASE,
            address=config.raw_bytes("replica-announce-ip"),
            login=self.get_login(),
            node_id=self.node_id.encode(),
            own_id=b"" if cluster is None else cluster.node_id.encode(),
            claim=self.safeguard.make_claim(),
            introduction=self._membership.introduce(self._failover.in_progress),
            compares=True,
            log=self.data.summarize_log() if config.boolean("appendonly") else None,
            wants_group=cluster is None,
            wants_info=self.safeguard.wants_info,
        )
        return ReplicaHandshake(info, position.id, position.offset, self._failover.in_progress)

    def get_login(self) -> Credentials:
        return find_login(self._server.config, self._server.engine.users.is_secret_common)

    def check_loss(self, handshake: ReplicaHandshake) -> bool:
        if self.safeguard.accepts(handshake, self._machine.master):
            return False
        # Reset the link's downtime. This replica has newer data than its master, so sentinels must
        # not consider it too stale for promotion.
        if self.safeguard.awaits_promotion:
            self.stream.down_since = int(self._server.clock.wall())
        return True

    def admit(self, record: Record | None) -> bool:
        return self._membership.admit(record)

    def end_failover(self, fault: str) -> None:
        if not self._failover.in_progress:
            return
        if fault:
            self._failover.abort(fault)
        else:
            self._failover.succeed()

    def save(self, saved: SavedState) -> bool:
        return self._membership.sync.file.save_now(saved)

    def log(self, level: str, text: str) -> None:
        (self._server.log.warning if level == "warning" else self._server.log.notice)(text)

    # INFO.

    def fields(self) -> Fields:
        """Return the link's fields of INFO."""
        config, clock = self._server.config, self._server.clock
        history, stream = self.data.history, self.stream
        offset = history.offset if self.connected or self.data.resumable else 1
        silence = (clock.monotonic_ns() - stream.input.last_read_ns) // 1_000_000_000
        fields: Fields = [
            ("master_host", self.host),
            ("master_port", self.port),
            ("master_link_status", "up" if self.connected else "down"),
            ("master_last_io_seconds_ago", silence if self.connected else -1),
            ("master_sync_in_progress", int(self.state == SYNC)),
            ("slave_read_repl_offset", offset + stream.unfinished),
            ("slave_repl_offset", offset),
        ]
        transfer = self.data.transfer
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
            down = int(clock.wall()) - stream.down_since
            fields.append(("master_link_down_since_seconds", down if stream.down_since else -1))
        if self.safeguard.is_refusing:
            fields.append(("slave_refuses_resync", 1))
        if self.safeguard.awaits_promotion:
            fields.append(("master_lacks_history", 1))
        # Report priority 0 if this replica must not be promoted, because sentinels never promote a
        # replica of that priority. A replica that has never been connected keeps its priority,
        # because sentinels recognize that case by master_link_down_since_seconds being -1.
        is_unfit = (
            history.failures
            or (history.lacks_data and stream.down_since)
            or not self._membership.sync.may_be_promoted
        )
        return [
            *fields,
            ("slave_failed_commands", history.failures),
            ("slave_priority", 0 if is_unfit else config.integer("replica-priority")),
            ("slave_read_only", int(config.boolean("replica-read-only"))),
            ("replica_announced", int(config.boolean("replica-announced"))),
        ]
