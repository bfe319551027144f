"""One process's access to the other processes of its router."""

from __future__ import annotations

import math
import socket
import traceback
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import trio

from sentrio.cluster.router.workers.link import SiblingLink, answer_calls
from sentrio.cluster.router.workers.table import LINK, MAIN, PEER, WorkerTable
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.system.network import SystemNetwork
from sentrio.node.system.poller import READABLE
from sentrio.node.system.task_watch import watch_descriptor

if TYPE_CHECKING:
    from sentrio.cluster.router.upstream.discovery import Discovery
    from sentrio.cluster.router.upstream.dispatcher import Dispatcher
    from sentrio.node.server.server import Server

# The low bits of a client ID identify the client, and the bits above them identify its server. The
# whole ID has at most 53 bits, so a double represents it exactly.
CLIENT_BITS: Final = 32
MAX_SERVER_NUMBER: Final = (1 << 21) - 1
RETRY_SECONDS: Final = 0.01
MAX_SOCKETS_PER_EVENT: Final = 16


class Siblings(Component):
    """Calls the router's other processes, and answers their calls. ``number`` is this process's.

    ``procedures`` has the functions that the others may call, by name. A worker's may be coroutines
    that wait for the main process, but never the reverse, which could deadlock.
    """

    def __init__(self, server: Server, table: WorkerTable, number: int) -> None:
        super().__init__(server.engine)
        self.table = table
        self.number = number
        self.procedures: dict[str, Callable[..., object]] = {}
        self._server = server
        self._links: dict[int, SiblingLink] = {}
        self._start, self._tasks = trio.open_memory_channel[tuple[Any, ...]](math.inf)

    def list_others(self) -> list[int]:
        """Return the numbers of the other running processes, the main process first."""
        return [each for each in (MAIN, *self.table.list_workers()) if each != self.number]

    def find_owner(self, client_id: int) -> int | None:
        """Return the number of the running worker that has issued a client ID, or None."""
        table, base = self.table, client_id >> CLIENT_BITS << CLIENT_BITS
        return next((each for each in table.list_workers() if table.id_bases[each] == base), None)

    def post(self, number: int, name: str, *arguments: object) -> bool:
        """Call a procedure without waiting. Return False if the process is too far behind."""
        return self._ensure_link(number).post((name, arguments))

    async def call(self, number: int, name: str, *arguments: object) -> Any:
        """Return the result of a procedure, or None if the process has not answered in time."""
        return await self._ensure_link(number).call((name, arguments))

    async def call_all(self, name: str, *arguments: object) -> dict[int, Any]:
        """Return the result of :meth:`call` for each other process.

        The main process is called first, because a starting worker copies its state from there.
        """
        results = {}

        async def ask(number: int) -> None:
            results[number] = await self.call(number, name, *arguments)

        if self.number != MAIN:
            await ask(MAIN)
        async with trio.open_nursery() as nursery:
            for number in set(self.list_others()) - {MAIN}:
                nursery.start_soon(ask, number)
        return results

    async def serve(self, discovery: Discovery, dispatcher: Dispatcher) -> None:
        """Do the work of this process's role."""
        raise NotImplementedError

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            async for task in self._tasks:
                nursery.start_soon(*task)

    def _ensure_link(self, number: int) -> SiblingLink:
        if number not in self._links:
            self._links[number] = SiblingLink()
            self._start.send_nowait((self._run_link, number))
        return self._links[number]

    async def _run_link(self, number: int) -> None:
        await self._links[number].run(await _open_stream(self.table, number, LINK))
        del self._links[number]

    async def _execute(self, message: tuple[str, tuple[object, ...]]) -> object:
        name, arguments = message
        self.engine.refresh()
        try:
            result = self.procedures[name](*arguments)
            return await result if isinstance(result, Awaitable) else result
        except Exception:
            self.engine.log.unexpected_error(f"the call '{name}'", traceback.format_exc())
            return None

    def _open_inbox(self) -> None:
        loop, fd = self._server.loop, self.table.get_inbox(self.number).fileno()
        loop.event_handlers[fd] = lambda _: self._read_inbox(MAX_SOCKETS_PER_EVENT)
        loop.poller.register(fd, READABLE)

    def _read_inbox(self, limit: int) -> None:
        with suppress(BlockingIOError):
            for _ in range(limit):
                kind, descriptors, *_ = socket.recv_fds(self.table.get_inbox(self.number), 1, 1)
                self._take(kind, socket.socket(fileno=descriptors[0]) if descriptors else None)

    def _take(self, kind: bytes, sock: socket.socket | None) -> None:
        """Serve a socket from the inbox. It is None if this process has too many open files."""
        if sock is not None:
            self._start.send_nowait((answer_calls, _wrap(sock), self._execute))


class WorkerNetwork(SystemNetwork):
    """Connects to a worker as one of its clients. The port is the worker's number."""

    def __init__(self, table: WorkerTable) -> None:
        self._table = table

    async def connect(
        self, host: str, port: int, source: str = "", timeout_seconds: float = math.inf
    ) -> trio.abc.Stream:
        return await _open_stream(self._table, port, PEER)


async def _open_stream(table: WorkerTable, number: int, kind: bytes) -> trio.abc.Stream:
    """Connect to a process. Wait while its inbox is full, or no file can be opened."""
    while True:
        with suppress(OSError):
            ours, theirs = socket.socketpair()
            with theirs:
                if table.try_pass(number, kind, theirs):
                    return _wrap(ours)
            ours.close()
        await trio.sleep(RETRY_SECONDS)


def _wrap(sock: socket.socket) -> trio.abc.Stream:
    watch_descriptor(sock.fileno())
    return trio.SocketStream(trio.socket.from_stdlib_socket(sock))
