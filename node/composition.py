"""The composition of a data node: its data types and components.

Programs that need a different set (cluster mode, a sentinel) pass further components or have a
composition of their own.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from typing import Final

from sentrio.node.config import Config
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import Component, find_component
from sentrio.node.keyspace.data_type import DataType
from sentrio.node.migration.migration import Migration
from sentrio.node.persistence import dump
from sentrio.node.persistence.aof import AppendOnlyFile
from sentrio.node.persistence.child import Child
from sentrio.node.persistence.loading import Loading
from sentrio.node.persistence.snapshots import Snapshots
from sentrio.node.replication.replication import Replication
from sentrio.node.scripting.functions import Functions
from sentrio.node.scripting.scripts import Scripts
from sentrio.node.server.server import Server
from sentrio.node.services.access.commands import AccessControl
from sentrio.node.services.admin import modules
from sentrio.node.services.admin.configuration import Configuration
from sentrio.node.services.admin.introspection import Introspection
from sentrio.node.services.admin.server_commands import ServerCommands
from sentrio.node.services.clients.commands import Clients
from sentrio.node.services.clients.connection import Connections
from sentrio.node.services.clients.limits import ClientLimits
from sentrio.node.services.clients.pause import Pause
from sentrio.node.services.diagnostics.debugging import Debugging
from sentrio.node.services.diagnostics.hotkeys import HotKeys
from sentrio.node.services.diagnostics.info import Information
from sentrio.node.services.diagnostics.latency import Latency
from sentrio.node.services.diagnostics.monitor import Monitor
from sentrio.node.services.diagnostics.slowlog import SlowLog
from sentrio.node.services.keys import commands, expiry_commands, sort
from sentrio.node.services.keys.expiration import Expiration
from sentrio.node.services.memory.commands import Memory
from sentrio.node.services.memory.eviction import Eviction
from sentrio.node.services.memory.lazy_free import Reclamation
from sentrio.node.services.pubsub import PubSub
from sentrio.node.services.tracking.commands import Tracking
from sentrio.node.services.transactions import Transactions
from sentrio.node.system.clock import Clock
from sentrio.node.system.files import SYSTEM_FILES, Files
from sentrio.node.system.log import Log
from sentrio.node.system.network import Network
from sentrio.node.telemetry.telemetry import Telemetry
from sentrio.node.types.hash.registration import HASH_TYPE
from sentrio.node.types.list.registration import LIST_TYPE
from sentrio.node.types.set.registration import SET_TYPE
from sentrio.node.types.stream.registration import STREAM_TYPE
from sentrio.node.types.string.registration import STRING_TYPE
from sentrio.node.types.zset.registration import ZSET_TYPE

DATA_TYPES: Final[Sequence[DataType]] = (
    STRING_TYPE,
    LIST_TYPE,
    HASH_TYPE,
    SET_TYPE,
    ZSET_TYPE,
    STREAM_TYPE,
)
# The commands for keys of any type.
KEY_GROUPS: Final[Sequence[Group]] = (commands.GROUP, dump.GROUP, expiry_commands.GROUP, sort.GROUP)
COMPONENTS: Final[Sequence[Callable[[Server], Component]]] = (
    Information,
    Expiration,
    Reclamation,
    Eviction,
    Connections,
    AccessControl,
    Clients,
    Tracking,
    ClientLimits,
    PubSub,
    Transactions,
    Monitor,
    Pause,
    Configuration,
    Introspection,
    Memory,
    SlowLog,
    HotKeys,
    Latency,
    Debugging,
    ServerCommands,
    Migration,
    Telemetry,
    Scripts,
)


def list_data_groups(types: Sequence[DataType]) -> list[Group]:
    """Return all commands that work on data, for a server with these types."""
    return [*(group for data_type in types for group in data_type.groups), *KEY_GROUPS]


def compose(
    config: Config,
    log: Log,
    clock: Clock,
    network: Network,
    extend: Callable[[Server, Sequence[Component]], Sequence[Component]] | None = None,
    files: Files = SYSTEM_FILES,
    make_child: Callable[[Server], Child] = Child,
    seed: int | None = None,
    types: Sequence[DataType] = DATA_TYPES,
) -> Server:
    """Return a server with everything that a data node has.

    ``extend`` receives the server and its components, and returns further components, which are
    added after them.
    """

    def build(server: Server) -> list[Component]:
        for group in (*list_data_groups(types), modules.GROUP):
            server.engine.table.install(group)
        components = [make(server) for make in COMPONENTS]
        components += [make(server.engine) for each in types for make in each.components]
        functions = Functions(server, find_component(components, Scripts))
        find_component(components, Memory).figures.measure_scripts = functions.measure
        components.append(functions)
        components += _make_durable(server, components, make_child(server))
        if extend is not None:
            components += extend(server, components)
        return components

    return Server(config, log, clock, network, build, files, seed, types)


def _make_durable(server: Server, components: Sequence[Component], child: Child) -> list[Component]:
    """Return the components of persistence and replication, and connect them with ``components``.

    Persistence and replication depend on each other, so they cannot be built one by one as
    ``COMPONENTS`` are.
    """
    snapshots = Snapshots(server, child)
    loading = Loading(server, snapshots)
    log = AppendOnlyFile(server, child, loading)
    server.shutdown_hooks += [snapshots.stop_child, log.finish, snapshots.save_finally]
    pause = find_component(components, Pause)
    pubsub = find_component(components, PubSub)
    replication = Replication(server, child, snapshots, loading, log, pause, pubsub)
    for component in components:
        if isinstance(component, Debugging):
            component.add(b"aof-flush-sleep", 3, 3, log.delay_flushes)
            component.add(b"change-repl-id", 2, 2, replication.change_id)
            component.add(b"loadaof", 2, sys.maxsize, log.load_again)
            component.add(b"object", 3, 4, dump.describe_object)
            component.add(b"reload", 2, sys.maxsize, loading.reload)
    connections = find_component(components, Connections)
    connections.get_role = lambda: b"replica" if replication.is_replica else b"master"
    find_component(components, Information).figures.count_replicated = lambda: (
        replication.link.input_bytes,
        replication.master_side.output_bytes,
    )
    replication.begin()
    child.after_fork.append(find_component(components, Telemetry).abandon)
    return [child, snapshots, loading, log, replication, *replication.parts]
