"""The base class of `Server`, `Sentinels` and `Cluster`: servers that are managed together."""

from __future__ import annotations

import abc
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final, Generic, Self, TypeVar

from sentrio.node.client.codec import Reply, Request, parse_pairs, raise_if_error
from sentrio.node.client.errors import ErrorReply
from sentrio.node.config.router import ROUTER
from sentrio.node.protocol.words import quote
from sentrio.testing.access import Access
from sentrio.testing.errors import NotHealthy
from sentrio.testing.faults import prepare_clock
from sentrio.testing.in_sync import make_directives
from sentrio.testing.launcher import get_launcher
from sentrio.testing.outages import kill_all, start_all
from sentrio.testing.ports import HOST
from sentrio.testing.process import ServerProcess, attach_logs, fetch_work
from sentrio.testing.programs import (
    Command,
    Directives,
    format_directives,
    is_sentrio,
    resolve_engine,
)
from sentrio.testing.sentinel_process import SentinelProcess
from sentrio.testing.target import FaultTarget
from sentrio.testing.threads import run_in_thread
from sentrio.testing.waiting import TIMEOUT, poll, scale_timeout, wait_until

N = TypeVar("N", bound=ServerProcess)
P = TypeVar("P", bound=ServerProcess)

SERVICE: Final = "sentrio"
"""The name under which sentinels know the master or the cluster."""
POLL_INTERVAL: Final = 0.005
MAX_POLL_INTERVAL: Final = 0.05
DOWN_AFTER_MS: Final = 2000
FAILOVER_TIMEOUT_MS: Final = 10_000
PERIODS: Final = {"info-period": 500, "publish-period": 200}
"""The intervals at which fixture sentinels send INFO and hello messages, in
milliseconds. Tests have to wait for both, and the default intervals are up to 10 seconds.
"""
MAX_DISCONNECTIONS: Final = 3
"""How many times `ServerGroup.empty` retries if a server closes its connection."""
REPLICA_TIMEOUT_MS: Final = 1000
"""How long `ServerGroup.empty` waits for replicas to apply their master's flush."""
SYNC_AT_ONCE: Final = ("--repl-diskless-sync-delay", "0")
"""Makes a master start a full sync immediately. By default, it waits for more replicas first."""
SYNC_LOG_LINES: Final = ("appendonly yes", "appendfsync everysec")
"""Synchronous replication needs a log, but a test need not wait for the disk at each write."""
FIXTURE_DIRECTIVES: Final[Directives] = {
    # A killed server must not lose data. That needs no fsync, because the kernel keeps what the
    # process has written.
    "appendonly": True,
    "appendfsync": "no",
    "save": "",
    "enable-debug-command": "local",
}
UNKNOWN_TO_REDIS: Final = ("redis-version", *(each.name for each in ROUTER))
SETTINGS: Final = ("CONFIG", "GET", "*")
USERS: Final = ("ACL", "LIST")
VARYING: Final = frozenset(("slaveof", "replicaof"))
"""Directives that `ServerGroup.empty` does not restore, because failovers change them."""


