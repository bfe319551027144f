"""Server faults, as context managers that inject a fault and later remove it."""

from __future__ import annotations

import abc
import signal
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Final

from sentrio.testing.errors import Unsupported
from sentrio.testing.faults import NotPossible, is_prepared, prepare_clock, shift_clock
from sentrio.testing.threads import run_in_thread
from sentrio.testing.waiting import wait_until

if TYPE_CHECKING:
    from sentrio.testing.process import ServerProcess
    from sentrio.testing.target import FaultTarget


class Outage(abc.ABC):
    """A fault of one or several servers.

    The fault lasts for a `with` block, for an `async with` block in trio and asyncio, or from
    :meth:`begin` to :meth:`end`. If a test does not end the fault, the fixture does.

    Example::

        outage = cluster.masters[0].killed()
        outage.begin()
        ...
        outage.end()
    """

    isolates = True
    """Whether the fault makes these servers unavailable to the rest of the group."""

    def __init__(self, target: FaultTarget) -> None:
        self.servers: Final = list(target.members)
        self._target = target

    def __enter__(self) -> None:
        self.begin()

    def __exit__(self, *_: object) -> None:
        self.end()

    async def __aenter__(self) -> None:
        await run_in_thread(self.begin)

    async def __aexit__(self, *_: object) -> None:
        await run_in_thread(self.end)

    def begin(self) -> None:
        """Inject the fault. Raises Unsupported if a server or the platform does not support it.

        Raises StartFailed if the fault needs a restart, and a server does not start.
        """
        for server in self.servers:
            server.outages.append(self)
        try:
            self._cause()
        except BaseException as error:
            self.repair()
            if isinstance(error, NotPossible):
                raise Unsupported(str(error)) from None
            raise

    def end(self) -> None:
        """Remove the fault, and wait until all servers work together again.

        Raises NotHealthy if the servers do not recover, and the errors of :meth:`repair`.
        """
        self.repair()
        self._target.wait_until_healthy()

    def repair(self) -> None:
        """Remove the fault if it is still active, without waiting for recovery.

        Raises StartFailed if a killed server does not start again, and TimeoutError if a server
        still cannot write after its disk was full.
        """
        if any(self in server.outages for server in self.servers):
            for server in self.servers:
                server.outages.remove(self)
            self._remove()

    @abc.abstractmethod
    def _cause(self) -> None: ...

    @abc.abstractmethod
    def _remove(self) -> None: ...


class Kill(Outage):
    """Kills the servers with SIGKILL, and starts them again when the fault ends."""

    def _cause(self) -> None:
        kill_all(self.servers)

    def _remove(self) -> None:
        start_all(self.servers)


class Freeze(Outage):
    """Suspends the servers with SIGSTOP, and resumes them when the fault ends."""

    def _cause(self) -> None:
        for server in self.servers:
            server.pause()

    def _remove(self) -> None:
        for server in self.servers:
            server.resume()


class Cut(Outage):
    """A network partition from ``others``; by default, from all other servers and all clients."""

    def __init__(self, target: FaultTarget, others: Iterable[FaultTarget]) -> None:
        super().__init__(target)
        peers = [server for other in others for server in other.members]
        for server in (*self.servers, *peers):
            if server.proxy is None:
                raise Unsupported(
                    f"{server.name} cannot be disconnected, because it is not behind a proxy. Use "
                    "a fixture with another engine than 'embedded', or call use_proxy()."
                )
            self._proxy = server.proxy
        self._routes = [server.route for server in self.servers]
        self._others = [server.route for server in peers] or None
        self._number = 0

    def _cause(self) -> None:
        self._number = self._proxy.cut(self._routes, self._others, clients=not self._others)

    def _remove(self) -> None:
        self._proxy.heal(self._number)


class Delay(Cut):
    """Adds latency to each round trip between the servers and ``others``."""

    isolates = False

    def __init__(
        self, target: FaultTarget, others: Iterable[FaultTarget], milliseconds: float
    ) -> None:
        super().__init__(target, others)
        self._milliseconds = milliseconds

    def _cause(self) -> None:
        # The proxy delays both the request and the reply, so each gets half of the delay.
        self._number = self._proxy.slow(self._routes, self._milliseconds / 2, self._others)


class FullDisk(Outage):
    """Makes all file writes of the servers fail, as on a full disk."""

    isolates = False

    def _cause(self) -> None:
        for server in self.servers:
            server.set_disk_full(True)

    def _remove(self) -> None:
        for server in self.servers:
            server.set_disk_full(False)
        # Servers retry a failed write to the append-only file once a second.
        wait_until(
            lambda: all(
                server.info("persistence").get("aof_last_write_status") != "err"
                for server in self.servers
            ),
            "a successful write to the append-only file",
        )


class ClockShift(Outage):
    """Shifts the wall clocks of the servers by a number of seconds."""

    isolates = False

    def __init__(self, target: FaultTarget, seconds: float) -> None:
        super().__init__(target)
        self._seconds = seconds
        # The original environment of each server that needs a restart to shift its clock.
        self._originals = {
            server: server.variables for server in self.servers if not is_prepared(server.variables)
        }

    def _cause(self) -> None:
        self._restart(
            {
                server: variables | prepare_clock(server.folder, ours=server.is_ours)
                for server, variables in self._originals.items()
            }
        )
        self._shift(self._seconds)

    def _remove(self) -> None:
        self._shift(0)
        # Restart without libfaketime, which slows Redis and Valkey down.
        self._restart(self._originals)

    def _shift(self, seconds: float) -> None:
        for server in self.servers:
            shift_clock(server.folder, seconds, wait=server is self.servers[-1])

    @staticmethod
    def _restart(variables: Mapping[ServerProcess, dict[str, str]]) -> None:
        changed = [server for server in variables if server.variables != variables[server]]
        kill_all(changed)
        for server in changed:
            server.variables = variables[server]
        start_all(changed)


def kill_all(servers: Iterable[ServerProcess]) -> None:
    """Kill servers and their children at the same time, and wait until the servers have exited.

    Raises TimeoutError if a server does not exit.
    """
    running = [server for server in servers if server.is_running]
    for server in running:
        server.send_signal(signal.SIGKILL, to_children=True)
    for server in running:
        server.wait_for_exit()


def start_all(servers: Iterable[ServerProcess]) -> None:
    """Start the servers that are not running, and wait until they answer. Raises StartFailed."""
    stopped = [server for server in servers if not server.is_running]
    for server in stopped:
        server.launch()
    for server in stopped:
        server.wait_until_ready()
