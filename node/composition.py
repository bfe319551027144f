"""The composition of a data node: its data types and components.

Programs that need a different set (cluster mode, a sentinel) pass further components or have a
composition of their own.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from sentrio.node.bundle import BUNDLED_MODULES
from sentrio.node.client.address import NODE
from sentrio.node.config import Config
from sentrio.node.disk.files import Files
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import Component
from sentrio.node.key_transfer.component import KeyTransfers
from sentrio.node.keyspace.data_type import DataType
from sentrio.node.module_api.component import Modules
from sentrio.node.persistence import dump
from sentrio.node.persistence.aof import AppendOnlyFile
from sentrio.node.persistence.aof_info import AofInfo
from sentrio.node.persistence.aof_opening import AofOpening
from sentrio.node.persistence.aof_retention import AofRetention
from sentrio.node.persistence.aof_rewrites import AofRewrites
from sentrio.node.persistence.aof_schedule import AofSchedule
from sentrio.node.persistence.cache_snapshot import CacheSnapshot
from sentrio.node.persistence.disk_health import DiskHealth
from sentrio.node.persistence.format_file import check_folder_format
from sentrio.node.persistence.loading import Loading
from sentrio.node.persistence.markers import Markers
from sentrio.node.persistence.snapshot_file import SnapshotFile
from sentrio.node.persistence.snapshots import Snapshots
from sentrio.node.replication.history import History
from sentrio.node.replication.last_run import LastRun
from sentrio.node.replication.replication import Replication
from sentrio.node.replication.role import Role
from sentrio.node.scripting.functions import Functions
from sentrio.node.scripting.scripts import Scripts
from sentrio.node.scrub.component import Scrub
from sentrio.node.scrub.composition import make_scrub
from sentrio.node.scrub.small_files import add_sealed_file
from sentrio.node.server.server import Server
from sentrio.node.services.access.commands import AccessControl
from sentrio.node.services.access.control import ControlProtection
from sentrio.node.services.access.rotation import SecretRotation
from sentrio.node.services.admin.certificates import CertificateRenewal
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
from sentrio.node.services.diagnostics.waits import WaitStatistics
from sentrio.node.services.diagnostics.write_refusal import WriteRefusal
from sentrio.node.services.keys import commands, expiry_commands, sort
from sentrio.node.services.keys.expiration import Expiration
from sentrio.node.services.memory.commands import MemoryCommands
from sentrio.node.services.memory.defragmentation import Defragmentation
from sentrio.node.services.memory.eviction import Eviction
from sentrio.node.services.memory.lazy_free import LazyFree
from sentrio.node.services.memory.page_release import PageRelease
from sentrio.node.services.pop_returns import PopReturns
from sentrio.node.services.pubsub import PubSub
from sentrio.node.services.slow_reads.child import ForkedReadChild
from sentrio.node.services.slow_reads.component import SlowReads, StartChild
from sentrio.node.services.tracking.commands import Tracking
from sentrio.node.services.transactions import Transactions
from sentrio.node.snapshot.scheduler import SnapshotScheduler
from sentrio.node.system.checksums import COMMENT_SEAL
from sentrio.node.system.clock import Clock
from sentrio.node.system.log import Log
from sentrio.node.system.network import Network
from sentrio.node.telemetry.samples import read_node_times
from sentrio.node.telemetry.telemetry import Telemetry
from sentrio.node.types.hash.registration import HASH_TYPE
from sentrio.node.types.list.registration import LIST_TYPE
from sentrio.node.types.set.registration import SET_TYPE
from sentrio.node.types.stream.component import ProducerCleanup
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
# All built-in commands that work on data.
DATA_GROUPS: Final = (*(group for each in DATA_TYPES for group in each.groups), *KEY_GROUPS)


class NodeComponents(NamedTuple):
    """The components of a data node that an extension, such as cluster mode, builds on."""

    access: AccessControl
    debugging: Debugging
    functions: Functions
    loading: Loading
    key_transfers: KeyTransfers
    modules: Modules
    pause: Pause
    pubsub: PubSub
    replication: Replication
    scripts: Scripts
    scrub: Scrub
    snapshot_scheduler: SnapshotScheduler
    telemetry: Telemetry
    tracking: Tracking


def compose(
    config: Config,
    log: Log,
    clock: Clock,
    network: Network,
    extend: Callable[[Server, NodeComponents], Sequence[Component]] | None = None,
    files: Files | None = None,
    seed: int | None = None,
    exit_process: Callable[[int], object] = os._exit,
    start_read_child: StartChild = ForkedReadChild,
) -> Server:
    """Return a server with everything that a data node has. Raises ConfigFileError, CannotStart.

    ``extend`` returns further components, installed after the node's own.
    ``exit_process`` is called with an exit code if a write could not be made durable. It must end
    the process at once, so that no pending reply is sent.
    """

    def build(server: Server) -> list[Component]:
        check_folder_format(server)
        for group in DATA_GROUPS:
            server.engine.table.install(group)
        components, node = _make_components(server, exit_process)
        components.append(SlowReads(server, node.pause, start_read_child))
        further = () if extend is None else extend(server, node)
        rotation = SecretRotation(server)
        add_sealed_file(
            node.scrub, rotation.path, COMMENT_SEAL, rotation.saver, rotation.has_record
        )
        return [*components, *further, rotation]

    return Server(config, log, clock, network, build, files, seed, DATA_TYPES)


def _make_components(
    server: Server,
    exit_process: Callable[[int], object],
) -> tuple[list[Component], NodeComponents]:
    """Construct the components, each after its dependencies.

    The list is in the order of installation, which is also the order of periodic work and of the
    fields within a section of INFO.
    """
    mode = "cluster" if server.config.boolean("cluster-enabled") else "standalone"
    random = server.engine.keyspace.random
    role = Role()
    history = History(lambda: b"%040x" % random.getrandbits(160))

    modules = Modules(server, BUNDLED_MODULES)
    housekeeping = [Expiration(server), LazyFree(server), eviction := Eviction(server)]
    defragmentation = Defragmentation(server, DATA_TYPES)
    connections = Connections(
        server, NODE, mode, lambda: b"replica" if role.is_replica else b"master"
    )
    access = AccessControl(server, connections)
    tracking = Tracking(server)
    pubsub = PubSub(server)
    pause = Pause(server)
    slow_log = SlowLog(server)
    latency = Latency(server)
    debugging = Debugging(server)
    telemetry = Telemetry(server, slow_log, latency)
    telemetry.sources.append(lambda: read_node_times(server.engine.times))
    scripts = Scripts(server)
    functions = Functions(server, scripts)

    scheduler = SnapshotScheduler(server, pause)
    markers = Markers(server)
    snapshot_file = SnapshotFile(server, CacheSnapshot(server, markers))
    snapshots = Snapshots(server, scheduler, snapshot_file)
    loading = Loading(server, snapshots, modules.import_records)
    aof = AppendOnlyFile(server, scheduler, history, markers, exit_process)
    retention = AofRetention(server, aof)
    rewrites = AofRewrites(server, aof, scheduler, retention, snapshot_file)
    schedule = AofSchedule(server, aof, rewrites)
    opening = AofOpening(server, aof, loading, rewrites, retention, snapshot_file)
    snapshots.aux_sources.append(aof.marker.describe)
    snapshots.file_aux_sources.append(opening.startup.describe_log)
    snapshots.redundancy_checks.append(aof.is_complete)
    server.shutdown_hooks += [
        snapshots.stop_background_save,
        rewrites.finish,
        snapshots.save_on_shutdown,
    ]
    replication = Replication(
        server, role, history, scheduler, snapshots, loading, aof, opening, pause, pubsub
    )
    last_run = LastRun(server, replication.sync.file)
    opening.startup.had_log_checks.append(last_run.had_log)
    opening.startup.lacked_log_checks.append(last_run.lacked_log)
    replication.master_side.on_restore.append(eviction.raise_limit)
    telemetry.checks.append(replication.sync.find_unready_reason)
    key_transfers = KeyTransfers(server, replication.sync)
    scrub = make_scrub(server, aof, snapshots, replication)

    debugging.add(b"aof-flush-sleep", 3, 3, aof.delay_flushes)
    debugging.add(b"change-repl-id", 2, 2, replication.change_id)
    debugging.add(b"loadaof", 2, sys.maxsize, opening.debug_loadaof)
    debugging.add(b"object", 3, 4, dump.describe_object)
    debugging.add(b"reload", 2, sys.maxsize, loading.reload)

    components = [
        Information(server, mode, count_replicated=replication.count_bytes),
        modules,
        modules.background,
        modules.coroutines,
        *housekeeping,
        defragmentation,
        PageRelease(server),
        connections,
        access,
        ControlProtection(server.engine),
        Clients(server),
        tracking,
        ClientLimits(server),
        pubsub,
        Transactions(server),
        PopReturns(server),
        Monitor(server),
        pause,
        Configuration(server),
        CertificateRenewal(server),
        Introspection(server),
        MemoryCommands(server, functions.measure, defragmentation),
        slow_log,
        HotKeys(server),
        latency,
        WaitStatistics(server.engine),
        debugging,
        ServerCommands(server),
        key_transfers,
        telemetry,
        scripts,
        ProducerCleanup(server.engine),
        functions,
        scheduler,
        snapshots,
        loading,
        aof,
        retention,
        schedule,
        AofInfo(aof, rewrites, schedule, retention),
        WriteRefusal(server.engine, eviction),
        DiskHealth(server, aof),
        replication,
        *replication.parts,
        scrub,
    ]
    replication.begin()
    return components, NodeComponents(
        access,
        debugging,
        functions,
        loading,
        key_transfers,
        modules,
        pause,
        pubsub,
        replication,
        scripts,
        scrub,
        scheduler,
        telemetry,
        tracking,
    )
