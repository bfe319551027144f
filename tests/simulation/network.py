"""Connections between hosts in virtual time, and their faults.

The two ends of a connection behave like non-blocking sockets. What one end sends arrives at the
other later, in order, in chunks of any size. Both sides have limited buffers. Connections are
independent: data sent on one may arrive before data sent earlier on another.

State machines send whole messages over the same connections (:mod:`.hosts`).

A host without power (``silent``) does not answer, and its peers are not informed. A path between
two hosts may be cut in either direction, lose everything (its connections stay half open) or be
slow. A host's firewall may block the connections to it, but not those that it opens.

What cannot be delivered is sent again after a pause. Each pause is longer than the last by the
factor ``backoff``, which is 2 with TCP. So a connection that existed during a cut, or was opened
during it, stays silent for a while after the network has healed.
"""

from __future__ import annotations

import errno
import os
import random
from collections import deque
from collections.abc import Callable, Collection, Iterable
from typing import Final

from tests.simulation.timeline import Action, Timeline

MAX_CHUNK_BYTES: Final = 4096
MAX_CHUNKS: Final = 3
MIN_LATENCY: Final = 0.0003
# Seconds until a packet is sent again: the first one of a connection, any other one, and at most.
FIRST_CONNECT_PAUSE: Final = 1.0
FIRST_PAUSE: Final = 0.2
MAX_PAUSE: Final = 120.0
ORPHAN_RETRIES: Final = 8
"""How often a packet is sent again after its end was closed, as by Linux."""

Route = tuple[str, str]
"""The hosts from which and to which packets travel."""


def _failure(number: int) -> OSError:
    return OSError(number, os.strerror(number))


def both_ways(ones: Iterable[str], others: Collection[str]) -> set[Route]:
    """Return all routes between two groups of hosts."""
    return {
        route
        for one in ones
        for other in others
        if one != other
        for route in ((one, other), (other, one))
    }


class End:
    """One end of a connection: a non-blocking socket.

    ``ready`` is called when the end may have become readable or writable, and when a connection
    attempt has succeeded (``established``) or was refused (``broken``).
    """

    def __init__(self, network: Network, host: str, port: int, window: int) -> None:
        self.host = host
        self.port = port
        self.peer: End = self
        self.server = host  # the host to which the connection was opened
        self.ready: Action = _do_nothing
        self.established = False
        self.closed = False
        self.broken = False  # a reset has arrived
        self.ended = False  # the peer has closed its end
        self.lost = False  # everything that this end sends is lost
        self.messages: deque[object] = deque()  # that the peer has posted
        self.held: deque[Action] = deque()  # packets that wait to be sent again, in order
        self._network = network
        self._window = window
        self._inbox = bytearray()
        self._flying: deque[bytes] = deque()
        self._flying_size = 0
        self._last_arrival = 0.0

    @property
    def address(self) -> tuple[str, int]:
        """Host and port of this end."""
        return self.host, self.port

    @property
    def readable(self) -> bool:
        """Whether reading would not block."""
        return bool(self._inbox) or self.ended or self.broken

    @property
    def writable(self) -> bool:
        """Whether sending would not block."""
        return self.broken or self._room > 0

    @property
    def _room(self) -> int:
        return self._window - self._flying_size - len(self.peer._inbox)

    def send(self, data: bytes | memoryview) -> int:
        """Send a part of ``data``, and return its length. Raises OSError as a socket does."""
        if self.closed:
            raise _failure(errno.EBADF)
        if self.broken:
            raise _failure(errno.ECONNRESET)
        room = self._room
        if room <= 0:
            raise _failure(errno.EAGAIN)
        chunk = bytes(data[:room])
        self._network.carry(self, chunk)
        return len(chunk)

    def post(self, message: object) -> None:
        """Send a whole message, which arrives in the peer's ``messages``."""
        peer = self.peer

        def arrive() -> None:
            if peer.closed:
                self._network.break_later(peer)
            elif not peer.broken:
                peer.messages.append(message)
                peer.ready()

        self._network.send(self, arrive)

    def recv(self, size: int) -> bytes:
        """Receive some bytes, none at the end. Raises OSError as a socket does."""
        if self.closed:
            raise _failure(errno.EBADF)
        if self.broken:
            raise _failure(errno.ECONNRESET)
        if self._inbox:
            data = bytes(self._inbox[:size])
            del self._inbox[:size]
            self.peer.ready()
            return data
        if self.ended:
            return b""
        raise _failure(errno.EAGAIN)

    def close(self) -> None:
        """Close this end. Data that were sent still arrive; data that arrive now cause a reset."""
        if self.closed:
            return
        self.closed = True
        self._network.forget(self)
        if not self.broken:
            if self._inbox:
                self._network.break_later(self)
            else:
                self._network.end_later(self)

    def end_output(self) -> None:
        """Close the sending side only."""
        if not self.closed and not self.broken:
            self._network.end_later(self)

    def abort(self) -> None:
        """Reset the connection, as the system does for a process that has ended."""
        self.closed = True
        self._network.forget(self)
        self._network.break_later(self)

    def vanish(self) -> None:
        """Remove this end without informing the peer, as when the host loses power."""
        self.closed = True
        self.held.clear()
        self._network.forget(self)

    # Called by the network.

    def fly(self, chunk: bytes) -> None:
        """Add a chunk to those in flight."""
        self._flying.append(chunk)
        self._flying_size += len(chunk)

    def land(self) -> None:
        """Deliver the oldest chunk in flight, unless the connection has ended."""
        if not self._flying:
            return  # lost in the meantime
        chunk = self._flying.popleft()
        self._flying_size -= len(chunk)
        peer = self.peer
        if peer.closed:
            self._network.break_later(peer)
            return
        if peer.broken:
            return
        peer._inbox += chunk
        peer.ready()

    def cut(self, draw: random.Random) -> None:
        """Lose everything in flight, except perhaps the first few bytes."""
        if self._flying and not self.peer.closed:
            chunk = self._flying[0]
            self.peer._inbox += chunk[: draw.randrange(len(chunk) + 1)]
        self._flying.clear()
        self._flying_size = 0

    def fail(self) -> None:
        """Break the connection: a reset has arrived."""
        if not self.broken and not self.closed:
            self.broken = True
            self.ready()

    def end(self) -> None:
        """End the input: the peer has closed its end."""
        if not self.closed:
            self.ended = True
            self.ready()

    def arrival(self, when: float) -> float:
        """Return when something due at ``when`` arrives: after everything that was sent before."""
        self._last_arrival = max(self._last_arrival, when)
        return self._last_arrival


