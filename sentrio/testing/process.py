"""Runs a single server process: Sentrio, Redis, Valkey or a compatible program."""

from __future__ import annotations

import itertools
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, Final, Protocol, Self

from sentrio.node.client.blocking import BlockingConnection
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import parse_info
from sentrio.node.client.progress import Work, list_final_saves, list_work
from sentrio.node.config.modules import resolve_module_options
from sentrio.testing import faults
from sentrio.testing.access import Access
from sentrio.testing.errors import ConditionNotMet, StartFailed
from sentrio.testing.launcher import ProcessHandle, get_launcher
from sentrio.testing.ports import HOST, release_port, reserve_port
from sentrio.testing.programs import EMBEDDED, NODE, ROUTER, Command, is_sentrio
from sentrio.testing.target import FaultTarget
from sentrio.testing.waiting import MAX_INTERVAL, TIMEOUT, poll

if TYPE_CHECKING:
    import redis
    import redis.asyncio

    from sentrio.testing.outages import Outage
    from sentrio.testing.proxy import Proxy
    from sentrio.testing.threaded import ThreadHandle

STOP_TIMEOUT: Final = 15.0
POLL_INTERVAL: Final = 0.004
MAX_START_ATTEMPTS: Final = 20
MAX_LOG_CHARACTERS: Final = 3000
"""The length of the log tail shown in errors and reports."""
CRASH_MARKER: Final = "=== SENTRIO BUG REPORT START"

launched: list[ServerProcess] = []
"""All servers that have been launched and not yet stopped, for the reports of failed tests."""
_launch_numbers = itertools.count()


class NetworkNamespace(Protocol):
    """A network namespace of this machine."""

    def inside(self) -> AbstractContextManager[object]:
        """Return a context manager within which new sockets belong to the namespace."""


