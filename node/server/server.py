"""A running server: an engine, its components and the event loop, in one trio nursery."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import socket
import sys
import traceback
from collections.abc import Awaitable, Callable, Sequence
from functools import cached_property, partial
from types import FrameType
from typing import Final, Protocol

import trio

from sentrio.node.config import Config, ConfigError
from sentrio.node.disk.disk import Disk
from sentrio.node.disk.files import Files
from sentrio.node.disk.log_writer import write_in_background
from sentrio.node.engine.command import Command
from sentrio.node.engine.component import (
    MAX_IDLE_SECONDS,
    SLOW_TICK_SECONDS,
    Component,
    has_periodic_work,
)
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.guards import STAGE_SHUTDOWN
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.data_type import DataType, TypeRegistry
from sentrio.node.keyspace.database import CLIENTS_PAUSED
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.protocol.resp import NO_REPLY, Reply
from sentrio.node.server.event_loop import EventLoop
from sentrio.node.server.fatal_requests import report_fatal_request
from sentrio.node.server.handshakes import TlsHandshakes
from sentrio.node.server.tls import Tls
from sentrio.node.server.version_check import VersionCheck
from sentrio.node.server.warmup import Warmup
from sentrio.node.structures.collection import Limits
from sentrio.node.system.clock import Clock
from sentrio.node.system.log import WARNING, Log
from sentrio.node.system.network import Network, is_address_unavailable, is_family_unsupported

MAX_IDLE_BATCHES: Final = 10
"""A server with no more batches of requests than this between two ticks counts as idle."""
MAX_IDLE_BATCHES_PER_SECOND: Final = 25
"""With more, asking the components after each batch costs more than the ticks that it saves."""
LOAD_TICK_SECONDS: Final = 0.25
"""How often a busy server ticks the components that follow the load."""
LOAD_TICK_WORK_NS: Final = 20_000_000
"""The next tick includes those components anyway once commands have taken this long."""
HEARTBEAT_COMMANDS: Final = (b"ping", b"replconf", b"info")
"""What sentinels and replicas send to an idle server. These commands cause no periodic work."""
MIN_IDLE_WAIT_SECONDS: Final = 0.02
TIMER_TOLERANCE_SECONDS: Final = 0.002  # components round their deadlines to milliseconds
SHUTDOWN_FAILED: Final = b"ERR Errors trying to SHUTDOWN. Check logs."


class ShutdownRefused(Exception):
    """Raised by a shutdown hook if the server must not exit. The reason has been logged."""


class ShutdownTooEarly(ShutdownRefused):
    """The server must not exit yet. ``possible`` is set when it may."""

    def __init__(self, possible: trio.Event) -> None:
        super().__init__()
        self.possible = possible


class ShutdownRequest:
    """The options of SHUTDOWN.

    save      save the data or not; None: as configured
    now       do not wait for replicas
    force     exit even if the data cannot be saved
    safe      in a cluster, refuse while the node is a master with slots
    failover  in a cluster, hand the master's role over to a replica first
    """

    __slots__ = ("save", "now", "force", "safe", "failover")

    def __init__(self, words: Sequence[str] = ()) -> None:
        self.save = True if "save" in words else False if "nosave" in words else None
        self.now = "now" in words
        self.force = "force" in words
        self.safe = "safe" in words
        self.failover = "failover" in words


class ShutdownDelay(Protocol):
    """A component that may postpone a shutdown, to wait for replicas for example."""

    def begin(self, request: ShutdownRequest) -> bool:
        """Return True to postpone the shutdown.

        This component must then call `Server.finish_shutdown` when the shutdown may proceed.
        """

    def abort(self) -> bool:
        """Cancel the shutdown that this component has postponed. Return False if there is none."""


class SocketAcceptor(Protocol):
    """Takes a server's new connections in its place, to pass them to other processes."""

    def accept(self, is_encrypted: bool, sock: socket.socket, peer: object) -> None:
        """Take ownership of an accepted socket, before its TLS handshake."""


class LoadFailed(Exception):
    """The data on disk cannot be loaded. The reason has been logged."""


class CannotListen(Exception):
    """The server cannot listen on an address or port. The reason has been logged."""


