"""Picks free ports on the loopback interface.

The ports are below the ephemeral range that the kernel uses for outgoing connections (32768 and
higher on Linux). Otherwise, an outgoing connection could take a port before the server listens on
it.

A reservation protects a port while its server is down. It is a socket that is bound to the port but
does not listen: a server can still listen on the port, but other test processes find it in use.
Reservations work only on Linux. On all systems, each pytest-xdist worker picks from its own subset
of ports.
"""

from __future__ import annotations

import itertools
import os
import random
import socket
import sys
import threading
from collections.abc import Iterator, Sequence
from functools import cache
from typing import Final

HOST: Final = "127.0.0.1"
SINGLE_PORTS: Final = range(22000, 30400)
RANGE_PORTS: Final = range(10500, 12000)
"""The ports that `free_port_range` picks from. These ports stay outside SINGLE_PORTS
even when 10,000 or 20,000 is added for the cluster bus or a sentinel.
"""
MAX_RANGE: Final = 100

_reserved: dict[int, socket.socket] = {}
_lock = threading.Lock()


def free_port() -> int:
    """Return a free loopback port, without reserving it.

    Ports are handed out round-robin. Raises OSError if no port is free.

    Example::

        server = ServerProcess(NODE, "--metrics-port", str(free_port()))
    """
    port = reserve_port()
    release_port(port)
    return port


def reserve_port() -> int:
    """Return a free port, reserved until :func:`release_port`. Raises OSError if none is free."""
    with _lock:
        for port in itertools.islice(_cycle_ports(), len(SINGLE_PORTS)):
            if holder := _bind(port):
                if sys.platform == "linux":
                    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    _reserved[port] = holder
                else:
                    holder.close()
                return port
    raise OSError(f"No port from {SINGLE_PORTS[0]} to {SINGLE_PORTS[-1]} is free.")


def release_port(port: int) -> None:
    """End a port's reservation, if it has one."""
    if holder := _reserved.pop(port, None):
        holder.close()


def free_port_range(count: int, offsets: Sequence[int] = (0, 10_000, 20_000)) -> int:
    """Return the first of ``count`` consecutive ports that are free at each of the ``offsets``.

    ``count`` may be up to 100. The default offsets are those that `sentrio up` uses for nodes, the
    cluster bus and sentinels. Ranges are handed out round-robin, so the next range does not overlap
    this one, even if this one is not in use yet. Raises OSError if no range is free.

    Example::

        first = free_port_range(6)  # first to first + 5, also plus 10,000 and plus 20,000
    """
    with _lock:
        ports = _cycle_range_ports()
        for first in itertools.islice(ports, len(RANGE_PORTS)):
            found = range(first, first + count)
            needed = (port + offset for offset in offsets for port in found)
            if found[-1] in _find_range_share() and all(map(is_free, needed)):
                for _ in found[1:]:
                    next(ports)
                return first
    raise OSError(f"No {count} adjacent ports from {RANGE_PORTS[0]} on are free.")


def is_free(port: int) -> bool:
    """Return whether a socket can be bound to this loopback port."""
    if probe := _bind(port):
        probe.close()
    return probe is not None


def _bind(port: int) -> socket.socket | None:
    """Return a socket that is bound to the port, or None if the port is in use."""
    holder = socket.socket()
    try:
        holder.bind((HOST, port))
    except OSError:
        holder.close()
        return None
    return holder


@cache
def _cycle_ports() -> Iterator[int]:
    """Return an endless cycle over this process's share of SINGLE_PORTS, in random order."""
    worker, workers = _identify_worker()
    ports = list(SINGLE_PORTS[worker % workers :: workers])
    random.Random().shuffle(ports)
    return itertools.cycle(ports)


@cache
def _cycle_range_ports() -> Iterator[int]:
    """Return an endless cycle over this process's share of RANGE_PORTS, from a random start."""
    share = _find_range_share()
    return itertools.islice(itertools.cycle(share), random.Random().randrange(len(share)), None)


def _find_range_share() -> range:
    """Return this process's share of RANGE_PORTS. With over 15 workers, shares are reused."""
    worker, workers = _identify_worker()
    shares = min(workers, len(RANGE_PORTS) // MAX_RANGE)
    size = len(RANGE_PORTS) // shares
    return RANGE_PORTS[worker % shares * size :][:size]


def _identify_worker() -> tuple[int, int]:
    """Return the index of this pytest-xdist worker, and the total number of workers."""
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    return worker, int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
