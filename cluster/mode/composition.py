"""Cluster mode, as a node installs it when it starts with ``cluster-enabled yes``."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from sentrio.cluster.machine.slots import key_slot
from sentrio.cluster.mode.commands.changes import ClusterCommands
from sentrio.cluster.mode.commands.debugging import BusDebugging
from sentrio.cluster.mode.commands.inquiries import ENDPOINTS, ClusterInquiries
from sentrio.cluster.mode.commands.slot_imports import SlotImportCommands
from sentrio.cluster.mode.commands.slot_moves import SlotMoveCommands
from sentrio.cluster.mode.commands.slot_stats import SlotStatsCommand
from sentrio.cluster.mode.commands.slots import SlotCommands
from sentrio.cluster.mode.component import Cluster
from sentrio.cluster.mode.contacts import find_own_address
from sentrio.cluster.mode.migration.component import SlotMigration
from sentrio.cluster.mode.migration.other_databases import OtherDatabases
from sentrio.cluster.mode.routing import Redirector
from sentrio.node.engine.component import Component, find_component
from sentrio.node.engine.guards import STAGE_ROUTE
from sentrio.node.migration.migration import Migration
from sentrio.node.scripting.scripts import Scripts
from sentrio.node.services.clients.connection import Connections
from sentrio.node.services.diagnostics.debugging import Debugging
from sentrio.node.services.diagnostics.hotkeys import HotKeys
from sentrio.node.services.diagnostics.info import Information
from sentrio.node.services.memory.commands import Memory
from sentrio.node.telemetry.telemetry import Telemetry

if TYPE_CHECKING:
    from sentrio.cluster.machine.state import State
    from sentrio.node.engine.guards import Guard
    from sentrio.node.server.server import Server


def install_mode(
    server: Server,
    components: Sequence[Component],
    install_router: Callable[[Server, State, Guard], Component] | None = None,
) -> list[Component]:
    """Make the components of cluster mode. Raises ConfigFileError if `nodes.conf` is unusable.

    ``install_router`` makes the node a router, too. It takes over the guard that redirects clients.
    """
    config = server.config
    engine = server.engine
    cluster = Cluster(server, components)
    BusDebugging(find_component(components, Debugging), cluster)
    redirector = Redirector(engine, cluster.state)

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
    further: list[Component] = []
    if install_router is not None:
        further.append(install_router(server, cluster.state, redirector.guard))
    else:
        engine.guards.add(STAGE_ROUTE, redirector.guard)
    cluster.redirect_waiting = redirector.redirect_waiting
    find_component(components, Connections).mode = b"cluster"
    information = find_component(components, Information)
    information.figures.mode = "cluster"
    information.figures.cluster_enabled = True
    # As Redis counts them: one link in each direction to each other node.
    information.figures.count_cluster_links = lambda: 2 * (len(cluster.state.nodes) - 1)
    find_component(components, Scripts).runner.find_slot = key_slot
    migrate = find_component(components, Migration)
    migrate.find_target = partial(find_own_address, cluster.state)
    myself = cluster.state.myself
    hot_keys = find_component(components, HotKeys)
    hot_keys.find_slot = key_slot
    hot_keys.get_slots = lambda: (myself.master or myself).slot_ranges.pairs
    hot_keys.owns_slot = lambda slot: cluster.state.owners[slot] is myself
    memory = find_component(components, Memory)
    memory.figures.measure_cluster_links = lambda: cluster.bus.memory
    inquiries = ClusterInquiries(engine, cluster, redirector)
    find_component(components, Telemetry).fields.append(inquiries.collect_info)
    migration = SlotMigration(server, cluster, redirector, components)
    return [
        cluster,
        migration,
        ClusterCommands(engine, cluster),
        inquiries,
        SlotCommands(engine, cluster, OtherDatabases(server, cluster, migrate)),
        SlotStatsCommand(engine, cluster, redirector, components),
        SlotMoveCommands(engine, cluster, migration),
        SlotImportCommands(engine, cluster, migration),
        *further,
    ]
