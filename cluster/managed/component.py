"""Connects the state machine of a managed cluster with the server."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from sentrio.catalog.users import UserList
from sentrio.cluster.managed.catalog_changes import CatalogChanges
from sentrio.cluster.managed.feeds.component import MessageFeeds
from sentrio.cluster.managed.held_messages import HeldMessages
from sentrio.cluster.managed.protocol.machine import ManagedMachine
from sentrio.cluster.managed.shard_log import ShardLog
from sentrio.cluster.managed.sharing.component import Sharing
from sentrio.cluster.member.component import ClusterMode
from sentrio.cluster.protocol.colocation import SUSPENSION_FIELD
from sentrio.cluster.protocol.driver import Settings
from sentrio.cluster.protocol.machine import TICKS_PER_SECOND
from sentrio.cluster.protocol.state import State
from sentrio.cluster.transactions.shard.component import ShardTransactions
from sentrio.node.client.address import Address
from sentrio.node.composition import NodeComponents
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.proxies import HELLO_CHANNEL
from sentrio.node.engine.reply_marks import ACCESS_WRITE
from sentrio.node.engine.session import Session
from sentrio.node.protocol.slots import format_slots
from sentrio.node.server.server import Server


class ManagedCluster(ClusterMode):
    """Makes this node a member of a managed cluster."""

    machine: ManagedMachine
    changes: CatalogChanges

    def __init__(self, server: Server, node: NodeComponents) -> None:
        self.on_settle: list[Callable[[], None]] = []  # called after each event of the machine
        super().__init__(server, node)
        self.sync.on_promotion.append(self._take_over)
        self.announce_shard()

    def _explain_wrong_kind(self, state: State) -> str:
        if state.catalog or not (state.assigned or state.others()):
            return ""
        return (
            "belongs to a plain cluster, which cannot become a managed one. Start its nodes "
            "without sync-sentinels and sync-replication. Then create a managed cluster, and copy "
            "the data with `sentrio migrate`."
        )

    def _create_machine(self, node: NodeComponents) -> None:
        server, random = self._server, self.engine.keyspace.random
        node.pubsub.routed = self.feeds = MessageFeeds(self.engine, self.state)
        node.access.on_change.append(self.feeds.check_rights)
        self.shard_log = ShardLog(server, self, node)
        self.changes = CatalogChanges(server, self)
        self.machine = ManagedMachine(
            self.state, Settings(), self, self.slot_migration, self.shard_log, random
        )
        self.messages = HeldMessages(server, self)
        self.transactions = ShardTransactions(server, self, self.slot_migration, node)
        self.on_slots_moved.append(self.transactions.note_new_slots)
        self.sharing: Sharing = Sharing(server, self, self.changes, self.transactions)
        self.shard_log.on_catalog_response += [self.sharing.review, self.changes.review]

    def check_slot_source(self, session: Session) -> None:
        self.versions.require(session)

    def _has_locks(self) -> bool:
        return self.transactions.participant.locks.has_holders()

    def _may_start_election(self) -> bool:
        return False

    def has_unconfirmed_writes(self) -> bool:
        # The reply of a script that has just ended is not held yet.
        engine = self.sync.engine
        marks = (session.marks.combined for session in engine.sessions.values())
        if engine.suspension.is_ending or any(each & ACCESS_WRITE for each in marks):
            return True
        return any(replies.access & ACCESS_WRITE for replies in self.sync.replies.held)

    def pause_writes(self, until: int) -> None:
        super().pause_writes(until)
        # The failover goes on with the last acknowledgement, instead of at the next tick.
        self._replication.master_side.acknowledgements.ack_listeners[self.settle] = None

    def resume_writes(self) -> None:
        self._replication.master_side.acknowledgements.ack_listeners.pop(self.settle, None)
        super().resume_writes()

    def publish(self, channel: bytes, text: bytes, is_sharded: bool) -> None:
        # The sentinels subscribe at every master, so their hellos need not cross the bus.
        if channel != HELLO_CHANNEL:
            self.messages.publish(channel, text, is_sharded)

    def describe(self) -> list[tuple[str, object]]:
        catalog, suspension = self.machine.catalog, self.machine.slot_moves.suspension
        self.sharing.review()  # a router asks right after a change, which must count as pending
        if catalog.view.gains_epoch > catalog.epoch:
            # The router then waits for all nodes to reach the latest epoch, so fetch that now.
            catalog.note_epoch(self.state.catalog, catalog.view.gains_epoch)
            self.settle()
        return [
            ("cluster_kind", "managed"),
            ("cluster_catalog_id", self.state.catalog),
            ("cluster_catalog_epoch", catalog.epoch),
            ("cluster_catalog_standing", catalog.view.standing),
            ("cluster_catalog_nodes", len(catalog.view.topology.nodes)),
            ("cluster_catalog_slots", catalog.view.topology.slots.bit_count()),
            ("cluster_catalog_definition_bytes", catalog.definitions.size),
            ("cluster_catalog_deleted_user_bytes", catalog.definitions.orphan_bytes),
            ("cluster_catalog_sharing", self.sharing.scope),
            ("cluster_catalog_pending", int(self.sharing.is_pending)),
            ("cluster_users_version", UserList(catalog.definitions).version),
            (SUSPENSION_FIELD, ",".join(suspension.list_reasons(self.now()))),
            *self.transactions.describe_in_doubt(),
        ]

    def sections(self) -> Sequence[Section]:
        return (*super().sections(), Section("Replication", self._describe_missing_slots))

    def _describe_missing_slots(self) -> Fields:
        machine = self.machine
        if not machine.shard.missing:
            return []
        awaited = machine.inventories.list_awaited()
        nodes = [
            node for node in machine.catalog.view.topology.nodes.values() if node.shard in awaited
        ]
        addresses = sorted(str(Address(node.ip, node.port or node.tls_port)) for node in nodes)
        return [
            ("sync_missing_slots", machine.shard.missing.bit_count()),
            ("sync_missing_slots_waiting_for", ",".join(addresses)),
            ("sync_missing_slot_ranges", format_slots(machine.shard.missing)),
            ("sync_stranded_slot_ranges", format_slots(machine.inventories.find_stranded())),
        ]

    def tick(self, now_ns: int) -> None:
        # A tick visits all nodes, so an idle node of a large cluster skips those that are not due.
        may_skip = self._server.is_undisturbed and self.machine.is_calm
        if not may_skip or self.idle_time() < 1 / TICKS_PER_SECOND:
            super().tick(now_ns)

    def settle(self) -> None:
        super().settle()
        self.departing.retained = self.machine.shard.retained
        self.feeds.report_status()
        self.announce_shard()
        for notify in self.on_settle:
            notify()

    @property
    def lacks_archiver(self) -> bool:
        """See :attr:`ManagedContext.lacks_archiver`."""
        return self._replication.master_side.lacks_archiver

    def announce_shard(self) -> None:
        """Tell synchronous replication the shard's ID, and whether the shard needs a record."""
        machine = self.machine
        myself = machine.myself
        has_slots = bool(myself.slot_count or self.state.importing) or bool(
            machine.slot_moves.all and machine.slot_moves.imported
        )
        address = Address(myself.ip or myself.name, myself.port or myself.tls_port)
        may_be_replaced = any(
            not (replica.data_received or replica.suspect or replica.failed)
            for replica in myself.replicas
        )
        has_slots = has_slots or self.changes.first_slot_at != 0
        self.sync.set_importing(bool(machine.state.importing))
        self.sync.join_shard(myself.shard, str(address), has_slots, may_be_replaced)

    def _take_over(self) -> None:
        """Replace the master, since the sentinels have recorded this node's promotion."""
        if self.machine.myself.is_replica:
            self.machine.take_over(self.now())
            self.settle()

    def leave_shard(self) -> None:
        # A master that starts a new shard after CLUSTER RESET clears `lacks_data` in `promote`.
        super().leave_shard()
        self.changes.first_slot_at = 0
        self.sync.leave_shard()
        self.machine.shard.table = None

    def promote(self) -> None:
        if not self._replication.is_replica:
            self._replication.history.lacks_data = False
        super().promote()