class ServerProcess(FaultTarget):
    """A server on a free loopback port, in a folder of its own.

    ``command`` is the program, as a list of words: a Sentrio node by default, or a redis-server, a
    valkey-server, or anything that accepts their arguments. A plain string raises TypeError.
    ``directives`` are further command-line arguments. Persistence is off unless the directives
    configure it. The process does not outlive the test process.

    Example::

        with ServerProcess(["valkey-server"], "--appendonly", "yes") as server:
            server.call("SET", "greeting", "hello")
            server.kill()
            server.start()
            assert server.call("GET", "greeting") == "hello"

    Changes to these attributes take effect at the next start:

    command, directives   see above
    variables             additional environment variables
    host, port            where clients connect
    ip                    the address by which other servers reach this one
    folder                the working directory, which :meth:`stop` removes
    log_path              the file with everything that the process prints
    access                the password and the certificate authority for this object's own requests
    """

    forks: ClassVar[bool] = True
    """Whether Sentrio servers are forked from the fork server. Forks start ten times as fast as a
    new interpreter, and share memory.
    """
    fork_servers: ClassVar[int] = 1
    """How many fork servers are used in rotation. All forks of one fork server share a hash seed.
    """

    def __init__(
        self,
        command: Command = NODE,
        *directives: str,
        name: str = "node",
        parent_folder: Path | None = None,
    ) -> None:
        if isinstance(command, str):
            raise TypeError(f"The command {command!r} is a string. Pass a list of its words.")
        self.command = list(command)
        self.directives = list(directives)
        self.variables: dict[str, str] = {}
        self.name = name
        self.host = self.ip = HOST
        self.access = Access()
        parent = parent_folder or get_launcher().folder
        self.folder = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=parent))
        self.log_path = self.folder / "log"
        self.config_file: Path | None = None
        self.namespace: NetworkNamespace | None = None
        """The network namespace in which the server runs, unless it is that of this process."""
        self.proxy: Proxy | None = None
        self.outages: list[Outage] = []
        """The faults that have begun and not ended."""
        self.group: FaultTarget | None = None
        self.is_paused = False
        self.is_reported = True
        """Whether the log belongs in the report of a failed test."""
        self._reported_from = 0  # the offset in the log, in characters, at which reports begin
        self._reserved_ports: list[int] = []
        self._hidden_port = 0  # the real port if the server is behind a proxy, otherwise 0
        self._handle: ProcessHandle | ThreadHandle | None = None
        self._connection: BlockingConnection | None = None
        self.port = self._reserve_port()

    def __repr__(self) -> str:
        return f"<{self.name} on port {self.port}>"

    def __enter__(self) -> Self:
        try:
            return self.start()
        except BaseException:
            self.stop()
            raise

    def __exit__(self, *_: object) -> None:
        self.stop()

    # Addresses.

    @property
    def address(self) -> tuple[str, int]:
        """The ``(host, port)`` at which clients connect."""
        return (self.host, self.port)

    @property
    def endpoint(self) -> str:
        """The address as text: `127.0.0.1:7000`."""
        return f"{self.host}:{self.port}"

    @property
    def own_port(self) -> int:
        """The port on which the process listens. It differs from ``port`` behind a proxy."""
        return self._hidden_port or self.port

    @property
    def route(self) -> str:
        """The name by which the proxy knows this server."""
        return self.folder.name

    def use_proxy(self, proxy: Proxy) -> None:
        """Make clients and other servers connect through a proxy. Call this before :meth:`start`.

        ``port`` becomes the proxy's port. Network faults, such as :meth:`cut_off`, need a proxy.

        Raises ProxyError if the proxy has exited.

        Example::

            server = ServerProcess()
            with Proxy() as proxy:
                server.use_proxy(proxy)
                with server, server.slowed(100):
                    server.client().ping()
        """
        if self.proxy:
            return
        self.proxy = proxy
        self._hidden_port = self.port
        (self.port,) = proxy.add(self.route, [self._hidden_port])
        self._announce()

    def _announce(self) -> None:
        """Configure the server to announce the proxy's ports."""
        self.directives += ["--replica-announce-ip", self.ip]
        self.directives += ["--replica-announce-port", str(self.port)]

    def _reserve_port(self) -> int:
        self._reserved_ports.append(reserve_port())
        return self._reserved_ports[-1]

    # The command line.

    @property
    def is_ours(self) -> bool:
        """Whether the server runs Sentrio, as opposed to Redis, Valkey or another program."""
        return is_sentrio(self.command) or self.is_embedded

    @property
    def is_embedded(self) -> bool:
        """Whether the server runs in a thread of this process."""
        return tuple(self.command) == EMBEDDED

    def configure(self, *lines: str) -> Path:
        """Append lines to the server's config file, creating it if needed, and return its path.

        The lines take effect at the next start. Changes that the server saves in the file, for
        example with CONFIG REWRITE, survive a restart.

        Example::

            server.configure("maxmemory 10mb")
            server.restart()
        """
        self.config_file = self.folder / "server.conf"
        with self.config_file.open("a") as file:
            file.writelines(f"{line}\n" for line in lines)
        return self.config_file

    def build_command(self) -> list[str]:
        """Return the whole command line. Override this for a program with other arguments."""
        words = [*self.command, *([str(self.config_file)] if self.config_file else [])]
        words += ["--port", "0", "--tls-port"] if self.access.authority else ["--port"]
        words += [str(self.own_port), "--bind", self.host, "--dir", str(self.folder)]
        if not {"--save", "--appendonly"} & set(self.directives):
            words += ["--save", ""]
        return [*words, *resolve_module_options(self.directives)]

    # The process.

    @property
    def pid(self) -> int:
        """The process ID, which changes with each start. It is 0 before the first start."""
        return self._handle.pid if self._handle else 0

    @property
    def exit_code(self) -> int | None:
        """The exit code, or None if the process has not exited.

        If a signal killed the process, the code is the negated signal number.
        """
        return self._handle.poll() if self._handle else None

    @property
    def is_running(self) -> bool:
        """Whether the process is alive. A paused process counts as running."""
        return self._handle is not None and self.exit_code is None

    @property
    def status(self) -> str:
        """The state for messages: `was not started`, `runs` or `ended with CODE`."""
        if self._handle is None:
            return "was not started"
        return "runs" if self.is_running else f"ended with {self.exit_code}"

    def start(self, timeout: float = TIMEOUT) -> Self:
        """Start the process, wait until it has loaded its data and answers, and return the server.

        Raises StartFailed if the process exits, or makes no progress for ``timeout`` seconds. A
        server that has exited can start again, with the same port and folder.
        """
        # The default cluster bus port (port + 10000) is not reserved, and an outgoing connection
        # may be using it. If so, retry on another port, unless clients or servers may already know
        # the current port: after an earlier start, or behind a proxy.
        may_move = self._handle is None and self.proxy is None
        for _ in range(MAX_START_ATTEMPTS - 1 if may_move else 0):
            try:
                return self._start_once(timeout)
            except StartFailed:
                if "in use" not in self.log:
                    raise
                self.port = self._reserve_port()
        return self._start_once(timeout)

    def _start_once(self, timeout: float) -> Self:
        self.launch()
        self.wait_until_ready(timeout)
        return self

    def launch(self) -> None:
        """Start the process without waiting for it. Raises StartFailed."""
        if self not in launched:
            launched.append(self)
        self.is_paused = False
        command = self.build_command()
        if self.is_embedded:
            from sentrio.testing.threaded import ThreadHandle

            self._handle = ThreadHandle(command[1:], self.folder, self.own_port)
            return
        launcher = get_launcher(next(_launch_numbers) % self.fork_servers)
        variables = {**os.environ, **self.variables}
        try:
            self._handle = launcher.launch(
                command, self.folder, self.log_path, variables, self.forks
            )
        except OSError as error:
            raise StartFailed(f"{self.name} cannot be started: {error}") from None

    def wait_until_ready(self, timeout: float = TIMEOUT) -> None:
        """Wait until a launched server has loaded its data and answers.

        Raises StartFailed if the process exits, or makes no progress for ``timeout`` seconds.
        """
        for _ in poll(timeout, POLL_INTERVAL, measure=partial(fetch_work, [self])):
            if self._is_ready():
                return
            if not self.is_running:
                raise StartFailed(f"{self.name} {self.status}:\n{self.log}")
        raise StartFailed(f"{self.name} did not answer in {timeout:g} s:\n{self.log}")

    def _is_ready(self) -> bool:
        try:
            self._call_once("PING")
        except ErrorReply as error:
            return error.code != "LOADING"  # other errors, such as NOAUTH, mean that it is ready
        except OSError:
            return False
        return True

    def send_signal(self, number: int, *, to_children: bool = False) -> None:
        """Send a signal to the process if it runs, and optionally to its children.

        Raises Unsupported for SIGSTOP to an embedded node.

        Example::

            server.send_signal(signal.SIGTERM)
        """
        if self._handle:
            self._handle.send_signal(number, to_children)

    def wait_for_exit(self, timeout: float = TIMEOUT) -> int:
        """Wait until the process has exited, and return :attr:`exit_code`.

        Raises TimeoutError after ``timeout`` seconds without progress.
        """
        saves = partial(list_final_saves, self.name, self.folder)
        for _ in poll(timeout, POLL_INTERVAL, measure=saves):
            if (code := self.exit_code) is not None:
                return code
        raise TimeoutError(f"{self.name} did not end in {timeout:g} s")

    def kill(self) -> None:
        """Kill the process with SIGKILL, and wait until it has exited. It can be started again.

        Raises TimeoutError if the process does not exit, or has never been started.
        """
        self.send_signal(signal.SIGKILL)
        self.wait_for_exit()

    def pause(self) -> None:
        """Suspend the process with SIGSTOP. It keeps its connections, but does not answer.

        Raises Unsupported for an embedded node.
        """
        self.send_signal(signal.SIGSTOP)
        self.is_paused = True

    def resume(self) -> None:
        """Let a paused process continue."""
        self.send_signal(signal.SIGCONT)
        self.is_paused = False

    def recover(self) -> None:
        """Resume the process if it is paused, or start it again if it has ended.

        Raises StartFailed if the process does not start.
        """
        if not self.is_running:
            self.start()
        elif self.is_paused:
            self.resume()

    def terminate(self) -> None:
        """Stop the process with SIGTERM, or with SIGKILL after 15 seconds without progress.

        Raises RuntimeError if the log contains a Sentrio crash report.
        """
        if not self.is_running:
            return
        self.send_signal(signal.SIGTERM)
        self.resume()
        try:
            self.wait_for_exit(STOP_TIMEOUT)
        except TimeoutError:
            self.kill()
        _, crashed, report = self.log.partition(CRASH_MARKER)
        if crashed:
            raise RuntimeError(f"{self.name} has crashed: {report[:MAX_LOG_CHARACTERS]}")

    def restart(self, timeout: float = TIMEOUT) -> None:
        """Terminate the process, and start it again with the same port and folder.

        ``timeout`` limits the start, in seconds. Raises StartFailed, or RuntimeError as
        :meth:`terminate` does.
        """
        self.terminate()
        self.start(timeout)

    def stop(self) -> None:
        """Terminate the process, release its ports, and delete its folder.

        If an exception is propagating, the tail of the log is added to it as a note. Raises
        RuntimeError as :meth:`terminate` does.
        """
        attach_logs(sys.exception(), [self])
        try:
            self.terminate()
        finally:
            self.release()

    def release(self) -> None:
        """Release the ports and delete the folder of a server that has exited."""
        if self in launched:
            launched.remove(self)
        self.disconnect()
        if self.proxy:
            self.proxy.remove(self.route)
        while self._reserved_ports:
            release_port(self._reserved_ports.pop())
        shutil.rmtree(self.folder, ignore_errors=True)

    # The log.

    @property
    def log(self) -> str:
        """Everything that the server has logged so far."""
        return self.log_path.read_text(errors="replace") if self.log_path.exists() else ""

    @property
    def recent_log(self) -> str:
        """The last 3000 characters, at most, that the server has logged since :meth:`mark_log`."""
        return self.log[self._reported_from :][-MAX_LOG_CHARACTERS:]

    def mark_log(self) -> None:
        """Exclude everything logged so far from :attr:`recent_log` and from failure reports.

        Example::

            server.mark_log()
            server.call("SAVE")
            assert "saved" in server.recent_log
        """
        self._reported_from = len(self.log)

    # Requests.

    def client(self, **options: Any) -> redis.Redis:
        """Return a new redis-py client for this server. ``options`` are those of `redis.Redis`."""
        from sentrio.testing import clients

        return clients.connect(self.port, self.access, {"host": self.host, **options})

    def async_client(self, **options: Any) -> redis.asyncio.Redis:
        """Return a new asyncio client. ``options`` are those of `redis.asyncio.Redis`."""
        from sentrio.testing import clients

        return clients.connect_async(self.port, self.access, {"host": self.host, **options})

    @property
    def connection(self) -> BlockingConnection:
        """The connection for health checks and resets. It stays open until :meth:`disconnect`."""
        if self._connection is None:
            self._connection = self.access.connect(self.host, self.own_port)
        return self._connection

    def disconnect(self) -> None:
        """Close :attr:`connection`, if it is open."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def call(self, *words: Word) -> Reply:
        """Send a request on a new connection, and return its reply, with strings decoded to str.

        The request bypasses the proxy, and waits while the server is starting or loading its data.
        Raises ErrorReply if the server replies with an error, and OSError if it does not answer.

        Example::

            server.call("SET", "greeting", "hello")  # returns "OK" as a str
        """
        for _ in poll(TIMEOUT, POLL_INTERVAL, measure=partial(fetch_work, [self])):
            try:
                return self._call_once(*words)
            except ErrorReply as error:
                if error.code != "LOADING":
                    raise
            except ConnectionRefusedError:
                if not self.is_running:
                    raise
        raise TimeoutError(f"{self.name} is not ready after {TIMEOUT:g} s")

    def enter_network(self) -> AbstractContextManager[object]:
        """Return a context manager within which new connections can reach the server."""
        return nullcontext() if self.namespace is None else self.namespace.inside()

    def _call_once(self, *words: Word) -> Reply:
        connection = self.access.connect(self.host, self.own_port)
        with self.enter_network(), closing(connection):
            return connection.call(*words)

    def info(self, *sections: str) -> dict[str, str]:
        """Return the fields of INFO as strings. Raises the same errors as :meth:`call`.

        Example::

            role = server.info("replication")["role"]
        """
        return parse_info(self.call("INFO", *sections))

    def wait_until_synchronized(self, timeout: float = TIMEOUT) -> None:
        """Wait until this replica has synced with its master (`master_link_status:up`).

        Raises TimeoutError after ``timeout`` seconds without progress.

        Example::

            replica.call("REPLICAOF", master.ip, master.port)
            replica.wait_until_synchronized()
        """
        for _ in poll(timeout, POLL_INTERVAL, MAX_INTERVAL, partial(fetch_work, [self])):
            with suppress(ConnectionError):
                if self.info("replication").get("master_link_status") == "up":
                    return
        raise ConditionNotMet(f"{self.name} made no progress in syncing for {timeout:g} s")

    # Faults.

    @property
    def members(self) -> Sequence[ServerProcess]:
        """The servers that a fault of this target affects: only this server."""
        return [self]

    @property
    def is_available(self) -> bool:
        """Whether the server is running, and is neither paused nor cut off by a fault."""
        is_isolated = any(outage.isolates for outage in self.outages)
        return not is_isolated and not self.is_paused and self.is_running

    def wait_until_healthy(self, timeout: float = TIMEOUT) -> None:
        """Wait until the server's group, if it has one, is healthy.

        Raises NotHealthy after ``timeout`` seconds without progress.
        """
        if self.group:
            self.group.wait_until_healthy(timeout)

    def set_disk_full(self, is_full: bool) -> None:
        """Make all of the server's file writes fail, or succeed again.

        Raises NotPossible if a full disk cannot be simulated for this server on this platform.
        """
        if self._handle is None or isinstance(self._handle, ProcessHandle):
            change = faults.fill_disk if is_full else faults.free_disk
            change(self.pid, self.folder if faults.is_prepared(self.variables) else None)
        else:
            self._handle.node.files.full = is_full


class RouterProcess(ServerProcess):
    """A `sentrio router` process for the cluster of ``nodes``. See :class:`ServerProcess`.

    Example::

        with RouterProcess(cluster.nodes) as router:
            router.call("MSET", "a", 1, "b", 2)
    """

    def __init__(
        self,
        nodes: Iterable[ServerProcess],
        *directives: str,
        command: Command = ROUTER,
        name: str = "router",
        parent_folder: Path | None = None,
    ) -> None:
        endpoints = ",".join(node.endpoint for node in nodes)
        super().__init__(
            command, "--cluster", endpoints, *directives, name=name, parent_folder=parent_folder
        )

    def _announce(self) -> None:
        """Do nothing, since no node connects to a router."""

    def send_signal(self, number: int, *, to_children: bool = False) -> None:
        """Send a signal to the router. SIGSTOP and SIGCONT always reach its workers, too."""
        to_children |= number in (signal.SIGSTOP, signal.SIGCONT)
        super().send_signal(number, to_children=to_children)


def list_logs(servers: Iterable[ServerProcess]) -> list[tuple[str, str]]:
    """Return a title and the recent log of each server, for the report of a failure.

    Servers that have exited come first, since they may have caused the failure. Running servers
    with no output share one entry.
    """
    silent, found = [], []
    for server in sorted(servers, key=lambda server: server.is_running):
        name = f"{server.name} on port {server.port}"
        if (text := server.recent_log) or not server.is_running:
            found.append((f"log of {name}, which {server.status}", text))
        else:
            silent.append(name)
    if silent:
        found.append(("no log from", ", ".join(silent)))
    return found


def attach_logs(error: BaseException | None, servers: Iterable[ServerProcess]) -> None:
    """Add the servers' logs to an error as notes. Skip StartFailed, which already has a log."""
    if error is not None and not isinstance(error, StartFailed):
        for title, text in list_logs(servers):
            error.add_note(f"--- {title}\n{text.rstrip()}")


def fetch_work(servers: Iterable[ServerProcess]) -> Iterator[Work]:
    """Yield the long-running work of the servers that answer, such as loading."""
    for server in servers:
        if server.is_available:
            with suppress(ErrorReply, OSError):
                yield from list_work(server.name, parse_info(server._call_once("INFO")))