class ServerGroup(FaultTarget, Generic[N]):
    """A context manager that starts servers, and stops them at the end of the block.

    In trio and asyncio, use `async with`. ``nodes`` lists the data servers, and ``sentinels`` lists
    the sentinels that monitor them. There are two ways to create a group:

    - The constructor creates a *fixture*. A fixture is ready for use once started, keeps its data
      in append-only files, supports all faults because it is behind a proxy, and can be emptied.
    - :meth:`of` takes the command of each server. The servers start unconnected, as configured. Use
      this to test cluster formation or mixed programs, and for benchmarks.

    The constructor's arguments:

    directives   configuration directives for all data servers: ``{"maxmemory": "10mb"}``
    password     `requirepass` of all servers
    tls          whether all connections are encrypted, with certificates that the fixture generates
    engine       `sentrio`, `embedded` (in a thread of this process), the name or path of a
                 redis-server or valkey-server, or a whole command: ``[sys.executable, "mine.py"]``
    """

    service = SERVICE
    """The name under which sentinels know the master or the cluster."""
    _node_type: type[N]
    _monitor_statement = "monitor"

    def __init__(
        self,
        *,
        directives: Directives | None = None,
        password: str = "",
        tls: bool = False,
        engine: str | Command = "",
    ) -> None:
        self.directives = dict(directives or {})
        self.access = Access(password)
        """The password and the CA certificate that clients need to connect to the servers."""
        self.tls = tls
        self.engine = engine
        self.host = HOST
        self.nodes: list[N] = []
        self.sentinels: list[SentinelProcess] = []
        self._is_fixture = True
        self._is_graceful = False
        self._name = "node"
        self._common_words: Sequence[str] = ()  # arguments for all data servers
        self._folder: Path | None = None  # set when a fixture starts
        self._encryption: Directives = {}  # the TLS directives for nodes and sentinels
        self._replica_count = 0  # replicas per master in a fixture
        self._settings: dict[N, dict[str, str]] = {}  # each node's initial configuration
        self._users: dict[N, str] = {}
        self._first_members: Sequence[ServerProcess] = ()

    @classmethod
    def of(
        cls,
        commands: Iterable[Command],
        *directives: str,
        name: str = "node",
        password: str = "",
        graceful: bool = False,
    ) -> Self:
        """Return a group with one server for each command. The servers are not started yet.

        ``directives`` are command-line arguments for all servers, including any added later. The
        group logs in with ``password``, but does not configure it, so the directives must. With
        ``graceful``, :meth:`stop` terminates the servers instead of killing them.

        Example::

            with Cluster.of([NODE, NODE, ["valkey-server"]], "--appendonly", "yes") as cluster:
                cluster.form(2, {2: 0})  # two masters, and Valkey as the replica of the first
        """
        group = cls(password=password)
        group._is_fixture, group._is_graceful = False, graceful
        group._name, group._common_words = name, directives
        for command in commands:
            group._create_node(command)
        return group

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        return await run_in_thread(self.start)

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        attach_logs(error, self.members)
        await run_in_thread(self.stop)

    def __getitem__(self, index: int) -> N:
        return self.nodes[index]

    @property
    def members(self) -> Sequence[ServerProcess]:
        """All data servers and sentinels."""
        return [*self.nodes, *self.sentinels]

    def node_at(self, port: int) -> N:
        """Return the data server whose ``port`` this is. Raises KeyError if there is none."""
        return {node.port: node for node in self.nodes}[port]

    # Hooks for subclasses.

    @abc.abstractmethod
    def _prepare_fixture(self, command: Command) -> None:
        """Create a fixture's servers, with config files that already connect them to each other."""

    @abc.abstractmethod
    def _check_healthy(self, nodes: Sequence[N], sentinels: Sequence[SentinelProcess]) -> None:
        """Raise NotHealthy or ErrorReply unless the given servers are healthy."""

    def _has_first_shape(self) -> bool:
        """Return whether a healthy fixture still has its initial topology."""
        return True

    # Starting and stopping.

    def start(self) -> Self:
        """Start all servers, wait until they answer, and return the group.

        A fixture also waits until it is healthy. Raises StartFailed if a server does not start, and
        NotHealthy if a fixture does not become healthy.
        """
        try:
            if self._is_fixture:
                self._start_fixture()
            else:
                start_all(self.members)
        except BaseException:
            self.stop()
            raise
        return self

    def _start_fixture(self) -> None:
        command = resolve_engine(self.engine)
        launcher = get_launcher()
        if is_sentrio(command):
            launcher.preload()
        self._folder = Path(tempfile.mkdtemp(prefix="group-", dir=launcher.folder))
        if self.tls:
            from sentrio.cluster.operator.model.local import certificates

            certificates.prepare(self._folder)
            authority = self._folder / certificates.FOLDER / certificates.AUTHORITY
            self.access = Access(self.access.password, authority, self.access.secret)
            self._encryption = dict(certificates.DIRECTIVES)
        self._prepare_fixture(command)
        for node in self.nodes:
            self._configure_sync(node)
        # This import is slow, so do it while the fork server is importing the node's modules.
        import sentrio.testing.clients  # noqa: F401

        start_all(self.members)
        self._form_fixture()
        for node, (settings, users) in self._ask(self.nodes, SETTINGS, USERS).items():
            self._settings[node], self._users[node] = parse_pairs(settings), str(users)
        self._first_members = self.members
        for server in self.members:
            server.mark_log()

    def _form_fixture(self) -> None:
        """Wait until the servers, which have just started, work together."""
        self.wait_until_healthy()

    def stop(self) -> None:
        """Kill all servers and remove their data. A fixture can start again, with new servers.

        If an exception is propagating, the tail of each server's log is added to it as a note.

        In a group with ``graceful=True``, raises RuntimeError if a server has logged a crash
        report.
        """
        attach_logs(sys.exception(), self.members)
        servers = self.members
        self.nodes, self.sentinels = [], []
        with ExitStack() as steps:  # the callbacks run in reverse order
            if self._folder:
                steps.callback(shutil.rmtree, self._folder, ignore_errors=True)
            for server in servers:
                steps.callback(server.release)
            steps.callback(kill_all, servers)
            for server in servers if self._is_graceful else ():
                steps.callback(server.terminate)

    # Members.

    def add(self, command: Command, *directives: str) -> N:
        """Start and return another data server, which is not yet joined to the other servers.

        ``directives`` are further command-line arguments. Raises StartFailed.

        Example::

            node = cluster.add(NODE)
            cluster.meet(node)
        """
        node = self._create_node(command, *directives)
        self._configure_sync(node)
        return node.start()

    def _create_node(self, command: Command, *directives: str) -> N:
        name = f"{self._name}-{len(self.nodes) + 1}"
        node = self._node_type(command, *SYNC_AT_ONCE, name=name, parent_folder=self._folder)
        self.nodes.append(node)
        self._adopt(node)
        node.directives += [*self._common_words, *directives]
        if self._is_fixture:
            password = self.access.password
            login = {"requirepass": password, "masterauth": password} if password else {}
            encryption = {"tls-cluster": True} if self.tls else {}
            given = {
                name: value
                for name, value in self.directives.items()
                if node.is_ours or name.lower() not in UNKNOWN_TO_REDIS
            }
            node.directives += format_directives(
                {**FIXTURE_DIRECTIVES, **login, **encryption, **given}
            )
        return node

    def _takes_part(self, node: N) -> bool:
        """Return whether a node should use synchronous replication once the group has sentinels."""
        return True

    def _configure_sync(self, node: N) -> None:
        """Enable synchronous replication on a node with the current sentinels, if it applies.

        The settings go into the node's config file, and are also applied if the node is running.
        """
        voters = [sentinel for sentinel in self.sentinels if sentinel.is_ours]
        if not voters or not self._takes_part(node):
            return
        directives = make_directives(voters, self.service, self.access.password).items()
        node.configure(*(f"{name} {quote(text.encode()).decode()}" for name, text in directives))
        if node.is_running:
            node.call("CONFIG", "SET", *(word for pair in directives for word in pair))

    def _adopt(self, server: ServerProcess) -> None:
        """Attach a new server to this group. In a fixture, also prepare it for fault injection."""
        server.group, server.access = self, self.access
        if self.access.secret:
            server.directives += ["--cluster-secret", self.access.secret]
        if not self._is_fixture:
            return
        server.directives += format_directives(self._encryption)
        if server.is_ours:
            server.variables = prepare_clock(server.folder, ours=True)
        # An embedded node gets no proxy. The proxy identifies a connection's sender by process, and
        # an embedded node shares its process with the test's clients.
        if not server.is_embedded:
            server.use_proxy(get_launcher().proxy)

    def _list_masters(self, nodes: Iterable[N]) -> list[N]:
        return [node for node in nodes if node.info("replication")["role"] == "master"]

    def _create_sentinels(
        self,
        commands: Sequence[Command],
        down_after_ms: int | None = None,
        failover_timeout_ms: int = FAILOVER_TIMEOUT_MS,
    ) -> list[SentinelProcess]:
        """Add a sentinel for each command, without starting it, and return the new sentinels."""
        if down_after_ms is None:
            # On a slow machine, a healthy master stalls for longer, as when it imports numpy.
            down_after_ms = round(scale_timeout(DOWN_AFTER_MS))
        existing = len(self.sentinels)
        first = self._list_masters(list_available(self.nodes))[0] if existing else self.nodes[0]
        quorum = (existing + len(commands)) // 2 + 1
        statements = (
            f"{self._monitor_statement} {self.service} {first.ip} {first.port} {quorum}",
            f"down-after-milliseconds {self.service} {down_after_ms}",
            f"failover-timeout {self.service} {failover_timeout_ms}",
        )
        for number, command in enumerate(commands, start=existing + 1):
            name = f"sentinel-{number}"
            sentinel = SentinelProcess(command, statements, name=name, parent_folder=self._folder)
            self.sentinels.append(sentinel)
            self._adopt(sentinel)
            if self._is_fixture:
                sentinel.periods = PERIODS
                self._require_password(sentinel)
        return self.sentinels[existing:]

    def _require_password(self, sentinel: SentinelProcess) -> None:
        """Make a sentinel require the group's password, if there is one, and log in with it."""
        if self.access.password:
            password = quote(self.access.password.encode()).decode()
            sentinel.configure(f"requirepass {password}")
            sentinel.add_statements(f"auth-pass {self.service} {password}")

    # Waiting.

    def wait_until_healthy(self, timeout: float = TIMEOUT) -> None:
        """Wait until the group is healthy. Raises NotHealthy after ``timeout`` seconds.

        Servers that are killed, paused or cut off are ignored. So while a master has such a fault,
        this method waits for the failover. It waits longer while nodes load or copy their data.

        Example::

            with cluster.masters[0].killed():
                cluster.wait_until_healthy()  # a replica has been promoted
        """
        problem = ""
        try:
            for _ in poll(
                timeout, POLL_INTERVAL, MAX_POLL_INTERVAL, partial(fetch_work, self.nodes)
            ):
                if not (problem := self._find_problem()):
                    return
        finally:
            # Close the polling connections, because tests count a server's clients and move servers
            # to other ports. A fixture keeps its connections, so that it can restore a password
            # that a test has changed.
            for server in () if self._is_fixture else self.members:
                server.disconnect()
        raise NotHealthy(f"Not healthy after {timeout:g} s: {problem}")

    def wait_until(
        self, condition: Callable[..., object], what: str = "it", timeout: float = TIMEOUT
    ) -> None:
        """Wait until ``condition()`` is true, as :func:`.wait_until` does.

        The condition also counts as false if it raises OSError (a server does not reply) or
        LookupError (a server does not have the information yet). After ``timeout`` seconds, raises
        TimeoutError, which names ``what`` and describes the state of the group.

        Example::

            cluster.wait_until(lambda: node.is_master, "the node's promotion")
        """

        def holds() -> object:
            with suppress(OSError, LookupError):
                return condition()
            return False

        try:
            wait_until(holds, what, timeout)
        except TimeoutError as error:
            error.add_note(self._describe_state())
            raise

    def _describe_state(self) -> str:
        """Return diagnostics to attach to a timeout error."""
        return self._find_problem() or "The servers work together."

    def _find_problem(self) -> str:
        """Return why the group is unhealthy, or an empty string if it is healthy."""
        try:
            self._check_healthy(list_available(self.nodes), list_available(self.sentinels))
        except (NotHealthy, ErrorReply) as problem:
            return str(problem)
        return ""

    def _ask(self, servers: Iterable[P], *requests: Request) -> dict[P, list[Reply]]:
        """Send the same requests to several servers at once, and return the replies of each.

        Error replies are returned, not raised. Raises NotHealthy if a server does not answer.
        """
        asked, replies, problem = [], {}, ""
        for server in servers:
            try:
                with server.enter_network():
                    server.connection.send(*requests)
                asked.append(server)
            except OSError as error:
                problem = f"{server.name} does not answer: {error}"
        for server in asked:
            try:
                replies[server] = server.connection.receive()
            except OSError as error:
                problem = f"{server.name} does not answer: {error}"
        if problem:
            raise NotHealthy(problem)
        return replies

    # Between tests.

    def empty(self) -> None:
        """Reset a fixture to its initial state, usually within milliseconds.

        Data, functions and scripts are flushed, the configuration is restored, and all faults end.
        Roles are not restored. If a test has changed slots or users, or added servers, all servers
        are replaced. Raises NotHealthy, StartFailed, ErrorReply or OSError if the test has left the
        servers beyond repair.
        """
        if self.members != self._first_members:
            self.stop()
            self.start()
        for server in self.members:
            for outage in [*server.outages]:
                outage.repair()
            if server.is_paused:
                server.resume()
        start_all(self.members)
        for _ in range(MAX_DISCONNECTIONS):
            if self._find_problem():
                self.wait_until_healthy()
            # Retry if a connection is closed: outside a cluster, the sentinels disconnect the
            # clients of a former master.
            with suppress(NotHealthy, ConnectionError):
                return self._reset()
        return self._reset()

    def _reset(self) -> None:
        # Restore the settings before flushing, because a setting that a test has changed could make
        # the flush commands fail.
        found = self._ask(self.nodes, ("CLIENT", "UNPAUSE"), SETTINGS, USERS, ("ROLE",))
        is_as_new = self._has_first_shape()
        masters, restored = [], []
        for node, (_, settings, users, role) in found.items():
            restored += self._restore_settings(node, parse_pairs(settings))
            is_as_new = is_as_new and str(users) == self._users[node]
            if raise_if_error(role)[0] == "master":
                masters.append(node)
        if any("sync" in name or name.endswith("-priority") for name in restored):
            self.wait_until_healthy()  # restoring these settings changes the in-sync sets
        # Flush only the masters, which propagate the flush. A replica may disconnect a client that
        # writes to it.
        wait = ("WAIT", self._replica_count, REPLICA_TIMEOUT_MS)
        for flushed, _, _ in self._ask(
            masters, ("FLUSHALL",), ("FUNCTION", "FLUSH"), wait
        ).values():
            raise_if_error(flushed)
        self._ask(self.nodes, ("SCRIPT", "FLUSH"))
        if not is_as_new:
            self.stop()
            self.start()
        for server in self.members:
            server.mark_log()

    def _restore_settings(self, node: N, found: dict[str, str]) -> list[str]:
        """Restore a node's initial settings, and return the names of the settings that differed."""
        restored = []
        for name, value in self._settings[node].items():
            if found.get(name) != value and name not in VARYING:
                # Set one at a time: some settings have two names, and a CONFIG SET request may set
                # each setting only once.
                node.connection.call("CONFIG", "SET", name, value)
                restored.append(name)
        return restored


def list_available(servers: Iterable[P]) -> list[P]:
    """Return the servers that are not killed, paused or cut off."""
    return [server for server in servers if server.is_available]
