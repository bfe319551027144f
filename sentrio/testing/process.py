"""One server process: a data server or a sentinel."""

from __future__ import annotations

import signal
import time
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.errors import ErrorReply
from sentrio.testing.errors import StartFailed
from sentrio.testing.faults import prepare_clock
from sentrio.testing.fork_server import LOG_NAME, OWN_PROGRAMS
from sentrio.testing.launcher import get_launcher
from sentrio.testing.ports import HOST, release_port, reserve_port
from sentrio.testing.target import FaultTarget

if TYPE_CHECKING:
    import redis
    import redis.asyncio

    from sentrio.testing.group import ServerGroup
    from sentrio.testing.outages import Outage

START_LIMIT: Final = 60.0
POLL_INTERVAL: Final = 0.002
LOG_TAIL: Final = 3000
"""Characters of a log that errors and reports show."""


class Node(FaultTarget):
    """A server that runs as a process.

    name       in reports: `node-1`, `sentinel-2`
    port       where clients and other servers connect, on ``host``
    bus_port   where the other nodes of a cluster connect
    pid        the ID of the process, another one after each start
    folder     the working directory, with the data and the log
    outages    the faults of the server that have not ended
    program    what the keeper starts, with the arguments ``words`` and the further environment
               ``variables``
    """

    def __init__(self, formation: ServerGroup, name: str, program: str) -> None:
        self.name = name
        self.folder = formation.folder / name
        self.folder.mkdir(parents=True)
        self.host = HOST
        self.own_port = reserve_port()
        self.own_bus_port = reserve_port()
        self.port = 0
        self.bus_port = 0
        self.open_ways()
        self.pid = 0
        self.program = program
        self.words: Sequence[str] = ()
        self.is_ours = program in OWN_PROGRAMS
        self.variables: dict[str, str] = {}
        self.first_request: Sequence[Word] = ("PING",)
        """Is sent after each start."""
        self.outages: list[Outage] = []
        self.log_start = 0
        """How many characters were logged before the current test."""
        self.connection = formation.access.connect(self.own_port)
        """For the requests of the fixtures themselves."""
        self._formation = formation
        self._processes = get_launcher()

    def __repr__(self) -> str:
        return f"<{self.name} on port {self.port}>"

    @property
    def route(self) -> str:
        """The name of the server for the proxy."""
        return f"{self.folder.parent.name}/{self.name}"

    def open_ways(self) -> None:
        """Let the proxy lead to this server."""
        targets = [self.own_port, self.own_bus_port]
        self.port, self.bus_port = get_launcher().proxy.add(self.route, targets)

    def close_ways(self) -> None:
        """Close the ports of the proxy."""
        self._processes.proxy.remove(self.route)

    @property
    def members(self) -> Sequence[Node]:
        return [self]

    @property
    def address(self) -> tuple[str, int]:
        """The host and the port."""
        return (self.host, self.port)

    @property
    def log(self) -> str:
        """Everything that the server has logged so far."""
        path = self.folder / LOG_NAME
        return path.read_text(errors="replace") if path.exists() else ""

    @property
    def exit_code(self) -> int | None:
        """How the process ended: minus the signal that killed it. None while it runs."""
        return self.find_code(self._processes.look())

    def find_code(self, codes: Mapping[int, int]) -> int | None:
        """Return the exit code among those of all ended processes, or None."""
        return codes.get(self.pid)

    @property
    def is_running(self) -> bool:
        """Whether the process runs, or is suspended."""
        return self.pid != 0 and self.exit_code is None

    @property
    def is_isolated(self) -> bool:
        """Whether a fault keeps the server from working with the others."""
        return any(outage.isolates for outage in self.outages)

    def client(self, **options: Any) -> redis.Redis:
        """Return a new redis-py client for this server alone.

        ``options`` are those of `redis.Redis`.
        """
        from sentrio.testing import clients

        return clients.connect(self.port, self._formation.access, options)

    def async_client(self, **options: Any) -> redis.asyncio.Redis:
        """Return the same for asyncio."""
        from sentrio.testing import clients

        return clients.connect_async(self.port, self._formation.access, options)

    def call(self, *words: Word) -> Reply:
        """Send a request and return the reply. Raises OSError, ErrorReply."""
        return self.connection.call(*words)

    def wait_until_whole(self, limit: float = 60.0) -> None:
        """Wait until all servers of the fixture work together. Raises NotWhole."""
        self._formation.wait_until_whole(limit)

    def launch(self) -> None:
        """Start the process without waiting for it. Raises StartFailed."""
        try:
            variables = prepare_clock(self.folder, ours=True) if self.is_ours else {}
            variables |= self.variables
            self.pid = self._processes.start(self.program, self.words, self.folder, variables)
        except OSError as error:
            raise StartFailed(f"{self.name} cannot be started: {error}") from None

    def await_answer(self) -> None:
        """Wait until the server answers, with its data loaded. Raises StartFailed."""
        deadline = time.monotonic() + START_LIMIT
        while not self._answers():
            if not self.is_running or time.monotonic() > deadline:
                fault = "does not answer" if self.is_running else "has ended"
                raise StartFailed(f"{self.name} {fault}:\n{self.log[-LOG_TAIL:]}")
            time.sleep(POLL_INTERVAL)

    def _answers(self) -> bool:
        try:
            self.call(*self.first_request)
        except ErrorReply as error:
            return not str(error).startswith("LOADING")
        except OSError:
            return False
        return True

    def await_end(self) -> None:
        """Wait until the process has ended."""
        while self.is_running:
            time.sleep(POLL_INTERVAL)

    def send(self, number: signal.Signals) -> None:
        """Send a signal to the process and its children, if it runs."""
        if self.pid:
            self._processes.send(self.pid, number)

    def fill_disk(self) -> None:
        """Let all writes to files fail. Raises NotPossible."""
        from sentrio.testing.faults import fill_disk

        fill_disk(self.pid, self.folder if self.is_ours else None)

    def free_disk(self) -> None:
        """Let writes to files succeed again."""
        from sentrio.testing.faults import free_disk

        free_disk(self.pid, self.folder if self.is_ours else None)

    def release(self) -> None:
        """Give up the connection and the ports. The process must have ended."""
        self.connection.close()
        self.close_ways()
        release_port(self.own_port)
        release_port(self.own_bus_port)
