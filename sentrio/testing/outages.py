"""The faults of servers, each from its beginning to its end."""

from __future__ import annotations

import abc
import signal
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from sentrio.testing.launcher import get_launcher
from sentrio.testing.threads import run_in_thread

if TYPE_CHECKING:
    from sentrio.testing.process import Node
    from sentrio.testing.target import FaultTarget


class Outage(abc.ABC):
    """A fault of one or several servers.

    It lasts as long as a `with` block, or in trio and asyncio an `async with` block, or from
    :meth:`begin` to :meth:`end`. If a test does not end it, the fixture does.
    """

    isolates = True
    """Whether the others have to do without these servers."""

    def __init__(self, target: FaultTarget) -> None:
        self.nodes: Final = list(target.members)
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
        """Cause the fault. Raises Unsupported if that is impossible here."""
        for node in self.nodes:
            node.outages.append(self)
        try:
            self._cause()
        except BaseException:
            self.repair()
            raise

    def end(self) -> None:
        """Remove the fault, and wait until all servers work together again. Raises NotWhole."""
        self.repair()
        self._target.wait_until_whole()

    def repair(self) -> None:
        """Remove the fault without waiting for its consequences. It may have ended before."""
        if any(self in node.outages for node in self.nodes):
            for node in self.nodes:
                node.outages.remove(self)
            self._remove()

    @abc.abstractmethod
    def _cause(self) -> None: ...

    @abc.abstractmethod
    def _remove(self) -> None: ...


class Kill(Outage):
    """The processes do not run."""

    def _cause(self) -> None:
        end_processes(self.nodes)

    def _remove(self) -> None:
        start_processes(self.nodes)


class Pause(Outage):
    """The processes are suspended."""

    def _cause(self) -> None:
        for node in self.nodes:
            node.send(signal.SIGSTOP)

    def _remove(self) -> None:
        for node in self.nodes:
            node.send(signal.SIGCONT)


class Cut(Outage):
    """No bytes pass between the servers and others. Without ``others``, these are all, and all
    clients.
    """

    def __init__(self, target: FaultTarget, others: Iterable[FaultTarget]) -> None:
        super().__init__(target)
        self._others = find_routes(node for other in others for node in other.members) or None
        self._number = 0

    def _cause(self) -> None:
        self._number = get_launcher().proxy.cut(
            find_routes(self.nodes), self._others, clients=not self._others
        )

    def _remove(self) -> None:
        get_launcher().proxy.heal(self._number)


class Delay(Cut):
    """Requests between the servers and others take longer."""

    isolates = False

    def __init__(
        self, target: FaultTarget, others: Iterable[FaultTarget], milliseconds: float
    ) -> None:
        super().__init__(target, others)
        self._milliseconds = milliseconds

    def _cause(self) -> None:
        # The proxy delays the request and the reply.
        self._number = get_launcher().proxy.slow(
            find_routes(self.nodes),
            self._milliseconds / 2,
            self._others,
            clients=not self._others,
        )


def find_routes(nodes: Iterable[Node]) -> list[str]:
    """Return the names of servers for the proxy. Raises Unsupported."""
    return [node.route for node in nodes]


def end_processes(nodes: Iterable[Node]) -> None:
    """Kill servers at the same time, and wait for their end."""
    nodes = list(nodes)
    for node in nodes:
        node.send(signal.SIGKILL)
    for node in nodes:
        node.await_end()


def start_processes(nodes: Iterable[Node]) -> None:
    """Start those servers that have ended, and wait until they answer. Raises StartFailed."""
    nodes = list(nodes)
    running = find_running(nodes)
    ended = [node for node in nodes if node not in running]
    for node in ended:
        node.launch()
    for node in ended:
        node.await_answer()


def find_running(nodes: Iterable[Node]) -> list[Node]:
    """Return those servers whose processes run."""
    codes = get_launcher().look()
    return [node for node in nodes if node.pid and node.find_code(codes) is None]
