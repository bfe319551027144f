"""Assembles the components of cluster mode for a node with ``cluster-enabled yes``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.cluster.managed.commands.completions import CompletionCommands
from sentrio.cluster.managed.commands.coverage import CoverageCommand
from sentrio.cluster.managed.commands.modules import ModuleCommands
from sentrio.cluster.managed.commands.routers import RouterRegistry
from sentrio.cluster.managed.commands.settings import SettingsCommand
from sentrio.cluster.managed.commands.transactions import TransactionCommands
from sentrio.cluster.managed.commands.waiters import WaiterRegistry
from sentrio.cluster.managed.completion_log import CompletionLog
from sentrio.cluster.managed.held_messages import HeldMessages
from sentrio.cluster.managed.modules.component import ClusterShards
from sentrio.cluster.managed.modules.releases import MixedReleases
from sentrio.cluster.managed.open_slots import OpenSlots
from sentrio.cluster.managed.recovery.component import CutRecovery
from sentrio.cluster.managed.sent_keys import SentKeys
from sentrio.cluster.managed.sharing.libraries import SharedLibraries
from sentrio.cluster.managed.sharing.settings import SharedSettings
from sentrio.cluster.member.commands.changes import ClusterCommands
from sentrio.cluster.member.commands.debugging import BusDebugging
from sentrio.cluster.member.commands.queries import ENDPOINTS, ClusterQueries
from sentrio.cluster.member.commands.slot_imports import SlotImportCommands
from sentrio.cluster.member.commands.slot_moves import SlotMoveCommands
from sentrio.cluster.member.commands.slot_stats import SlotStatsCommand
from sentrio.cluster.member.commands.slots import SlotCommands
from sentrio.cluster.member.component import ClusterMode
from sentrio.cluster.member.config_file import SEAL
from sentrio.cluster.member.migration.other_databases import OtherDatabases
from sentrio.cluster.member.node_view import NodeView
from sentrio.cluster.member.subscriptions import AnnouncedSubscriptions
from sentrio.node.engine.component import Component
from sentrio.node.engine.guards import STAGE_ROUTE
from sentrio.node.scrub.small_files import add_sealed_file

if TYPE_CHECKING:
    from sentrio.node.composition import NodeComponents
    from sentrio.node.server.server import Server


def install_mode(server: Server, node: NodeComponents) -> list[Component]:
    """Make the components of cluster mode. Raises ConfigFileError if `nodes.conf` is unusable."""
    config = server.config
    engine = server.engine
    cluster = ClusterMode(server, node)
    messages = HeldMessages(cluster)
    engine.cluster = NodeView(cluster, messages)
    BusDebugging(node.debugging, cluster)
    redirector = cluster.redirector
    redirector.is_wanted_elsewhere = cluster.machine.forwarder.is_wanted
    engine.tentative.serves_all_keys = redirector.serves_all_keys

    def configure() -> None:
        redirector.endpoint = ENDPOINTS[config.text("cluster-preferred-endpoint-type")]
        redirector.reads_when_down = config.boolean("cluster-allow-reads-when-down")
        redirector.channels_when_down = config.boolean("cluster-allow-pubsubshard-when-down")

    config.on_change(
        (
            "cluster-preferred-endpoint-type",
            "cluster-allow-reads-when-down",
            "cluster-allow-pubsubshard-when-down",
        ),
        configure,
    )
    configure()
    file = cluster.file
    add_sealed_file(
        node.scrub, file.path, SEAL, cluster.saver.save_now, lambda: file.latest_version > 0
    )
    add_sealed_file(node.scrub, file.copy_path, SEAL, cluster.saver.save_now, lambda: file.has_copy)
    engine.guards.add(STAGE_ROUTE, redirector.guard)
    queries = ClusterQueries(engine, cluster, redirector)
    node.telemetry.fields.append(queries.collect_info)
    migration = cluster.migration
    completions = CompletionLog(engine, cluster, cluster.shard_log)
    shards = ClusterShards(server, cluster, node.modules)
    open_slots = OpenSlots(server, cluster, node.migration)
    recovery = CutRecovery(server, cluster, node)
    return [
        cluster,
        migration,
        cluster.shard_log,
        cluster.changes,
        completions,
        messages,
        AnnouncedSubscriptions(cluster, node.pubsub),
        cluster.transactions,
        recovery,
        recovery.steps,
        SentKeys(engine, cluster, node.migration),
        open_slots,
        ClusterCommands(engine, cluster),
        queries,
        SlotCommands(engine, cluster, OtherDatabases(server, cluster, node.migration)),
        SlotStatsCommand(engine, cluster, node),
        SlotMoveCommands(engine, cluster, migration),
        SlotImportCommands(engine, cluster, migration),
        CompletionCommands(engine, completions),
        CoverageCommand(engine, cluster),
        cluster.sharing,
        SharedSettings(
            server, cluster.state, cluster.sharing, cluster.changes, node.access, node.scrub
        ),
        SharedLibraries(cluster.state, cluster.sharing, node.functions),
        SettingsCommand(engine, cluster),
        RouterRegistry(engine, cluster),
        TransactionCommands(engine, cluster, open_slots, recovery.steps),
        WaiterRegistry(engine, cluster),
        shards,
        ModuleCommands(engine, shards),
        MixedReleases(cluster, node.modules),
    ]