class Listener:
    """A listening socket, with the connections that were not accepted yet."""

    def __init__(self, network: Network, host: str, port: int) -> None:
        self.host = host
        self.port = port
        self.ready: Action = _do_nothing
        self.waiting: deque[End] = deque()
        self.closed = False
        self._network = network

    @property
    def address(self) -> tuple[str, int]:
        """Host and port."""
        return self.host, self.port

    def accept(self) -> End:
        """Return the next connection. Raises BlockingIOError if there is none."""
        if not self.waiting:
            raise _failure(errno.EAGAIN)
        return self.waiting.popleft()

    def close(self) -> None:
        """Stop listening, and reset the connections that were not accepted."""
        if not self.closed:
            self.closed = True
            del self._network.listeners[self.address]
            while self.waiting:
                self.waiting.popleft().abort()


class Network:
    """The connections of all hosts. ``draw`` decides latencies and how data are split into chunks.

    Connections buffer ``window`` bytes in each direction. Latencies are mean values in seconds.
    """

    def __init__(self, timeline: Timeline, draw: random.Random) -> None:
        self.timeline = timeline
        self.window = 64 * 1024
        self.latency = 0.002
        self.backoff = 1.0
        self.cut: set[Route] = set()  # nothing gets through
        self.firewalled: set[str] = set()  # nothing gets through on connections to these hosts
        self.spared: set[End] = set()  # open connections that a firewall lets pass
        self.muted: set[str] = set()  # what these hosts send is delayed, even after `heal`
        # What is sent is lost, and so is everything that follows it on the same connection.
        self.losing: set[Route] = set()
        self.latencies: dict[Route, float] = {}  # where they differ from `latency`
        self.delays: dict[Route, float] = {}  # constant, and added to the latencies
        self.delivered = 0  # packets
        # Each tap sees what an end sends, and drops it by returning False.
        self.taps: list[Callable[[End, bytes], bool]] = []
        self.listeners: dict[tuple[str, int], Listener] = {}
        self._draw = draw
        self._silent: set[str] = set()
        self._ends: dict[End, None] = {}
        self._next_port = 30000

    # Connecting.

    def listen(self, host: str, port: int) -> Listener:
        """Return a new listening socket. Raises OSError if there is one at that address."""
        if (host, port) in self.listeners:
            raise _failure(errno.EADDRINUSE)
        listener = self.listeners[host, port] = Listener(self, host, port)
        return listener

    def pair(self, source: str, host: str, port: int) -> End:
        """Return the near end of a connection that is not established yet."""
        self._next_port += 1
        near = End(self, source, self._next_port, self.window)
        far = End(self, host, port, self.window)
        near.server = host
        near.peer = far
        far.peer = near
        return near

    def connect(self, source: str, host: str, port: int) -> End:
        """Begin to connect, and return this end of the connection. Close it to give up."""
        near = self.pair(source, host, port)
        far = near.peer

        def establish() -> None:
            near.established = True
            near.ready()

        def arrive() -> None:
            listener = self.listeners.get((host, port))
            if listener is None or near.closed:
                far.abort()
                return
            self._ends[far] = None
            far.established = True
            self.send(far, establish)
            listener.waiting.append(far)
            listener.ready()

        self._ends[near] = None
        self.send(near, arrive)
        return near

    # Carrying.

    def send(self, end: End, action: Action) -> None:
        """Run ``action`` when a packet from this end arrives. Packets stay in order."""
        route = end.host, end.peer.host
        if route in self.losing:
            end.lost = True
        if end.lost:
            return
        delay = MIN_LATENCY + self._draw.expovariate(1 / self.latencies.get(route, self.latency))
        delay += self.delays.get(route, 0)

        def arrive() -> None:
            if end.held:
                end.held.append(action)
            elif self._is_passable(end):
                self.delivered += 1
                action()
            else:
                end.held.append(action)
                self._retry_later(end, FIRST_PAUSE if end.established else FIRST_CONNECT_PAUSE, 0)

        self.timeline.at(end.arrival(self.timeline.now + delay), arrive)

    def _is_passable(self, end: End) -> bool:
        target = end.peer.host
        is_blocked = end.server in self.firewalled and end not in self.spared
        is_cut = is_blocked or (end.host, target) in self.cut or end.host in self.muted
        return not is_cut and target not in self._silent

    def _retry_later(self, end: End, pause: float, orphaned: int) -> None:
        """Send an end's held packets again. ``orphaned`` counts the tries since it was closed."""

        def retry() -> None:
            if self._is_passable(end):
                while end.held:
                    self.delivered += 1
                    end.held.popleft()()
            elif orphaned == ORPHAN_RETRIES:
                end.held.clear()
                end.lost = True
            elif end.held:
                self._retry_later(end, min(pause * self.backoff, MAX_PAUSE), orphaned + end.closed)

        self.timeline.after(pause, retry)

    def carry(self, end: End, data: bytes) -> None:
        """Deliver ``data`` at the other end, in a few chunks."""
        for tap in self.taps:
            if not tap(end, data):
                return
        at = 0
        chunks = 1
        while at < len(data):
            size = min(MAX_CHUNK_BYTES, len(data) - at)
            if chunks < MAX_CHUNKS and size > 1 and self._draw.random() < 0.3:
                size = self._draw.randrange(1, size)
                chunks += 1
            chunk = data[at : at + size]
            at += size
            end.fly(chunk)
            self.send(end, end.land)

    def end_later(self, end: End) -> None:
        """Inform the other end that this one was closed, after all data have arrived."""
        self.send(end, end.peer.end)

    def break_later(self, end: End) -> None:
        """Send a reset to the other end. It is sent once, and may be lost."""
        if self._is_passable(end) and not end.held:
            self.send(end, end.peer.fail)

    def forget(self, end: End) -> None:
        """Remove an end that was closed."""
        self._ends.pop(end, None)

    # Faults.

    def is_cut(self, one: str, other: str) -> bool:
        """Return whether the path between two hosts is cut in either direction."""
        return (one, other) in self.cut or (other, one) in self.cut

    def silence(self, host: str, silent: bool) -> None:
        """Turn a host's power off or on. Nothing arrives while it is off."""
        if silent:
            self._silent.add(host)
        else:
            self._silent.discard(host)

    def end_process(self, host: str, *, power: bool) -> None:
        """Close all sockets of a host. Its peers get resets, unless it has lost ``power``."""
        for listener in [each for each in self.listeners.values() if each.host == host]:
            listener.close()
        for end in [end for end in self._ends if end.host == host]:
            if power:
                end.vanish()
            else:
                end.abort()
        if power:
            self.silence(host, True)

    def reset_one(self, among: Callable[[End], bool] = lambda end: True) -> End | None:
        """Break a connection at any byte. Return one of its ends, or None if there is none."""
        ends = [end for end in self._ends if end.established and among(end)]
        if not ends:
            return None
        end = self._draw.choice(ends)
        end.cut(self._draw)
        end.peer.cut(self._draw)
        end.fail()
        end.peer.fail()
        return end

    def lose_one(self, among: Callable[[End], bool] = lambda end: True) -> End | None:
        """Lose everything that one end sends from now on. Return it, or None if there is none."""
        ends = [end for end in self._ends if end.established and among(end)]
        if not ends:
            return None
        end = self._draw.choice(ends)
        end.lost = True
        return end

    def spare(self, routes: set[Route]) -> None:
        """Let the connections that are open on these routes pass a firewall."""
        self.spared |= {end for end in self._ends if (end.host, end.peer.host) in routes}

    def block(self, routes: set[Route], seconds: float) -> None:
        """Cut routes for so long."""
        self.cut |= routes
        self.timeline.after(seconds, lambda: self.cut.difference_update(routes))

    def heal(self) -> None:
        """Repair all paths. Connections that have lost data stay as they are."""
        self.cut.clear()
        self.firewalled.clear()
        self.spared.clear()
        self.losing.clear()
        self.latencies.clear()


def _do_nothing() -> None:
    return None