class Server:
    """One server: an engine, its components and the event loop, with their life cycle.

    Data nodes, routers and sentinels are all instances of this class, and differ only in the
    components that ``build`` returns. ``build`` receives the server, from which the components take
    the engine, the event loop and the configuration. The components are installed in the order
    returned.

    ``clock``, ``network`` and ``files`` are the interfaces to the operating system, which tests and
    the simulator replace. ``seed`` makes all random choices reproducible, including IDs. ``types``
    are the data types that the keyspace can store.

    The life cycle, and the lists in which components register for each step:

    1. The constructor builds and installs the components. It raises ConfigFileError if the
       configuration is invalid.
    2. :meth:`run` opens the listeners (``listen_hooks``) and starts the tasks: the event loop, the
       periodic work, the timeouts of blocked clients, and ``Component.run`` of each component.
    3. The data is loaded (``loaders``, then ``loaded_hooks``). Clients can already connect.
    4. :meth:`shut_down` runs ``shutdown_checks``, ``shutdown_delays`` and ``shutdown_hooks``, and
       makes :meth:`run` return. :meth:`stop` skips these steps, so it saves nothing.

    A server runs once. All its tasks share one trio thread, so its state needs no locks.

    Example::

        server = compose(config, log, SystemClock(), SystemNetwork())
        async with trio.open_nursery() as nursery:
            await nursery.start(watch_signals, server)
            await server.run()
            nursery.cancel_scope.cancel()
    """

    def __init__(
        self,
        config: Config,
        log: Log,
        clock: Clock,
        network: Network,
        build: Callable[[Server], Sequence[Component]],
        files: Files | None = None,
        seed: int | None = None,
        types: Sequence[DataType] = (),
    ) -> None:
        self.config = config
        self.log = log
        self.clock = clock
        self.network = network
        self.limits = Limits()
        count = "cluster-databases" if config.boolean("cluster-enabled") else "databases"
        keyspace = Keyspace(config.integer(count), TypeRegistry(types), self.limits, seed)
        self.stall_watch = network.open_stall_watch()  # not started until a component needs it
        self.engine = Engine(config, clock, log, keyspace, self.stall_watch)
        self.disk = Disk(files or Files())
        self.disk.on_resumption.append(self.engine.refresh)
        self.run_id = f"{keyspace.random.getrandbits(160):040x}"  # the `run_id` in INFO
        self.loop = EventLoop(self.engine, network)
        self.engine.fail_stop.on_stop += [partial(report_fatal_request, self.loop), self._log_cause]
        self.tls = Tls(config, log, network)
        self.versions = VersionCheck(log, clock)
        self._handshakes = TlsHandshakes(self.loop, self.tls)

        # Listening.
        self.ports: list[int] = []  # the TCP port for clients, if any
        self.tls_ports: list[int] = []  # the TLS port for clients, if any
        self.has_listeners = True  # False if another process accepts this server's clients
        self.acceptor: SocketAcceptor | None = None  # None: this process serves its clients itself
        self._listening = False  # :meth:`listen` has succeeded
        # Called in order to open further listening sockets. Each may raise CannotListen.
        self.listen_hooks: list[Callable[[], None]] = []

        # Loading.
        # Functions that load the data from disk at startup, while clients can already connect. Each
        # may raise LoadFailed.
        self.loaders: list[Callable[[], Awaitable[None]]] = []
        # Called in order when the data has been loaded, before clients can access it.
        self.loaded_hooks: list[Callable[[], None]] = []
        self.is_starting = True  # until the data has been loaded for the first time
        self.loading = False  # data is being loaded, at the start or from a master
        self.async_loading = False  # while loading, clients can still access the old data
        self.warmup = Warmup()
        self._load_scope = trio.CancelScope()

        # Shutdown.
        self._stop = trio.Event()  # set when :meth:`run` must return
        # Called before the server waits for replicas, and again before it exits. Each raises
        # ShutdownTooEarly while the data must not be saved. Unlike a hook, a check also stops a
        # forced shutdown.
        self.shutdown_checks: list[Callable[[ShutdownRequest], None]] = []
        # Called in order before the server exits. A hook that raises ShutdownRefused prevents the
        # exit, unless the shutdown is forced.
        self.shutdown_hooks: list[Callable[[ShutdownRequest], None]] = []
        self.shutdown_delays: list[ShutdownDelay] = []  # consulted in order, before the hooks
        self.shutdown_postponed = False  # a shutdown is waiting for replicas, or for clients
        self.replaced = trio.Event()  # set when a new process has taken over the listening sockets
        self.temp_file = ""  # a temporary file to delete if the process exits at once; "": none

        # Periodic work.
        self._tick_scope = trio.CancelScope()  # its deadline is the time of the next tick
        self._full_tick_at = 0.0  # when the components without due work are ticked too
        self._slow_tick_at = 0.0  # when even an undisturbed server ticks every component
        self._load_tick_at = 0.0  # when the components that follow the load are ticked next
        self._load_tick_spent_ns = 0  # ``engine.statistics.spent_ns`` at their last tick
        self._ticked_cycles = 0  # ``loop.statistics.cycles`` at the last tick or end of idling
        self._counts = (0, 0)  # heartbeats and other commands at the last `reconsider_idling`
        self.is_undisturbed = False  # idle since the last tick, with no requests but heartbeats
        self._active_components: tuple[Component, ...] = ()  # those that need every tick
        self._last_busy: Component | None = None  # the likeliest to have work, so it is asked first

        # Callbacks for DEBUG CRASH-AND-RECOVER, called with a delay in seconds. A callback
        # re-executes the process, and returns only if that fails.
        self.on_crash_request: list[Callable[[float], None]] = []
        # The delay in seconds between this process's shutdown and its restart, or None for no
        # restart.
        self.restart_delay: float | None = None
        self._timers_changed = trio.Event()  # set when a blocked client has a new earliest deadline
        self.engine.blocking.on_deadline_change.append(self._wake_timers)
        for component in build(self):
            self.engine.install(component)
        for component in self.engine.components:
            component.installed()
        for statement in config.statements("rename-command"):
            self._rename_command(statement.words, statement.refuse)
        self._copy_limits()
        config.on_change(
            (
                "hash-max-listpack-entries",
                "hash-max-listpack-value",
                "hll-sparse-max-bytes",
                "list-max-listpack-size",
                "set-max-intset-entries",
                "set-max-listpack-entries",
                "set-max-listpack-value",
                "stream-idmp-duration",
                "stream-idmp-maxsize",
                "stream-node-max-bytes",
                "stream-node-max-entries",
                "string-compression",
                "zset-max-listpack-entries",
                "zset-max-listpack-value",
                "maxclients",
                "client-query-buffer-limit",
                "proto-max-bulk-len",
                "client-output-buffer-limit",
                "repl-backlog-size",
                "tcp-keepalive",
            ),
            self._copy_limits,
        )
        config.on_change("dir", self._hold_folders)
        config.on_change("bind", self._change_bind)
        config.on_change(("port", "tls-port"), self._change_port)

    def _hold_folders(self) -> None:
        with self.disk.blocking():
            for path in filter(os.path.isabs, (self.config.file, self.log.path)):
                self.disk.hold(os.path.dirname(path))  # noqa: PTH120
            self.disk.hold(self.config.text("dir"), is_current=True)

    def _rename_command(self, words: Sequence[str], refuse: Callable[[str], Exception]) -> None:
        try:
            self.engine.table.rename(os.fsencode(words[0]), os.fsencode(words[1]))
        except KeyError:
            raise refuse("No such command in rename-command") from None
        except ValueError:
            raise refuse("Target command name already exists") from None

    def _copy_limits(self) -> None:
        config = self.config
        values = self.limits
        values.hash_max_listpack_entries = config.integer("hash-max-listpack-entries")
        values.hash_max_listpack_value = config.integer("hash-max-listpack-value")
        values.hll_sparse_max_bytes = config.integer("hll-sparse-max-bytes")
        values.proto_max_bulk_len = config.integer("proto-max-bulk-len")
        values.list_max_listpack_size = config.integer("list-max-listpack-size")
        values.set_max_intset_entries = config.integer("set-max-intset-entries")
        values.set_max_listpack_entries = config.integer("set-max-listpack-entries")
        values.set_max_listpack_value = config.integer("set-max-listpack-value")
        values.stream_idmp_duration = config.integer("stream-idmp-duration")
        values.stream_idmp_maxsize = config.integer("stream-idmp-maxsize")
        values.stream_node_max_bytes = config.integer("stream-node-max-bytes")
        values.stream_node_max_entries = config.integer("stream-node-max-entries")
        values.zset_max_listpack_entries = config.integer("zset-max-listpack-entries")
        values.zset_max_listpack_value = config.integer("zset-max-listpack-value")
        self.engine.keyspace.compresses_strings = config.boolean("string-compression")
        limits = self.loop.limits
        limits.max_clients = config.integer("maxclients")
        limits.query_buffer = config.integer("client-query-buffer-limit")
        limits.bulk_size = config.integer("proto-max-bulk-len")
        for connection in self.loop.connections.values():
            self.loop.receiver.update_bulk_limit(connection.session)
        limits.keep_alive = config.integer("tcp-keepalive")
        self.engine.output_limits.limit_buffers(list(config.output_buffer_limits().values()))

    # Listening.

    def listen(self) -> None:
        """Open all listening sockets. Raises CannotListen."""
        if self.tls.wanted:
            try:
                self.tls.configure()
            except ConfigError:
                self.log.warning("Failed to configure TLS. Check logs for more info.")
                raise CannotListen from None
        if not self.has_listeners:
            self.ports = list(filter(None, [self.config.integer("port")]))
            self.tls_ports = list(filter(None, [self.config.integer("tls-port")]))
            return
        plain, encrypted = self._open_listeners()
        sockets = plain + encrypted
        path = self.config.text("unixsocket")
        if path:
            try:
                sockets.append(
                    self.network.listen_unix(
                        path,
                        self.config.integer("unixsocketperm"),
                        self.config.integer("tcp-backlog"),
                    )
                )
                if group := self.config.text("unixsocketgroup"):
                    shutil.chown(path, group=group)
            except LookupError as error:
                self.log.warning(f"Failed opening Unix socket: {error}. Check unixsocketgroup")
                raise CannotListen from None
            except OSError as error:
                self.log.warning(f"Failed opening Unix socket: bind: {error.strerror}")
                raise CannotListen from None
        if not sockets:
            self.log.warning("Configured to not listen anywhere, exiting.")
            raise CannotListen
        self._add_listeners(sockets, encrypted)
        for hook in self.listen_hooks:
            hook()
        self._listening = True

    def _open_listeners(self) -> tuple[list[socket.socket], list[socket.socket]]:
        """Return the sockets that listen for clients without and with TLS. Raises CannotListen."""
        port = self.config.integer("port")
        found = self.listen_on_port(port, "tcp") if port else []
        self.ports = [port] if found else []
        port = self.config.integer("tls-port")
        try:
            encrypted = self.listen_on_port(port, "tls") if port else []
        except CannotListen:
            for listener in found:
                listener.close()
            raise
        self.tls_ports = [port] if encrypted else []
        return found, encrypted

    def _add_listeners(
        self, listeners: Sequence[socket.socket], encrypted: Sequence[socket.socket]
    ) -> None:
        """Accept clients from all ``listeners``. Those that are also in ``encrypted`` use TLS."""
        accept = self.serve_socket if self.acceptor is None else self.acceptor.accept
        for listener in listeners:
            self.loop.acceptor.add_listener(listener, partial(accept, listener in encrypted))

    def serve_socket(self, is_encrypted: bool, sock: socket.socket, peer: object) -> None:
        """Take ownership of an accepted socket, and serve its client in this process."""
        if is_encrypted:
            self._handshakes.begin(sock, peer)
        else:
            self.loop.acceptor.adopt(sock, peer)

    def listen_on_port(self, port: int, kind: str, directive: str = "bind") -> list[socket.socket]:
        """Return sockets that listen on ``port`` at all addresses of a directive.

        ``kind`` describes them in the log. Raises CannotListen.
        """
        found: list[socket.socket] = []
        for address in self.config.values(directive):
            optional = address.startswith("-")
            host = address[1:] if optional else address
            if not host:
                continue
            try:
                found.extend(self.network.listen(host, port, self.config.integer("tcp-backlog")))
            except OSError as error:
                reason = error.strerror or str(error)
                self.log.warning(
                    f"Warning: Could not create server {kind.upper()} listening socket "
                    f"{host}:{port}: bind: {reason}"
                )
                if is_family_unsupported(error) or (optional and is_address_unavailable(error)):
                    continue
                for listener in found:
                    listener.close()
                self.log.warning(f"Failed listening on port {port} ({kind}), aborting.")
                raise CannotListen from None
        return found

    def _change_bind(self) -> None:
        self._listen_again("Failed to bind to specified addresses.")

    def _change_port(self) -> None:
        self._listen_again("Unable to listen on this port. Check server logs.")

    def _listen_again(self, refusal: str) -> None:
        """Apply CONFIG SET bind or port. Connected clients are not affected.

        The old sockets are closed first, because a new one may use the same address. Raises
        ConfigError, after which the configuration restores the old values and calls this again.
        """
        if not self._listening:
            return
        if self.config.integer("tls-port") and self.tls.clients is None:
            self.tls.configure()
        for listener in self.loop.acceptor.take_tcp_listeners():
            listener.close()
        try:
            plain, encrypted = self._open_listeners()
        except CannotListen:
            raise ConfigError(refusal) from None
        self._add_listeners(plain + encrypted, encrypted)

    def count_clients(self) -> int:
        """Return how many clients are connected, or in their TLS handshake."""
        return len(self.loop.connections) + self._handshakes.count

    # Running and shutting down.

    async def run(
        self,
        *,
        initialized: Callable[[], None] | None = None,
        ready: Callable[[], None] | None = None,
    ) -> None:
        """Run the server until :meth:`stop`.

        ``initialized`` is called when clients can connect, and ``ready`` when the data has been
        loaded. On return, all sockets are closed and all tasks have ended. Raises CannotListen and
        LoadFailed.
        """
        failed = False
        try:
            self.listen()
            self._hold_folders()
            async with trio.open_nursery() as nursery:
                tasks = [self._run_disk, *(component.run for component in self.engine.components)]
                for task in (*tasks, self._run_timers, self._run_ticks, self._serve_clients):
                    nursery.start_soon(self._run_task, task, name=task)
                if initialized is not None:
                    initialized()
                try:
                    with self._load_scope, self.disk.blocking():
                        await self.load()
                        for hook in self.loaded_hooks:
                            hook()
                    self.is_starting = False
                except LoadFailed:
                    failed = True
                else:
                    if ready is not None and not self._stop.is_set():
                        ready()
                    await self._stop.wait()
                nursery.cancel_scope.cancel()
        finally:
            self._handshakes.close()
            self.loop.close()
            self.stall_watch.stop()
        if failed:
            raise LoadFailed

    async def _run_disk(self) -> None:
        with write_in_background(self.log, self.disk.files):
            await self.disk.run()

    async def _run_task(self, task: Callable[[], Awaitable[None]]) -> None:
        """Run a task, and end the process at once if it fails.

        A barrier may have failed halfway. While the exception made its way out, other tasks and
        their ``finally`` clauses would write files and send replies.
        """
        try:
            await task()
        except Exception as error:
            self.engine.fail_stop.stop(f"a task has failed with {error!r}")
            raise

    def _log_cause(self) -> None:
        if sys.exception() is not None:
            self.log.write(WARNING, "This error ends the server:", traceback.format_exc())

    async def load(self) -> None:
        """Load the data from disk. Raises LoadFailed."""
        for load in self.loaders:
            await load()

    async def _serve_clients(self) -> None:
        loop = self.loop
        wait_ready = self.network.wait_ready
        note_progress = self.stall_watch.note_progress
        # Execute the first request only when all other tasks have started. Tasks run in random
        # order, so it takes two checkpoints to be sure that each of them has run once.
        for _ in range(2):
            await trio.lowlevel.checkpoint()
        while True:
            idle = loop.serve()
            note_progress()
            if loop.idling:
                self.reconsider_idling()
            if idle:
                await wait_ready(loop.poller)
            else:
                await trio.lowlevel.checkpoint()

    def stop(self) -> None:
        """Make :meth:`run` return. Any task may call this."""
        self._stop.set()
        self._load_scope.cancel()

    def shut_down(self, request: ShutdownRequest) -> bool:
        """Shut the server down: execute no more requests, and make :meth:`run` return.

        Return False if the shutdown has been postponed to wait for replicas. Raises ShutdownRefused
        if a hook prevents it, because the data cannot be saved, for example.
        """
        if self._stop.is_set():
            return True
        if not self.shutdown_postponed:
            self._check_shutdown(request)
            self.log.notice("User requested shutdown...")
            if not any(delay.begin(request) for delay in self.shutdown_delays):
                self.finish_shutdown(request)
        return not self.shutdown_postponed

    def abort_shutdown(self) -> bool:
        """Cancel a postponed shutdown. Return False if there is none."""
        return any(delay.abort() for delay in self.shutdown_delays)

    def _check_shutdown(self, request: ShutdownRequest) -> None:
        for check in self.shutdown_checks:
            check(request)

    def finish_shutdown(self, request: ShutdownRequest) -> None:
        """Shut the server down without waiting for replicas. Raises ShutdownRefused."""
        self._check_shutdown(request)
        for hook in self.shutdown_hooks:
            try:
                with self.disk.blocking():
                    hook(request)
            except ShutdownRefused:
                if not request.force:
                    self.log.warning(
                        "Errors trying to shut down the server. Check the logs for more "
                        "information."
                    )
                    raise
        self.disk.drain()
        self.engine.guards.add(STAGE_SHUTDOWN, _drop_request)
        # Tasks that are already due still run once. They must not add to the log, because the
        # hooks have recorded where it ends.
        self.engine.cron_paused = True
        self.engine.keyspace.inhibit_expiry(CLIENTS_PAUSED, True)
        self.stop()

    @cached_property
    def _periodic_components(self) -> tuple[Component, ...]:
        return tuple(filter(has_periodic_work, self.engine.components))

    async def _run_ticks(self) -> None:
        """Tick the components with work ``hz`` times a second, and the others once a second."""
        loop = self.loop
        wait, counted_cycles, counted_at, may_idle = 0.0, 0, trio.current_time(), True
        while True:
            period = 1.0 / self.config.integer("hz")
            with trio.move_on_after(wait or period) as self._tick_scope:
                await trio.sleep_forever()
            self.stall_watch.note_progress()
            wait, loop.idling = 0.0, False
            if self.engine.cron_paused:
                continue
            self.engine.refresh()
            now, cycles = trio.current_time(), loop.statistics.cycles
            is_quiet = cycles - self._ticked_cycles <= MAX_IDLE_BATCHES
            self._ticked_cycles = cycles
            if now < self._full_tick_at - TIMER_TOLERANCE_SECONDS:
                idle = self._tick_due(is_quiet, not is_quiet and self._begin_load_tick(now))
                self.is_undisturbed &= idle > period
            else:
                limit = MAX_IDLE_BATCHES_PER_SECOND * (now - counted_at)
                may_idle = cycles - counted_cycles <= limit
                counted_cycles, counted_at = cycles, now
                idle = self._tick_all(now, period, is_quiet and may_idle)
                if not may_idle:
                    self._leave_whole_second()
            if may_idle and idle > 0:
                loop.idling = idle > period
                left = max(self._full_tick_at - trio.current_time(), TIMER_TOLERANCE_SECONDS)
                wait = min(max(idle, period), left)

    def _tick_all(self, now: float, period: float, is_quiet: bool) -> float:
        """Do the work of each second. Return the seconds that the next tick may wait."""
        # Timers and other tasks execute commands too.
        self.is_undisturbed &= self.engine.statistics.executed == sum(self._counts)
        components = self._active_components
        if not self.is_undisturbed or now >= self._slow_tick_at:
            components = self._periodic_components
            self._slow_tick_at = now + SLOW_TICK_SECONDS - MAX_IDLE_SECONDS / 2
        self._tick(components)
        idle = self._ask_idle_time(components) if is_quiet else 0.0
        self.is_undisturbed = idle > period
        self._full_tick_at = now + MAX_IDLE_SECONDS
        if self.is_undisturbed:
            # Wake on a whole second, so that all idle servers on the host wake together. Running on
            # a CPU that is already awake is much cheaper.
            self._full_tick_at = trio.current_time() + until_whole_second(self.clock.wall())
        return idle

    def _leave_whole_second(self) -> None:
        """Move the work of each second to a moment that depends on this server's ID.

        If all busy servers of a host did that work together, every request would wait for a core.
        """
        now, offset = trio.current_time(), int(self.run_id[:4], 16) / (1 << 16)
        self._full_tick_at = now + until_whole_second(now + offset)

    def _begin_load_tick(self, now: float) -> bool:
        """Return whether the components that follow the load are due. If so, note their tick."""
        spent_ns = self.engine.statistics.spent_ns
        if now < self._load_tick_at and spent_ns - self._load_tick_spent_ns < LOAD_TICK_WORK_NS:
            return False
        self._load_tick_at, self._load_tick_spent_ns = now + LOAD_TICK_SECONDS, spent_ns
        return True

    def _tick_due(self, is_quiet: bool, is_load_tick: bool) -> float:
        """Tick the components whose work is due. Return the seconds that the next tick may wait."""
        if self._is_in_transition() or self.engine.suspension.is_active:
            self._tick(self._periodic_components)
            return 0.0
        due, idle = [], MAX_IDLE_SECONDS
        for each in self._periodic_components:
            seconds = 0.0 if is_load_tick and each.follows_load else each.idle_time()
            if seconds < MIN_IDLE_WAIT_SECONDS:
                due.append(each)
            elif seconds < idle:
                idle = seconds
        if due or self._handshakes.count:
            self._tick(tuple(due))
            return self.idle_time() if is_quiet else 0.0
        return idle if is_quiet else 0.0

    def _is_in_transition(self) -> bool:
        return self.loading or self.async_loading or self.shutdown_postponed

    def reconsider_idling(self) -> None:
        """Leave idle mode if there were many requests, or a component now has periodic work."""
        many = self.loop.statistics.cycles - self._ticked_cycles > MAX_IDLE_BATCHES
        # Asking all components costs several times as much as answering a heartbeat.
        if not many and self._has_served_only_heartbeats():
            return
        self.is_undisturbed = False
        idle = 0.0 if many else self.idle_time()
        if idle * self.config.integer("hz") <= 1.0:
            self._ticked_cycles = self.loop.statistics.cycles
            self._tick_soon()
        elif self.loop.idling:
            due = trio.current_time() + idle
            if due < self._tick_scope.deadline - MIN_IDLE_WAIT_SECONDS:
                self._tick_scope.deadline = due

    def _has_served_only_heartbeats(self) -> bool:
        """Return whether commands have run since the last call, and all were heartbeats."""
        commands = self.engine.table.commands
        heartbeats = sum([commands[name].calls for name in HEARTBEAT_COMMANDS if name in commands])
        others = self.engine.statistics.executed - heartbeats
        before, self._counts = self._counts, (heartbeats, others)
        return heartbeats > before[0] and others == before[1]

    def idle_time(self) -> float:
        """Return for how many seconds the periodic work may be skipped if no request arrives."""
        if self._is_in_transition() or self._handshakes.count:
            return 0.0
        if self._last_busy is not None and not self._last_busy.idle_time():
            return 0.0
        idle = MAX_IDLE_SECONDS
        for each in self._periodic_components:
            if (seconds := each.idle_time()) < idle:
                idle = seconds
                if not idle:
                    self._last_busy = each
                    break
        return idle

    def _ask_idle_time(self, components: tuple[Component, ...]) -> float:
        """Return the shortest idle time, and note which components need a tick every second."""
        if self._is_in_transition() or self._handshakes.count:
            return 0.0
        times = {each: each.idle_time() for each in components}
        self._active_components = tuple([each for each in times if times[each] < SLOW_TICK_SECONDS])
        return min([MAX_IDLE_SECONDS, *times.values()])

    def end_idling(self) -> None:
        """Make an idle server tick all components soon, since an event has left work to do."""
        if self.loop.idling:
            self._full_tick_at = 0.0
            self._tick_soon()

    def _tick_soon(self) -> None:
        if self.loop.idling:
            self.loop.idling = self.is_undisturbed = False
            due = trio.current_time() + 1.0 / self.config.integer("hz")
            self._tick_scope.deadline = min(self._tick_scope.deadline, due)

    def _tick(self, components: tuple[Component, ...]) -> None:
        engine = self.engine
        engine.refresh()
        now = engine.ended_ns
        self._handshakes.tick(now)
        # While a script is suspended, only call `keep_alive`, and repeat the tick when the script
        # ends. If the tick were skipped instead, back-to-back long scripts would starve it.
        is_deferred = engine.suspension.defer_if_active(self._tick, components)
        for component in components:
            try:
                if is_deferred:
                    component.keep_alive(now)
                else:
                    component.tick(now)
            except Exception as error:
                # A bug in one component must not end the server. But memory can run out at any
                # point, even before a change is reported.
                if isinstance(error, MemoryError) and engine.command_log.readers:
                    engine.fail_stop.stop("periodic work has run out of memory")
                engine.check_logged()
                engine.statistics.unexpected += 1
                self.log.unexpected_error(
                    f"the periodic work of {type(component).__name__}", traceback.format_exc()
                )
            if engine.keyspace.pending:
                engine.propagation.settle_background()

    def _wake_timers(self) -> None:
        self._timers_changed.set()

    async def _run_timers(self) -> None:
        """End the waits of blocked clients at their deadlines."""
        blocking = self.engine.blocking
        while True:
            self._timers_changed = trio.Event()
            deadline = blocking.next_deadline
            if deadline:
                left = (deadline - self.clock.monotonic_ns()) / 1e9
                if left > 0:
                    with trio.move_on_after(left):
                        await self._timers_changed.wait()
                else:
                    self.engine.refresh()
                    blocking.expire(self.engine.ended_ns)
                    await trio.lowlevel.checkpoint()
            else:
                await self._timers_changed.wait()


