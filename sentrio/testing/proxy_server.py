"""The proxy's process, which forwards a cluster's connections and blocks or delays them.

The proxy is a single-threaded event loop. While no fault is active, forwarding a chunk costs two
system calls, and the proxy does not look up the sender of a connection.

A cut (a network partition) behaves like a broken network: connections stay open but carry no data,
and what was sent arrives after the cut ends, unless the sender has given up. There is one
difference. The kernel accepts new connections before the proxy can prevent it, so they are
established and stay silent, whereas on a broken network they would not be established at all.

Only the standard library may be imported here. The process starts without importing the `sentrio`
package (see `proxy.py`), which lets it start in a few hundredths of a second.
"""

from __future__ import annotations

import errno
import heapq
import json
import os
import resource
import select
import signal
import socket
import struct
import sys
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import IO, Any, Final

from sentrio.testing.owners import NoOwners, open_owners, read_lsof, start_lsof

CLIENTS: Final = ""
"""The name that stands for every peer that is not a registered server."""
HOST: Final = "127.0.0.1"

IN: Final = select.POLLIN
OUT: Final = select.POLLOUT
GONE: Final = getattr(select, "EPOLLRDHUP", 0)
"""The poll event for a peer that has closed its connection. Unlike IN, it is not triggered by data.
On systems without this event, a connection that was opened and closed again during a network
partition still reaches the server once the partition ends.
"""

CHUNK_BYTES: Final = 256 * 1024
"""The maximum bytes buffered per direction when there is no delay."""
MAX_DELAYED_BYTES: Final = 8 * 1024 * 1024
"""The maximum bytes buffered per direction during a delay."""
RESET: Final = struct.pack("ii", 1, 0)
"""The value of SO_LINGER with which closing a socket resets the connection."""

MAX_FILES: Final = 10240
"""The limit of open files that the process asks for. macOS allows no more."""

PORTABLE: Final = "--portable"
"""The option that disables Linux-only features, for tests."""

FREE: Final = 0
HELD: Final = 1
REFUSED: Final = 2

_buffer: Final = bytearray(CHUNK_BYTES)
_view: Final = memoryview(_buffer)


Closable = socket.socket | IO[bytes]
Find = Callable[
    [Sequence[tuple[int, int]], Mapping[str, Iterable[int]]], dict[tuple[int, int], set[str]]
]
"""A function that maps connections to the servers that opened them, like `LinuxOwners.find`."""


class NetworkFault:
    """A network partition or a delay between servers.

    side     the names of the affected servers
    others   the names on the other side; None: all other servers
    clients  whether CLIENTS is on the other side, too
    delay    the delay in each direction, in seconds; None: all traffic is blocked
    refuse   whether connections are reset, instead of staying open and silent
    """

    def __init__(
        self,
        side: Collection[str],
        others: Collection[str] | None,
        clients: bool,
        delay: float | None,
        refuse: bool,
    ) -> None:
        self.side = frozenset(side)
        self.others = None if others is None else frozenset(others)
        self.clients = clients
        self.delay = delay
        self.refuse = refuse

    def hits(self, one: str, other: str) -> bool:
        """Return whether the fault affects traffic between the two named peers."""
        return self._separates(one, other) or self._separates(other, one)

    def _separates(self, one: str, other: str) -> bool:
        if one not in self.side:
            return False
        if other in (self.others or ()):
            return True
        return other not in self.side and (
            self.clients if other == CLIENTS else self.others is None
        )


