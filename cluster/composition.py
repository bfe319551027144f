"""Installs cluster mode into a node: an extension of :func:`sentrio.node.composition.compose`.

Without ``cluster-enabled`` a node has only the commands, which reply that cluster support is
disabled.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.cluster.managed.commands.completions import CompletionCommands
from sentrio.cluster.managed.commands.coverage import CoverageCommand
from sentrio.cluster.managed.commands.modules import ModuleCommands
from sentrio.cluster.managed.commands.routers import RouterRegistry
from sentrio.cluster.managed.commands.settings import SettingsCommand
from sentrio.cluster.managed.commands.transactions import TransactionCommands
from sentrio.cluster.managed.commands.waiters import WaiterRegistry
from sentrio.cluster.member.commands.changes import ClusterCommands
from sentrio.cluster.member.commands.debugging import BusDebugging
from sentrio.cluster.member.commands.queries import ClusterQueries
from sentrio.cluster.member.commands.slot_imports import SlotImportCommands
from sentrio.cluster.member.commands.slot_moves import SlotMoveCommands
from sentrio.cluster.member.commands.slot_stats import SlotStatsCommand
from sentrio.cluster.member.commands.slots import SlotCommands
from sentrio.node.config import ConfigFileError
from sentrio.node.engine.component import Component

if TYPE_CHECKING:
    from sentrio.node.composition import NodeComponents
    from sentrio.node.server.server import Server


def install_cluster(server: Server, node: NodeComponents) -> list[Component]:
    """Create the components of cluster mode. Raises ConfigFileError for unusable configuration."""
    config = server.config
    if config.text("cluster"):
        raise ConfigFileError(
            "'cluster' names the nodes for `sentrio router`. For a node of a cluster, use "
            "cluster-enabled yes."
        )
    if config.boolean("cluster-enabled"):
        # Imported here, so that nodes without cluster mode do not spend memory on these modules.
        from sentrio.cluster.member.composition import install_mode

        return install_mode(server, node)
    engine = server.engine
    BusDebugging(node.debugging, None)
    return [
        ClusterCommands(engine, None),
        ClusterQueries(engine, None, None),
        SlotCommands(engine, None),
        SlotStatsCommand(engine, None, node),
        SlotMoveCommands(engine, None, None),
        SlotImportCommands(engine, None, None),
        CompletionCommands(engine, None),
        CoverageCommand(engine, None),
        SettingsCommand(engine, None),
        RouterRegistry(engine, None),
        TransactionCommands(engine, None),
        WaiterRegistry(engine, None),
        ModuleCommands(engine, None),
    ]
