"""The simulated network as a server sees it: sockets, a poller, streams.

They have only what the servers use.
"""

from __future__ import annotations

import errno
import math
import random
import socket
from collections.abc import Callable
from functools import partial
from typing import Any, cast

import trio

from sentrio.node.system.network import Network as NodeNetwork
from sentrio.node.system.poller import HANGUP, READABLE, WRITABLE, Poller
from sentrio.node.system.wire import SocketWire, Wire
from tests.simulation.clockwork import Processor
from tests.simulation.network import End, Listener, Network
from tests.simulation.stall_watch import SimulatedStallWatch


class Descriptors:
    """The descriptors of one process: ends of connections and listeners by number."""

    def __init__(self) -> None:
        self.all: dict[int, End | Listener | _BellEnd] = {}
        self._next = 10000

    def add(self, what: End | Listener | _BellEnd) -> int:
        """Assign a number to an object, and return it."""
        self._next += 1
        self.all[self._next] = what
        return self._next


class _Socket:
    """An end of a connection, with the interface of a non-blocking socket."""

    family = socket.AF_INET

    def __init__(self, end: End, descriptors: Descriptors) -> None:
        self.end = end
        self._descriptors = descriptors
        self._fileno = descriptors.add(end)
        self.recv = end.recv
        self.send = end.send

    def fileno(self) -> int:
        return self._fileno

    def is_readable(self) -> bool:
        return self.end.readable

    def setblocking(self, blocking: bool) -> None:
        assert not blocking

    def setsockopt(self, level: int, option: int, value: int) -> None:
        return None

    def getsockname(self) -> tuple[str, int]:
        return self.end.address

    def getpeername(self) -> tuple[str, int]:
        return self.end.peer.address

    def shutdown(self, how: int) -> None:
        if how == socket.SHUT_WR:
            self.end.end_output()

    def close(self) -> None:
        self._descriptors.all.pop(self._fileno, None)
        self.end.close()
        self.end.ready()  # a stream may wait for it


class _SharedSocket(_Socket):
    """Another descriptor for the end of a connection that belongs to a stream.

    Only the stream closes the end.
    """

    def close(self) -> None:
        self._descriptors.all.pop(self._fileno, None)


class _ListeningSocket:
    """A listener, with the interface of a non-blocking socket."""

    family = socket.AF_INET

    def __init__(self, listener: Listener, descriptors: Descriptors) -> None:
        self.listener = listener
        self._descriptors = descriptors
        self._fileno = descriptors.add(listener)

    def fileno(self) -> int:
        return self._fileno

    def accept(self) -> tuple[socket.socket, tuple[str, int]]:
        end = self.listener.accept()
        return cast(socket.socket, _Socket(end, self._descriptors)), end.peer.address

    def close(self) -> None:
        self._descriptors.all.pop(self._fileno, None)
        self.listener.close()


class _BellEnd:
    """One of two connected sockets inside a process. Data arrive at once."""

    def __init__(self, descriptors: Descriptors) -> None:
        self.peer = self
        self.rung = 0
        self.ready = _do_nothing
        self._fileno = descriptors.add(self)

    @property
    def readable(self) -> bool:
        return self.rung > 0

    def fileno(self) -> int:
        return self._fileno

    def send(self, data: bytes) -> int:
        self.peer.rung += len(data)
        self.peer.ready()
        return len(data)

    def recv(self, size: int) -> bytes:
        data = b"!" * min(size, self.rung)
        self.rung -= len(data)
        return data

    def close(self) -> None:
        return None


class _Poller:
    """Reports which of a process's descriptors are ready, in an order that ``draw`` decides."""

    def __init__(
        self, descriptors: Descriptors, draw: random.Random, spend: Callable[[], None]
    ) -> None:
        self._descriptors = descriptors
        self._draw = draw
        self._spend = spend
        self._wanted: dict[int, int] = {}
        self._candidates: dict[int, int] = {}
        self._told: set[int] = set()
        self._woken = trio.Event()

    def fileno(self) -> int:
        raise NotImplementedError

    def register(self, fd: int, events: int) -> None:
        self._wanted[fd] = self._candidates[fd] = events
        what = self._descriptors.all[fd]
        if fd not in self._told:
            # A stream may wait for the same end.
            self._told.add(fd)
            what.ready = partial(self._tell, fd, what.ready)

    def modify(self, fd: int, events: int) -> None:
        self._wanted[fd] = self._candidates[fd] = events

    def unregister(self, fd: int) -> None:
        del self._wanted[fd]

    def poll(self, timeout: int, /) -> list[tuple[int, int]]:
        found = self._find()
        if len(found) > 1:
            self._draw.shuffle(found)
        self._spend()
        return found

    def _find(self) -> list[tuple[int, int]]:
        found: list[tuple[int, int]] = []
        descriptors = self._descriptors.all
        # Only a descriptor that was ready before, or has been changed since, can be ready now.
        for fd in self._candidates:
            wanted = self._wanted.get(fd)
            if wanted is None:
                continue
            what = descriptors[fd]
            ready = 0
            if isinstance(what, Listener):
                ready = READABLE if what.waiting else 0
            else:
                if wanted & READABLE and what.readable:
                    ready = READABLE
                if wanted & WRITABLE and isinstance(what, End) and what.writable:
                    ready |= WRITABLE
                if wanted & HANGUP and isinstance(what, End) and (what.ended or what.broken):
                    ready |= HANGUP
            if ready:
                found.append((fd, ready))
        self._candidates = dict(found)
        return found

    def close(self) -> None:
        return None

    def _tell(self, fd: int, other: Callable[[], None]) -> None:
        self._candidates[fd] = 0
        self._woken.set()
        other()

    async def wait(self) -> None:
        """Wait until a descriptor is ready."""
        if self._find():
            await trio.lowlevel.checkpoint()
        while not self._find():
            self._woken = trio.Event()
            await self._woken.wait()


