"""Assembles the components of cluster mode for a node with ``cluster-enabled yes``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.cluster.mode.commands.changes import ClusterCommands
from sentrio.cluster.mode.commands.completions import CompletionCommands
from sentrio.cluster.mode.commands.coverage import CoverageCommand
from sentrio.cluster.mode.commands.debugging import BusDebugging
from sentrio.cluster.mode.commands.modules import ModuleCommands
from sentrio.cluster.mode.commands.queries import ENDPOINTS, ClusterQueries
from sentrio.cluster.mode.commands.routers import RouterRegistry
from sentrio.cluster.mode.commands.settings import SettingsCommand
from sentrio.cluster.mode.commands.slot_imports import SlotImportCommands
from sentrio.cluster.mode.commands.slot_moves import SlotMoveCommands
from sentrio.cluster.mode.commands.slot_stats import SlotStatsCommand
from sentrio.cluster.mode.commands.slots import SlotCommands
from sentrio.cluster.mode.commands.transactions import TransactionCommands
from sentrio.cluster.mode.commands.waiters import WaiterRegistry
from sentrio.cluster.mode.completion_log import CompletionLog
from sentrio.cluster.mode.component import ClusterMode
from sentrio.cluster.mode.config_file import SEAL
from sentrio.cluster.mode.held_messages import HeldMessages
from sentrio.cluster.mode.migration.open_slots import OpenSlots
from sentrio.cluster.mode.migration.other_databases import OtherDatabases
from sentrio.cluster.mode.migration.sent_keys import SentKeys
from sentrio.cluster.mode.modules.component import ClusterShards
from sentrio.cluster.mode.modules.releases import MixedReleases
from sentrio.cluster.mode.node_view import NodeView
from sentrio.cluster.mode.recovery.component import CutRecovery
from sentrio.cluster.mode.sharing.libraries import SharedLibraries
from sentrio.cluster.mode.sharing.settings import SharedSettings
from sentrio.cluster.mode.subscriptions import AnnouncedSubscriptions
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
