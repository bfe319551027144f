"""Servers that are started, emptied and stopped together.

`Server`, `Sentinels` and `Cluster` are formations. Each says what it consists of (`_prepare`) and
what keeps it from being whole (`find_obstacle`).
"""

from __future__ import annotations

import abc
import itertools
import shutil
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Final, Self

from sentrio.node.client.codec import Reply, Word, parse_pairs
from sentrio.node.client.errors import ErrorReply
from sentrio.node.protocol.words import quote
from sentrio.testing.access import Access
from sentrio.testing.errors import NotWhole, StartFailed
from sentrio.testing.fork_server import SENTINEL
from sentrio.testing.launcher import get_launcher
from sentrio.testing.outages import end_processes, find_running, start_processes
from sentrio.testing.ports import HOST
from sentrio.testing.process import LOG_TAIL, Node
from sentrio.testing.programs import (
    EMBEDDED,
    OURS,
    Directives,
    choose_engine,
    find_program,
    list_words,
)
from sentrio.testing.target import FaultTarget
from sentrio.testing.threads import run_in_thread

POLL_INTERVAL: Final = 0.005
WHOLE_LIMIT: Final = 60.0
"""Seconds that servers may take to work together."""
DOWN_AFTER: Final = 1000
"""The sentinels' `down-after-milliseconds`."""
FAILOVER_TIMEOUT: Final = 10_000
PERIODS: Final = ("info-period", 500, "publish-period", 200)
"""How often sentinels look at the servers' roles, and tell each other of themselves, in
milliseconds. Tests wait for both; the defaults are up to 10 seconds.
"""
MAX_DISCONNECTIONS: Final = 3
"""How often emptying the servers begins again because a connection was closed."""
REPLICA_LIMIT: Final = 1000
"""Milliseconds that replicas may take to apply what an emptied master has sent them."""
DATA_DIRECTIVES: Final[Directives] = {
    # A killed server must not lose data. The kernel keeps what the process has written.
    "appendonly": True,
    "appendfsync": "no",
    "save": "",
    "enable-debug-command": "local",
    # By default, a master waits for more replicas before it sends them its data.
    "repl-diskless-sync-delay": 0,
}
SETTINGS: Final = ("CONFIG", "GET", "*")
USERS: Final = ("ACL", "LIST")
VARYING: Final = frozenset(("slaveof", "replicaof"))
"""Directives that change with the topology, not by the test."""

_numbers = itertools.count(1)

running: list[ServerGroup] = []
"""All formations that have been started and not yet stopped."""


class Obstacle(Exception):
    """The message says why a formation is not whole yet."""