class LinkEnd:
    """One of the two sockets of a proxied connection, and the data waiting to be sent to it."""

    __slots__ = (
        *("sock", "descriptor", "link", "peer", "react", "events", "receive", "send", "rest"),
        *("queue", "queued", "waking", "finished", "closing", "throttled"),
    )

    peer: LinkEnd

    def __init__(
        self, sock: socket.socket, link: ProxyLink, react: Callable[[int], object]
    ) -> None:
        self.sock = sock
        self.descriptor = sock.fileno()
        self.link = link
        self.react = react  # the callback for this socket's poll events
        self.events = 0  # the event mask registered with the poller
        self.receive = sock.recv_into
        self.send = sock.send
        self.rest = b""  # the unsent remainder of the current chunk
        self.queue: deque[tuple[float, bytes]] = deque()  # delayed chunks: (due time, data)
        self.queued = 0  # bytes in the queue
        self.waking = False  # a timer is pending that will call `release`
        self.finished = False  # nothing more can be read from this end
        self.closing = False  # nothing more can be sent to this end
        self.throttled = False  # reading is paused to enforce the route's rate limit

    def handle(self, events: int) -> None:
        """Handle poll events: send pending data to this end, and forward the data it has sent."""
        if events & OUT and self.rest:
            self.flush()
        if events & ~OUT and not self.finished:
            self.carry()

    def carry(self) -> None:
        """Read a chunk from this end, and forward it to the other end."""
        link = self.link
        is_limited = self is link.far and (link.route.rate or link.bytes_left)
        try:
            size = self.receive(_buffer, link.max_read() if is_limited else CHUNK_BYTES)
        except BlockingIOError:
            return
        except OSError:
            size = 0
        if not size:
            self.finished = True
        self._pass_on(size)
        if is_limited and size:
            link.count_from_server(size)

    def _pass_on(self, size: int) -> None:
        """Send the first ``size`` bytes of the shared buffer to the other end. 0 means EOF."""
        peer = self.peer
        if peer.closing:
            self.link.watch()
        elif self.link.delay or peer.queue or peer.rest:
            peer.postpone(bytes(_view[:size]))
        elif not size:
            peer.finish()
        else:
            try:
                sent = peer.send(_view[:size])
            except BlockingIOError:
                sent = 0
            except OSError:
                peer.fail()
                return
            if sent < size:
                peer.rest = bytes(_view[sent:size])
                self.link.watch()

    def postpone(self, chunk: bytes) -> None:
        """Queue a chunk to be sent to this end after the delay. An empty chunk means EOF."""
        due = time.monotonic() + self.link.delay
        if self.queue:
            due = max(due, self.queue[-1][0])  # keep the order if the delay has become shorter
        self.queue.append((due, chunk))
        self.queued += len(chunk)
        self._wake_when_due()
        self.link.watch()

    def _wake_when_due(self) -> None:
        if not self.waking:
            self.waking = True
            self.link.proxy.call_at(self.queue[0][0], self._wake)

    def _wake(self) -> None:
        self.waking = False
        if self.link.state == FREE and not self.link.closed:
            self.release()

    def throttle(self, seconds: float) -> None:
        """Stop reading from this end for ``seconds``."""
        self.throttled = True
        self.link.proxy.call_at(time.monotonic() + seconds, self._unthrottle)
        self.link.watch()

    def _unthrottle(self) -> None:
        self.throttled = False
        self.link.watch()

    def release(self) -> None:
        """Send the queued chunks whose delay has passed."""
        now = time.monotonic()
        while self.queue and self.queue[0][0] <= now and not self.rest:
            _, chunk = self.queue.popleft()
            self.queued -= len(chunk)
            if chunk:
                self.rest = chunk
                self._send_rest()
            else:
                self.finish()
        if self.queue and not self.rest:
            self._wake_when_due()
        self.link.watch()

    def flush(self) -> None:
        """Send the remainder of the current chunk, and then the queued chunks that are due."""
        self._send_rest()
        if not self.rest:
            self.release()

    def _send_rest(self) -> None:
        try:
            self.rest = self.rest[self.send(self.rest) :]
        except BlockingIOError:
            return
        except OSError:
            self.fail()

    def finish(self) -> None:
        """Signal EOF to this end by shutting down writing."""
        self.closing = True
        with suppress(OSError):
            self.sock.shutdown(socket.SHUT_WR)
        self.link.watch()

    def fail(self) -> None:
        """Stop sending to this disconnected end. Data received from it is still forwarded."""
        self.closing = True
        self.rest = b""
        self.queue.clear()
        self.queued = 0
        self.link.watch()