def until_whole_second(wall: float) -> float:
    """Return the seconds until the next whole second that is MIN_IDLE_WAIT_SECONDS away or more."""
    return 1.0 - (wall + MIN_IDLE_WAIT_SECONDS) % 1.0 + MIN_IDLE_WAIT_SECONDS


def _drop_request(session: Session, command: Command, argv: list[bytes]) -> Reply:
    return NO_REPLY


async def watch_signals(
    server: Server, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Shut the server down on SIGTERM or SIGINT. A further SIGINT ends the process at once.

    The task reports that it has started when both signals are handled.
    """
    # Keep running when the terminal is closed.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    is_requested = False
    log = server.log

    def receive(number: int, frame: FrameType | None) -> None:
        # Unlike the trio task below, a plain signal handler runs even while the server is blocked,
        # for example by the final snapshot.
        nonlocal is_requested
        if is_requested and number == signal.SIGINT:
            log.warning("You insist... exiting now.")
            if server.temp_file:
                with contextlib.suppress(OSError):
                    server.disk.files.remove(server.temp_file)
            log.flush()
            os._exit(1)
        is_requested = True
        if server.loading:
            log.warning("Received shutdown signal during loading, scheduling shutdown.")
        else:
            log.warning(f"Received {signal.Signals(number).name} scheduling shutdown...")
        assert callable(trio_handler)
        trio_handler(number, frame)

    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        trio_handler = signal.getsignal(signal.SIGINT)
        signal.signal(signal.SIGTERM, receive)
        signal.signal(signal.SIGINT, receive)
        task_status.started()
        async for number in signals:
            name = signal.Signals(number).name
            request = ShutdownRequest(server.config.values(f"shutdown-on-{name.lower()}"))
            try:
                await shut_down_when_possible(server, request)
            except ShutdownRefused:
                is_requested = False
                log.warning(
                    f"{name} received but errors trying to shut down the server, check the logs "
                    "for more information"
                )


async def shut_down_when_possible(server: Server, request: ShutdownRequest) -> None:
    """Shut the server down as soon as it may exit. Raises ShutdownRefused.

    If a shutdown check raises :class:`ShutdownTooEarly`, wait and try again. If the SIGTERM or
    SIGINT were ignored instead, as in Redis, its sender, such as `docker stop` or systemd, would
    time out and kill the server.
    """
    while True:
        try:
            server.shut_down(request)
            return
        except ShutdownTooEarly as refused:
            await refused.possible.wait()