class Stream(trio.abc.HalfCloseableStream):
    """An end of a connection as a trio stream. Like a TLS stream, it has a socket and a wire."""

    def __init__(self, end: End, descriptors: Descriptors) -> None:
        self.end = end
        self.socket = cast(socket.socket, _Socket(end, descriptors))
        self.wire = SocketWire(self.socket)
        self._woken = trio.Event()
        end.ready = self._wake

    def _wake(self) -> None:
        self._woken.set()

    async def _wait(self) -> None:
        self._woken = trio.Event()
        await self._woken.wait()
        # Killing a process closes its sockets, which wakes its tasks before they are cancelled.
        await trio.lowlevel.checkpoint_if_cancelled()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await trio.lowlevel.checkpoint()
        rest = memoryview(data)
        while rest:
            if self.end.closed:
                raise trio.ClosedResourceError
            try:
                rest = rest[self.end.send(rest) :]
            except BlockingIOError:
                await self._wait()
            except OSError as error:
                raise trio.BrokenResourceError(str(error)) from error

    async def send_eof(self) -> None:
        await trio.lowlevel.checkpoint()
        self.end.end_output()

    async def wait_send_all_might_not_block(self) -> None:
        while not self.end.writable:
            await self._wait()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        while True:
            if self.end.closed:
                raise trio.ClosedResourceError
            try:
                return self.end.recv(max_bytes or 65536)
            except BlockingIOError:
                await self._wait()
            except OSError as error:
                raise trio.BrokenResourceError(str(error)) from error

    async def aclose(self) -> None:
        self.socket.close()
        await trio.lowlevel.checkpoint()


class _StreamListener(trio.abc.Listener[Stream]):
    """A listener from which a task accepts connections."""

    def __init__(self, sock: _ListeningSocket, descriptors: Descriptors) -> None:
        self._socket = sock
        self._descriptors = descriptors

    async def accept(self) -> Stream:
        listener = self._socket.listener
        await trio.lowlevel.checkpoint()
        while not listener.waiting:
            woken = trio.Event()
            listener.ready = woken.set
            await woken.wait()
        return Stream(listener.accept(), self._descriptors)

    async def aclose(self) -> None:
        self._socket.close()
        await trio.lowlevel.checkpoint()


class HostNetwork(NodeNetwork):
    """The network as one process at ``host`` sees it.

    ``spend`` is called when the process has polled, which takes time. ``processor`` runs it.
    """

    def __init__(
        self,
        network: Network,
        host: str,
        draw: random.Random,
        spend: Callable[[], None] = lambda: None,
        processor: Processor | None = None,
    ) -> None:
        self.stall_watch = SimulatedStallWatch(
            network, host, processor or Processor(network.timeline)
        )
        self._spend = spend
        self._network = network
        self._host = host
        self._draw = draw
        self._descriptors = Descriptors()

    def listen(self, host: str, port: int, backlog: int) -> list[socket.socket]:
        listener = self._network.listen(self._host, port)
        return [cast(socket.socket, _ListeningSocket(listener, self._descriptors))]

    def listen_unix(self, path: str, permissions: int, backlog: int) -> socket.socket:
        raise NotImplementedError

    async def connect(
        self, host: str, port: int, source: str = "", timeout_seconds: float = math.inf
    ) -> trio.abc.Stream:
        await trio.lowlevel.checkpoint_if_cancelled()  # the process may have been killed
        end = self._network.connect(self._host, host, port)
        answered = trio.Event()
        end.ready = answered.set
        try:
            with trio.move_on_after(timeout_seconds):
                await answered.wait()
            if end.broken:
                raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
            if not end.established:
                raise TimeoutError(errno.ETIMEDOUT, "Connection timed out")
        except BaseException:
            end.close()
            raise
        return Stream(end, self._descriptors)

    def wrap_listener(self, listener: socket.socket) -> trio.abc.Listener[Any]:
        return _StreamListener(cast(_ListeningSocket, listener), self._descriptors)

    def release_socket(self, stream: trio.abc.Stream) -> tuple[socket.socket, Any]:
        assert isinstance(stream, Stream)
        return stream.socket, None

    def share_socket(self, stream: trio.abc.Stream) -> socket.socket | None:
        assert isinstance(stream, Stream)
        return cast(socket.socket, _SharedSocket(stream.end, self._descriptors))

    def connect_blocking(self, host: str, port: int, timeout: float) -> socket.socket:
        raise NotImplementedError

    def count_undelivered(self, sock: socket.socket) -> int:
        return 0

    def open_stall_watch(self) -> SimulatedStallWatch:
        return self.stall_watch

    def open_poller(self) -> Poller:
        return _Poller(self._descriptors, self._draw, self._spend)

    def open_wire(self, sock: socket.socket) -> Wire:
        return SocketWire(sock)

    async def wait_ready(self, poller: Poller) -> None:
        assert isinstance(poller, _Poller)
        await poller.wait()

    def pair(self) -> tuple[socket.socket, socket.socket]:
        one, other = _BellEnd(self._descriptors), _BellEnd(self._descriptors)
        one.peer = other
        other.peer = one
        return cast(socket.socket, one), cast(socket.socket, other)


def _do_nothing() -> None:
    return None