class ProxyLink:
    """A proxied connection: the accepted socket (``near``) and one to the server (``far``)."""

    def __init__(
        self, proxy: ProxyServer, near: socket.socket, source: tuple[str, int], route: ProxyRoute
    ) -> None:
        self.proxy = proxy
        self.route = route
        self.source_host, self.source = source  # the sender's address and port
        # The name of the server that opened the connection, CLIENTS, or None if not known yet.
        self.owner: str | None = proxy.servers_by_host.get(self.source_host)
        # How many more bytes the server may send before the proxy disconnects. 0 means no limit.
        self.bytes_left = 0
        self.near = LinkEnd(near, self, self._abandon)
        self.far: LinkEnd | None = None  # None: not connected yet
        self.connected = False
        self.state = HELD
        self.delay = 0.0
        self.closed = False

    def apply(self, state: int, delay: float) -> None:
        """Set the connection's state (FREE, HELD or REFUSED) and its delay in seconds.

        A FREE connection forwards data, a HELD one stays open but silent, and a REFUSED one is
        reset.
        """
        self.state = state
        self.delay = delay
        if state == REFUSED:
            self.close(reset=True)
        elif state == FREE and self.far is None:
            self._connect()
        else:
            self.watch()
            for end in (self.near, self.far):
                if state == FREE and end is not None:
                    end.release()

    def _connect(self) -> None:
        sock = socket.socket()
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.far = far = LinkEnd(sock, self, self._begin)
        far.peer = self.near
        self.near.peer = far
        if self.route.window:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, self.route.window)
        if self.source_host != HOST:
            sock.bind((self.source_host, 0))  # servers identify each other by source address
        if sock.connect_ex((self.route.target_host, self.route.target)) in (0, errno.EINPROGRESS):
            self.watch()
        else:
            self.close(reset=True)

    def _begin(self, events: int) -> None:
        """Start forwarding once connected, or reset the connection if connecting failed."""
        assert self.far is not None
        if self.far.sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            self.close(reset=True)
            return
        self.connected = True
        self.route.connections += 1
        self.bytes_left = next(self.route.lifetimes, 0)
        for end in (self.near, self.far):
            self.proxy.watch(end, 0)
            end.react = end.handle
        self.watch()

    def max_read(self) -> int:
        """Return how many bytes the rate limit and the byte limit allow in the next server read."""
        rate = self.route.rate
        return min(self.bytes_left or CHUNK_BYTES, rate // 20 or CHUNK_BYTES, CHUNK_BYTES)

    def count_from_server(self, size: int) -> None:
        """Count ``size`` bytes from the server against the rate limit and the byte limit."""
        assert self.far is not None
        if self.route.rate:
            self.far.throttle(size / self.route.rate)
        if self.bytes_left:
            self.bytes_left -= size
            if not self.bytes_left:
                self.route.disconnections += 1
                self.close()

    def _abandon(self, events: int) -> None:
        """Close a connection whose sender hung up before the proxy connected to the server."""
        self.close()

    def watch(self) -> None:
        """Update the poller's event masks to match the connection's state."""
        near, far = self.near, self.far
        if self.closed:
            return
        if far is None:
            self.proxy.watch(near, GONE)
        elif not self.connected:
            self.proxy.watch(near, 0)
            self.proxy.watch(far, OUT)
        elif self.state == HELD:
            self.proxy.watch(near, 0)
            self.proxy.watch(far, 0)
        elif near.finished and far.finished and near.closing and far.closing:
            self.close()
        else:
            for end in (near, far):
                peer = end.peer
                events = OUT if end.rest else 0
                is_full = peer.rest or peer.queued >= MAX_DELAYED_BYTES
                if not (end.finished or end.throttled or is_full):
                    events |= IN
                self.proxy.watch(end, events)

    def close(self, reset: bool = False) -> None:
        """Close both sockets. With ``reset``, send a TCP reset instead of closing normally."""
        if self.closed:
            return
        self.closed = True
        self.proxy.links.discard(self)
        for end in (self.near, self.far):
            if end is not None:
                self.proxy.watch(end, 0)
                if reset:
                    with suppress(OSError):
                        end.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
                self.proxy.close_later(end.sock)


class ProxyRoute:
    """A listening port of the proxy, and the server port that it forwards to (see `Proxy.add`)."""

    def __init__(
        self,
        server: str,
        target: int,
        listener: socket.socket,
        *,
        target_host: str,
        window: int,
        lifetimes: Sequence[int],
    ) -> None:
        self.server = server
        self.target = target
        self.target_host = target_host
        self.listener = listener
        self.port: int = listener.getsockname()[1]
        self.window = window
        self.lifetimes = iter(lifetimes)
        self.rate = 0
        self.connections = 0  # counts only the connections that have reached the server
        self.disconnections = 0


class ProxyServer:
    """The proxy's event loop, with all its routes, connections and faults."""

    def __init__(self, portable: bool = False) -> None:
        self._owners = None if portable else open_owners()
        self._poller, self._unit = open_poller(portable)
        self._handlers: dict[int, Callable[[int], object]] = {}
        # A heap of (due time, sequence number, callback).
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._timer_count = 0
        self._closed: list[Closable] = []
        self._fault_count = 0
        self.routes: list[ProxyRoute] = []
        self.servers_by_host: dict[str, str] = {}  # servers with their own loopback address
        self.links: set[ProxyLink] = set()
        self.faults: dict[int, NetworkFault] = {}
        # New connections to which the faults have yet to be applied.
        self._fresh: list[ProxyLink] = []
        self._searching = False  # `lsof` is running
        # Callbacks to run once the faults have been applied to all connections.
        self._waiting: list[Callable[[], None]] = []

    # The event loop.

    def run(self) -> None:
        """Run the event loop until the process exits."""
        poll = self._poller.poll
        handlers = self._handlers
        while True:
            wait = None
            if self._timers:
                wait = max(0.0, self._timers[0][0] - time.monotonic()) * self._unit
            for descriptor, events in poll(wait):
                handler = handlers.get(descriptor)
                if handler is not None:
                    handler(events)
            if self._timers:
                self._run_timers()
            if self._fresh:
                fresh, self._fresh = self._fresh, []
                self._apply_faults(fresh)
            if self._closed:
                for sock in self._closed:
                    sock.close()
                self._closed.clear()

    def _run_timers(self) -> None:
        now = time.monotonic()
        while self._timers and self._timers[0][0] <= now:
            heapq.heappop(self._timers)[2]()

    def call_at(self, due: float, function: Callable[[], None]) -> None:
        """Call a function when the monotonic clock has reached ``due``."""
        self._timer_count += 1
        heapq.heappush(self._timers, (due, self._timer_count, function))

    def register(self, descriptor: int, handler: Callable[[int], object]) -> None:
        """Call ``handler`` whenever the descriptor is readable."""
        self._handlers[descriptor] = handler
        self._poller.register(descriptor, IN)

    def unregister(self, sock: Closable) -> None:
        """Remove a socket from the poller, and close it."""
        del self._handlers[sock.fileno()]
        self._poller.unregister(sock.fileno())
        self.close_later(sock)

    def close_later(self, sock: Closable) -> None:
        """Close a socket after this poll round, since pending events may refer to it."""
        self._closed.append(sock)

    def watch(self, end: LinkEnd, events: int) -> None:
        """Set the events for which the poller watches one end of a connection.

        With no events, the socket is unregistered. Otherwise the poller would keep reporting its
        hangup.
        """
        if events == end.events:
            return
        if not events:
            del self._handlers[end.descriptor]
            self._poller.unregister(end.descriptor)
        elif end.events:
            self._poller.modify(end.descriptor, events)
        else:
            self._handlers[end.descriptor] = end.react
            self._poller.register(end.descriptor, events)
        end.events = events

    # Routes.

    def add(
        self,
        server: str,
        targets: Collection[int],
        ports: Collection[int],
        host: str,
        **options: Any,
    ) -> list[int]:
        """Open a proxy port for each port of a server, and return these ports. Raises OSError."""
        added = []
        try:
            for target, port in zip(targets, ports or [0] * len(targets), strict=True):
                listener = socket.create_server((host, port), backlog=511)
                listener.setblocking(False)
                added.append(ProxyRoute(server, target, listener, **options))
        except OSError:
            for route in added:
                route.listener.close()
            raise
        for route in added:
            self.register(route.listener.fileno(), partial(self._accept, route))
        self.routes += added
        if options["target_host"] != HOST:
            self.servers_by_host[options["target_host"]] = server
        return [route.port for route in added]

    def remove(self, server: str) -> None:
        """Close the proxy's ports for a server, and all connections through those ports."""
        self.disconnect(server)
        for route in self._list_routes(server):
            self.routes.remove(route)
            self.servers_by_host.pop(route.target_host, None)
            self.unregister(route.listener)

    def disconnect(self, server: str) -> None:
        """Close all connections to a server."""
        for route in self._list_routes(server):
            links = [link for link in self.links if link.route is route]
            route.disconnections += any(link.connected for link in links)
            for link in links:
                link.close()

    def throttle(self, server: str, rate: int) -> None:
        """Limit the bytes per second that each connection carries from a server."""
        for route in self._list_routes(server):
            route.rate = rate

    def count(self, server: str) -> tuple[int, int]:
        """Return the numbers of connections to a server, and of disconnections."""
        routes = self._list_routes(server)
        return sum(each.connections for each in routes), sum(each.disconnections for each in routes)

    def _list_routes(self, server: str) -> list[ProxyRoute]:
        return [route for route in self.routes if route.server == server]

    def _accept(self, route: ProxyRoute, events: int) -> None:
        while True:
            try:
                near, source = route.listener.accept()
            except OSError:
                return
            near.setblocking(False)
            near.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            link = ProxyLink(self, near, source, route)
            self.links.add(link)
            if self.faults:
                link.watch()
                self._fresh.append(link)
            else:
                link.apply(FREE, 0.0)

    # Faults.

    def _apply_faults(self, links: Iterable[ProxyLink]) -> None:
        """Apply the current faults to ``links``, first finding out which server opened each.

        While `lsof` is still looking up who opened a connection, that connection is skipped.
        """
        if self.faults:
            self._identify()
        for link in links:
            if link.owner is None and self.faults:
                continue
            state, delay = FREE, 0.0
            for fault in self.faults.values():
                if fault.hits(link.owner or CLIENTS, link.route.server):
                    if fault.delay is not None:
                        delay = max(delay, fault.delay)
                    else:
                        state = max(state, REFUSED if fault.refuse else HELD)
            if (state, delay) != (link.state, link.delay) or (link.far is None and state == FREE):
                link.apply(state, delay)
        if not self._searching:
            for function in self._waiting:
                function()
            self._waiting.clear()

    def when_applied(self, function: Callable[[], None]) -> None:
        """Call ``function`` as soon as the faults have been applied to all connections."""
        if self._searching:
            self._waiting.append(function)
        else:
            function()

    def _identify(self) -> None:
        """Find out which server opened each connection whose owner is still unknown."""
        unknown = [link for link in self.links if link.owner is None]
        if not unknown or self._searching:
            return
        if self._owners is not None:
            self._learn(unknown, self._owners.find)
            return
        # Read the output of `lsof` in the event loop, so that forwarding continues meanwhile.
        process = start_lsof()
        self._searching = True
        text = bytearray()
        assert process.stdout is not None
        output = process.stdout

        def read(_: int) -> None:
            chunk = os.read(output.fileno(), 65536)
            text.extend(chunk)
            if not chunk:
                self.unregister(output)
                process.wait()
                self._searching = False
                self._learn(unknown, partial(read_lsof, text.decode()))
                self._apply_faults(list(self.links))

        self.register(output.fileno(), read)

    def _learn(self, links: Sequence[ProxyLink], find: Find) -> None:
        servers: dict[str, list[int]] = {}
        for route in self.routes:
            servers.setdefault(route.server, []).append(route.target)
        found = find([(link.source, link.route.port) for link in links], servers)
        for link in links:
            owners = found.get((link.source, link.route.port), set())
            link.owner = CLIENTS if not owners or link.route.server in owners else min(owners)

    def begin(self, **fault: Any) -> int:
        """Activate a :class:`NetworkFault`, and return its number. Raises NoOwners."""
        self._fault_count += 1
        self.faults[self._fault_count] = NetworkFault(**fault)
        try:
            self._apply_faults(list(self.links))
        except NoOwners:
            del self.faults[self._fault_count]
            raise
        return self._fault_count

    def heal(self, number: int | None) -> None:
        """End the fault with this number, or all faults if ``number`` is None."""
        if number is None:
            self.faults.clear()
        else:
            self.faults.pop(number, None)
        self._apply_faults(list(self.links))


def open_poller(portable: bool) -> tuple[select.epoll | select.poll, int]:
    """Return the best available poller, and the factor from seconds to its timeout unit."""
    if sys.platform == "linux" and not portable:
        return select.epoll(), 1
    return select.poll(), 1000


class ControlSocket:
    """The Unix socket on which the proxy receives requests, each as one line of JSON."""

    def __init__(self, proxy: ProxyServer, listener: socket.socket) -> None:
        self._proxy = proxy
        self._listener = listener
        proxy.register(listener.fileno(), self._accept)

    def _accept(self, events: int) -> None:
        sock, _ = self._listener.accept()
        self._proxy.register(sock.fileno(), partial(self._read, sock, bytearray()))

    def _read(self, sock: socket.socket, text: bytearray, events: int) -> None:
        chunk = b""
        with suppress(OSError):
            chunk = sock.recv(65536)
        if not chunk:
            self._proxy.unregister(sock)
            return
        text += chunk
        while b"\n" in text:
            line, _, rest = bytes(text).partition(b"\n")
            text[:] = rest
            answer = json.dumps(self._execute(json.loads(line))).encode() + b"\n"
            self._proxy.when_applied(partial(self._answer, sock, answer))

    def _answer(self, sock: socket.socket, answer: bytes) -> None:
        with suppress(OSError):
            sock.sendall(answer)

    def _execute(self, request: dict[str, Any]) -> dict[str, object]:
        method = getattr(self._proxy, request.pop("request"))
        try:
            return {"result": method(**request)}
        except (OSError, NoOwners) as error:
            return {"error": str(error)}


def main() -> None:
    """Run the proxy until its standard input is closed, so that it does not outlive its parent."""
    # Ctrl-C should interrupt only the tests, which then stop the proxy.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for files in (MAX_FILES, hard):  # macOS reports an unlimited hard limit, but enforces one
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (files, hard))
            break
    proxy = ProxyServer(PORTABLE in sys.argv)
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(sys.argv[1])
    listener.listen()
    ControlSocket(proxy, listener)
    proxy.register(0, lambda _: sys.exit())
    sys.stdout.write("ready\n")
    sys.stdout.flush()
    try:
        proxy.run()
    finally:
        os.unlink(sys.argv[1])  # noqa: PTH108 - pathlib takes long to import
        os.rmdir(os.path.dirname(sys.argv[1]))  # noqa: PTH106, PTH120
