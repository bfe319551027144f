"""The router component, which wires up the parts of all layers and runs their periodic work."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import trio

from sentrio.cluster.router.administration.clients import ClusterClients
from sentrio.cluster.router.administration.colocation import Colocation
from sentrio.cluster.router.administration.drain import Drain
from sentrio.cluster.router.administration.info import ROUTER_SECTION, RouterInfo
from sentrio.cluster.router.administration.monitoring import MonitorRouting
from sentrio.cluster.router.administration.peers import Peers
from sentrio.cluster.router.administration.reports import list_report_merges
from sentrio.cluster.router.administration.server_commands import add_server_handlers
from sentrio.cluster.router.administration.settings import ConfigRouting, SettingsFollower
from sentrio.cluster.router.administration.users import UserRouting
from sentrio.cluster.router.administration.worker_state import WorkerState
from sentrio.cluster.router.administration.worker_totals import WorkerTotals
from sentrio.cluster.router.client import Client, Handlers
from sentrio.cluster.router.execution.coordination import Coordination
from sentrio.cluster.router.planning.broadcasts import Broadcasts
from sentrio.cluster.router.planning.scripts import ScriptPlans
from sentrio.cluster.router.sessions.auth_gate import AuthGate
from sentrio.cluster.router.sessions.blocking.routing import BlockingRouter
from sentrio.cluster.router.sessions.broadcasting import Broadcasting
from sentrio.cluster.router.sessions.caching import Caching
from sentrio.cluster.router.sessions.cross_slot import CrossSlotRequests
from sentrio.cluster.router.sessions.denials import DenialReporter
from sentrio.cluster.router.sessions.guard import RouterGuard
from sentrio.cluster.router.sessions.logins import Logins
from sentrio.cluster.router.sessions.module_commands import KeylessModuleRouter
from sentrio.cluster.router.sessions.pubsub.subscriptions import Subscriptions
from sentrio.cluster.router.sessions.rights import Rights
from sentrio.cluster.router.sessions.scans import route_scan
from sentrio.cluster.router.sessions.transactions import TransactionRouter
from sentrio.cluster.router.upstream.connector import PoolConnector
from sentrio.cluster.router.upstream.discovery import Discovery
from sentrio.cluster.router.upstream.dispatcher import RETRY_DELAY_NS, Dispatcher
from sentrio.cluster.router.upstream.isolation import IsolationDetector
from sentrio.cluster.router.upstream.supervisor import ConnectionSupervisor
from sentrio.cluster.router.upstream.watchdog import Watchdog
from sentrio.cluster.router.workers.siblings import Siblings
from sentrio.node.client.login import Credentials
from sentrio.node.config.logins import SECRET_DIRECTIVES, find_secret
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.information import Fields, Section
from sentrio.node.protocol.replies import ERROR
from sentrio.node.services.diagnostics.request_times import BUSY_FIELD, collect_router_times
from sentrio.node.services.tracking.commands import Tracking
from sentrio.node.telemetry.samples import read_router_times

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Sequence

    from sentrio.node.client.address import Address
    from sentrio.node.engine.session import Session
    from sentrio.node.server.connection import Connection
    from sentrio.node.server.server import Server
    from sentrio.node.services.clients.connection import Connections
    from sentrio.node.services.clients.limits import ClientLimits
    from sentrio.node.telemetry.telemetry import Telemetry


class Router(Component):
    """Serves the clients of a router."""

    follows_load = True

    def __init__(
        self,
        server: Server,
        seeds: Iterable[Address],
        connections: Connections,
        limits: ClientLimits,
        tracking: Tracking,
        telemetry: Telemetry,
        siblings: Siblings | None,
    ) -> None:
        """Build the router's parts. It discovers the cluster from the nodes in ``seeds``."""
        super().__init__(server.engine)
        config = server.config
        self.siblings = siblings  # None if the router is a single process
        self._nursery: trio.Nursery | None = None
        # The number of connections to nodes, and their memory use. Both are computed in each tick,
        # to keep INFO cheap.
        self._links = self._link_memory = 0
        self.dispatcher = Dispatcher(server.engine, server.loop)
        dispatcher, network = self.dispatcher, server.tls.to_nodes
        auth_gate = AuthGate(dispatcher, connections)
        self.discovery = Discovery(dispatcher, network, server.log, seeds, self._start)
        self.discovery.on_password_check.append(auth_gate.set_password_required)
        self._connector = PoolConnector(dispatcher, self.discovery, network)
        self.supervisor = ConnectionSupervisor(dispatcher, self._connector, self._start)
        self._watchdog = Watchdog(dispatcher, self.discovery, self._start)
        self._isolation = IsolationDetector(self.discovery, server.network, server.log, self._start)

        self._info = RouterInfo(server.engine)
        self._settings = SettingsFollower(dispatcher, self.discovery, limits)
        broadcasts = Broadcasts(dispatcher, list_report_merges(dispatcher, self._info))
        scripts = ScriptPlans(dispatcher, broadcasts)
        self.coordination = Coordination(dispatcher, scripts.planner, self._start)

        handlers: Handlers = {}
        broadcasting = Broadcasting(dispatcher, self.discovery, broadcasts, self._start)
        broadcasting.reply_filters[b"config|resetstat"] = self._reset_statistics
        broadcasting.user_filters[b"info"] = self._info.adapt_to_user
        self._subscriptions = Subscriptions(server, handlers, dispatcher)
        logins = Logins(handlers, dispatcher, auth_gate, self._subscriptions.note_login)
        connections.on_secret_proved.append(logins.admit_operator)
        self.rights = Rights(server, dispatcher, broadcasting)
        tracking.invalidations.user_finders.append(self.rights.find_user)
        denials = DenialReporter(server, dispatcher)
        server.engine.observers.forwarded_errors.append(denials.note_error)
        cross_slot = CrossSlotRequests(self.coordination, scripts, broadcasting)
        transactions = TransactionRouter(handlers, cross_slot, broadcasting)
        self._watches = transactions.watches
        self.blocking = BlockingRouter(handlers, cross_slot, self.supervisor.recoveries)
        self._module_commands = KeylessModuleRouter(dispatcher)
        self._caching = Caching(handlers, dispatcher, tracking, siblings, self._start)
        self._subscriptions.on_disconnect.append(self._caching.clear_caches)
        handlers[b"scan"] = route_scan
        self.guard = RouterGuard(
            handlers,
            logins,
            self.rights,
            transactions,
            cross_slot,
            broadcasting,
            self.blocking,
            self._module_commands,
            self._subscriptions.pending,
        )

        self._peers = Peers(
            server,
            dispatcher,
            self.discovery,
            self._isolation,
            siblings,
            self._describe_recent_times,
        )
        self.discovery.on_growth.append(lambda: self._start(self._peers.announce))
        add_server_handlers(handlers, broadcasting)
        clients = ClusterClients(
            handlers, dispatcher, self._peers, broadcasting, scripts, self._start
        )
        users = UserRouting(
            handlers,
            dispatcher,
            self.discovery,
            self._peers,
            clients,
            self.rights,
            auth_gate,
            siblings,
            self._start,
        )
        broadcasting.observers[b"script|flush"] = clients.flush_scripts_elsewhere
        ConfigRouting(handlers, dispatcher, broadcasting, self._settings, users, clients, siblings)
        self._monitoring = MonitorRouting(handlers, dispatcher, self._peers, scripts, self._start)
        affinity = self.coordination.affinity
        self._colocation = Colocation(dispatcher, self.discovery, affinity, self._start)
        self._drain = Drain(
            server, self._peers, self.coordination, self.blocking.registry, siblings
        )
        self._totals: WorkerTotals | None = None
        if siblings is None:
            pause = partial(clients.begin, clients.pause)
            handlers[b"client|pause"] = handlers[b"client|unpause"] = pause
        else:
            self._totals = WorkerTotals(
                siblings, broadcasting, self._info, self.coordination.patterns
            )
            telemetry.totals.append(self._totals.collect)
            WorkerState(handlers, siblings, broadcasting, clients, self.rights.log, self._totals)
        telemetry.sources.append(lambda: read_router_times(server.engine.times))
        config.on_change(("router-order", "router-timeout"), self._configure)
        config.on_change(
            ("masteruser", "masterauth", "requirepass", *SECRET_DIRECTIVES), self._log_in
        )
        self._configure()
        self._log_in()

    def _configure(self) -> None:
        config = self.engine.config
        self.dispatcher.timeout_ns = config.integer("router-timeout") * 1_000_000
        self.guard.is_fully_ordered = config.text("router-order") == "full"

    def _log_in(self) -> None:
        config = self.engine.config
        # Always send a user name, because AUTH with a name also succeeds at nodes that need no
        # password.
        user = config.text("masteruser") or "default"
        password = config.text("masterauth") or config.text("requirepass")
        secret = find_secret(config)
        self.discovery.log_in(Credentials(secret=secret) if secret else Credentials(user, password))
        # That has closed the connections by which the nodes know that this router is up.
        self._start(self._peers.announce)

    def sections(self) -> Sequence[Section]:
        return [Section(ROUTER_SECTION, self._collect), Section("Stats", self.rights.log.collect)]

    def reset_statistics(self) -> None:
        self.rights.log.reset_counts()
        self.coordination.patterns.clear()
        self._info.node_counts.clear()
        if self._totals is not None:
            self._totals.clear()

    def _collect(self) -> Fields:
        return [
            ("router_state", self._isolation.state),
            ("router_workers", 1 if self.siblings is None else sum(self.siblings.table.is_ready)),
            ("router_mem_clients", self.engine.client_stats.clients_memory),
            ("router_links", self._links),
            ("router_mem_links", self._link_memory),
            ("router_transactions", self.coordination.count_jobs()),
            ("router_distributed_requests", self.coordination.executed),
            ("router_transaction_batches", self.coordination.committed),
            ("router_transaction_retries", self.coordination.retries),
            ("router_script_mispredictions", self.coordination.mispredictions),
            ("router_colocated_slots", self._colocation.moved_slots),
            ("router_awaited_keys", len(self.blocking.registry.awaited)),
            ("router_returned_pops", self.blocking.registry.returns.returned),
            ("router_abandoned_pops", self.blocking.registry.returns.lost),
            ("router_recoveries", self.supervisor.recoveries.count),
            ("router_slow_reads", len(self.supervisor.claims.running)),
            *collect_router_times(self.engine.times, self.engine.clock.monotonic_ns()),
            *self.coordination.patterns.collect(),
        ]

    def _describe_recent_times(self) -> str:
        """Return the recent figures of all workers as lines of INFO, or "" if there are none."""
        times = self.engine.times
        fields = dict(collect_router_times(times, self.engine.clock.monotonic_ns()))
        if self._totals is not None:
            fields[BUSY_FIELD] = self._totals.measure_busy_percent()
        return "".join(
            f"{name.removeprefix('router_')}:{value}\r\n"
            for name, value in fields.items()
            if name.startswith("router_recent_") and value not in (0, "count=0")
        )

    def _reset_statistics(self, argv: list[bytes], wire: bytes) -> bytes:
        """Reset the router's own counters when the nodes have reset theirs."""
        if wire[0] != ERROR:
            self.engine.reset_statistics()
        return wire

    def receive(self, connection: Connection) -> None:
        """Route the requests of a client that has just connected."""
        session = connection.session
        session.promises = Client(connection, self.dispatcher)

    def tick(self, now_ns: int) -> None:
        self.dispatcher.close_stale()
        self._connector.tick(now_ns)
        self._watchdog.tick(now_ns)
        self._isolation.tick(now_ns)
        self.blocking.registry.tick(now_ns)
        self._module_commands.tick()
        self.supervisor.claims.tick()
        self._subscriptions.tick(now_ns)
        self.rights.tick(now_ns)
        self.coordination.tick(now_ns)
        self._colocation.tick()
        self._watches.tick()
        self._caching.tick()
        links = [link for pool in self.dispatcher.pools for link in pool.upstreams.values()]
        for link in links:
            link.acknowledge_if_idle(now_ns)
        self.dispatcher.flush()
        self._links = len(links) + len(self._subscriptions.feeds)
        self._link_memory = sum(link.memory for link in links) + self._subscriptions.order.size

    def idle_time(self) -> float:
        dispatcher = self.dispatcher
        is_busy = (
            self.coordination.batches
            or self.coordination.masters.has_work
            or self.coordination.read_masters.has_work
            or self.supervisor.claims.running
            or self._watches.ended
            or self._subscriptions.is_active
            or not self.rights.is_settled
            or any(pool.is_busy or pool.awaits_pushes for pool in dispatcher.pools)
            or any(
                target.silent_since_ns or target.has_missed_probe
                for target in dispatcher.slots.targets.values()
            )
        )
        return 0.0 if is_busy or self.coordination.count_jobs() else MAX_IDLE_SECONDS

    def session_closed(self, session: Session) -> None:
        self.session_reset(session)
        if isinstance(session.promises, Client):
            session.promises.last = None  # break the reference cycle between request and client

    def session_reset(self, session: Session) -> None:
        """End the client's subscriptions, MONITOR and watch."""
        client = session.promises
        if isinstance(client, Client):
            self._subscriptions.forget(session)
            self._monitoring.forget(session)
            self._watches.end(client)

    def _start(self, task: Callable[[], Awaitable[None]]) -> None:
        if self._nursery is not None:
            self._nursery.start_soon(self._run_guarded, task)

    async def _run_guarded(self, task: Callable[[], Awaitable[None]]) -> None:
        """Run a background task, and log its exceptions so that a bug does not end the server."""
        try:
            await task()
        except Exception:
            self.dispatcher.report_bug()

    async def run(self) -> None:
        async with trio.open_nursery() as self._nursery:
            self._nursery.start_soon(self.discovery.run)
            self._start(self._peers.run)
            self._start(self._settings.run)
            if self._totals is not None:
                self._start(self._totals.run)
            self._nursery.start_soon(self._drain.run)
            if self.siblings is not None:
                self._nursery.start_soon(self.siblings.serve, self.discovery, self.dispatcher)
            try:
                await self._keep_retrying()
            finally:
                # Network callbacks may still call `_start` while the nursery closes.
                self._nursery = None

    async def _keep_retrying(self) -> None:
        while True:
            await self.dispatcher.retry_needed.wait()
            self.dispatcher.retry_needed = trio.Event()
            while self.supervisor.retry():  # noqa: ASYNC110 as many as there are
                await trio.sleep(RETRY_DELAY_NS / 1e9)