class ServerGroup(FaultTarget):
    """A context manager that starts servers, and stops them at the end of the block.

    In trio and asyncio, use `async with`. ``nodes`` are the data servers.

    directives   for the configuration of all data servers: ``{"maxmemory": "10mb"}``
    password     `requirepass` of all servers
    tls          whether all connections are encrypted, with certificates of the fixture's own
    engine       `sentrio`, `embedded` (in a thread of this process), or the name or path of a
                 redis-server or valkey-server
    """

    def __init__(
        self,
        *,
        directives: Directives | None = None,
        password: str = "",
        tls: bool = False,
        engine: str = "",
    ) -> None:
        self.directives = dict(directives or {})
        self.access = Access(password)
        """How clients reach the servers."""
        self.tls = tls
        self.engine = choose_engine(engine)
        self.host = HOST
        self.nodes: list[Node] = []
        self.sentinels: list[Node] = []
        self.folder = Path()
        self.is_used = True
        """Whether a test uses the servers, so that their logs belong to its report."""
        self._settings: dict[Node, dict[str, str]] = {}
        self._users: dict[Node, str] = {}
        self._replicas = 0  # of each master
        self._encryption: Directives = {}  # for nodes and sentinels with TLS

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        self._stop_after(error)

    async def __aenter__(self) -> Self:
        return await run_in_thread(self.start)

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        await run_in_thread(lambda: self.__exit__(kind, error, trace))

    @property
    def members(self) -> Sequence[Node]:
        """All data servers and sentinels."""
        return [*self.nodes, *self.sentinels]

    # What formations differ in.

    @abc.abstractmethod
    def _prepare(self) -> None:
        """Fill ``nodes`` and ``sentinels``, and write the files that they need."""

    @abc.abstractmethod
    def _examine(self, present: Sequence[Node]) -> None:
        """Raise Obstacle if the servers do not work together. ``present`` are those that run."""

    def _is_original(self) -> bool:
        """Return whether a whole formation has its first shape."""
        return True

    # Start and end.

    def start(self) -> Self:
        """Start all servers, and wait until they work together. Raises StartFailed, NotWhole."""
        processes = get_launcher()
        if self.engine == OURS or self._has_sentinels():
            processes.preload()
        self.folder = processes.folder / f"{type(self).__name__.lower()}-{next(_numbers)}"
        running.append(self)
        try:
            if self.tls:
                self._issue_certificates()
            self._prepare()
            # The keeper imports our servers meanwhile.
            import_module("sentrio.testing.clients")
            for node in self.members:
                node.launch()
            for node in self.members:
                node.await_answer()
            self.wait_until_whole()
            replies = self._ask(self.nodes, SETTINGS, USERS)
            self._settings = {node: parse_pairs(found) for node, (found, _) in replies.items()}
            self._users = {node: str(found) for node, (_, found) in replies.items()}
            self._mark_logs()
        except BaseException as error:
            self._stop_after(error)
            raise
        return self

    def _issue_certificates(self) -> None:
        from sentrio.cluster.operator.deployment.local import certificates

        certificates.prepare(self.folder)
        home = self.folder / certificates.FOLDER
        self.access = Access(self.access.password, home / certificates.AUTHORITY)
        self._encryption = dict(certificates.DIRECTIVES)

    def _stop_after(self, error: BaseException | None) -> None:
        """Stop, after adding all logs to an error that does not have one."""
        if isinstance(error, Exception) and not isinstance(error, StartFailed):
            for title, text in self.list_logs():
                error.add_note(f"--- {title}\n{text.rstrip()}")
        self.stop()

    def _has_sentinels(self) -> bool:
        return False

    def stop(self) -> None:
        """Kill all servers and remove their data. They can be started again as new ones."""
        if self in running:
            running.remove(self)
        end_processes(self.members)
        for node in self.members:
            node.release()
        self.nodes, self.sentinels = [], []
        shutil.rmtree(self.folder, ignore_errors=True)

    def _add_node(self, directives: Directives, master: Node | None = None) -> Node:
        """Add a data server, which may first be the replica of another one.

        ``directives`` are added to those that all of them have.
        """
        kind = Node
        if self.engine == EMBEDDED:
            kind = import_module("sentrio.testing.threaded").ThreadedNode
        node = kind(self, f"node-{len(self.nodes) + 1}", find_program(self.engine))
        # Sentinels let servers save their roles in this file. The other directives stay apart.
        text = f"replicaof {HOST} {master.port}\n" if master else ""
        (node.folder / "node.conf").write_text(text)
        password = self.access.password
        ports: Directives = {"port": node.own_port, "cluster-announce-port": node.port}
        if self.tls:
            ports = {
                "port": 0,
                "tls-port": node.own_port,
                "cluster-announce-tls-port": node.port,
                "tls-cluster": True,
                **self._encryption,
            }
        words = list_words(
            {
                **ports,
                "bind": HOST,
                "dir": str(node.folder),
                "replica-announce-ip": HOST,
                "replica-announce-port": node.port,
                "cluster-port": node.own_bus_port,
                "cluster-announce-ip": HOST,
                "cluster-announce-bus-port": node.bus_port,
                **DATA_DIRECTIVES,
                **({"requirepass": password, "masterauth": password} if password else {}),
                **directives,
                **self.directives,
            }
        )
        node.words = [str(node.folder / "node.conf"), *words]
        self.nodes.append(node)
        return node

    def _add_sentinel(self) -> Node:
        """Add a sentinel, which needs a file (:meth:`_write_sentinel`)."""
        node = Node(self, f"sentinel-{len(self.sentinels) + 1}", SENTINEL)
        node.words = ["sentinel.conf"]
        node.first_request = ["SENTINEL", "DEBUG", *PERIODS]
        self.sentinels.append(node)
        return node

    def _write_sentinel(self, node: Node, name: str, *statements: str) -> None:
        """Write the file of a sentinel that monitors ``name``.

        ``statements`` are further lines, without the word `sentinel`.
        """
        lines = [
            *([f"port 0\ntls-port {node.own_port}"] if self.tls else [f"port {node.own_port}"]),
            *(f"{name} {value}" for name, value in self._encryption.items()),
            f"bind {HOST}",
            f"sentinel announce-ip {HOST}",
            f"sentinel announce-port {node.port}",
            *(f"sentinel {statement}" for statement in statements),
            f"sentinel down-after-milliseconds {name} {DOWN_AFTER}",
            f"sentinel failover-timeout {name} {FAILOVER_TIMEOUT}",
        ]
        if self.access.password:
            password = quote(self.access.password.encode()).decode()
            lines += [f"requirepass {password}", f"sentinel auth-pass {name} {password}"]
        (node.folder / "sentinel.conf").write_text("".join(f"{line}\n" for line in lines))

    # The state of the whole.

    def wait_until_whole(self, limit: float = WHOLE_LIMIT) -> None:
        """Wait until the servers work together. Raises NotWhole after ``limit`` seconds.

        Servers that are killed, paused or cut off do not count. So within the block of such an
        outage, this waits for the failover.
        """
        await_condition(self.find_obstacle, limit)

    def find_obstacle(self) -> str:
        """Return why the formation is not whole, or an empty text if it is."""
        try:
            self._examine(self._find_present())
        except (Obstacle, ErrorReply) as obstacle:
            return str(obstacle)
        return ""

    def _find_present(self) -> list[Node]:
        """Return the servers that should work together now."""
        return find_running(node for node in self.members if not node.is_isolated)

    def _ask(self, nodes: Iterable[Node], *requests: Sequence[Word]) -> dict[Node, list[Reply]]:
        """Send the same requests to several servers at once, and return the replies of each.

        Errors are values. Raises Obstacle if a server does not answer.
        """
        nodes = list(nodes)
        asked: list[Node] = []
        replies = {}
        fault = ""
        for node in nodes:
            try:
                node.connection.send(*requests)
                asked.append(node)
            except OSError as error:
                fault = f"{node.name} does not answer: {error}"
        for node in asked:
            try:
                replies[node] = node.connection.receive()
            except OSError as error:
                fault = f"{node.name} does not answer: {error}"
        if fault:
            raise Obstacle(fault)
        return replies

    def list_logs(self) -> list[tuple[str, str]]:
        """Return a title for each server, and what it has logged since it was started or emptied.

        Servers that have logged nothing share a title. This is for the report of a failure.
        """
        silent, found = [], []
        for node in self.members:
            text = node.log[node.log_start :][-LOG_TAIL:]
            name = f"{node.name} on port {node.port}"
            if text or not node.is_running:
                end = "runs" if node.is_running else f"ended with {node.exit_code}"
                found.append((f"log of {name}, which {end}", text))
            else:
                silent.append(name)
        if silent:
            found.append((f"{type(self).__name__}: no log from", ", ".join(silent)))
        return found

    # Between tests.

    def empty(self) -> None:
        """Make everything as it was at first, in some milliseconds: no data, functions and scripts,
        the first directives, and all servers at work.

        Roles may have changed. If a test has changed slots or users, all servers start anew.
        """
        self._revive()
        for _ in range(MAX_DISCONNECTIONS):
            # After a failover, each sentinel disconnects the clients of the former master.
            with suppress(Obstacle, ConnectionError):
                return self._reset()
        return self._reset()

    def _reset(self) -> None:
        if self.find_obstacle():
            self.wait_until_whole()
        # Some settings would prevent the rest.
        for node, (_, found) in self._ask(self.nodes, ("CLIENT", "UNPAUSE"), SETTINGS).items():
            self._restore_settings(node, parse_pairs(found))
        requests = (
            ("FLUSHALL",),
            ("FUNCTION", "FLUSH"),
            ("SCRIPT", "FLUSH"),
            USERS,
            ("WAIT", self._replicas, REPLICA_LIMIT),
        )
        is_original = self._is_original()
        for node, (flushed, _, _, users, _) in self._ask(self.nodes, *requests).items():
            # Replicas get this from their masters.
            if isinstance(flushed, ErrorReply) and not str(flushed).startswith("READONLY"):
                raise flushed
            is_original = is_original and str(users) == self._users[node]
        if not is_original:
            self.stop()
            self.start()
        self._mark_logs()

    def _mark_logs(self) -> None:
        for node in self.members:
            node.log_start = len(node.log)

    def _revive(self) -> None:
        """Repair what a test has left broken."""
        for node in self.members:
            for outage in [*node.outages]:
                outage.repair()
        start_processes(self.members)

    def _restore_settings(self, node: Node, found: dict[str, str]) -> None:
        for name, value in self._settings[node].items():
            if found.get(name) != value and name not in VARYING:
                # One at a time: some have two names, and may be set only once in a request.
                node.call("CONFIG", "SET", name, value)


def await_condition(find_obstacle: Callable[[], str], limit: float = WHOLE_LIMIT) -> None:
    """Wait until nothing is in the way any more. Raises NotWhole with the last obstacle."""
    deadline = time.monotonic() + limit
    while obstacle := find_obstacle():
        if time.monotonic() > deadline:
            raise NotWhole(f"Not whole after {limit:g} s: {obstacle}")
        time.sleep(POLL_INTERVAL)
