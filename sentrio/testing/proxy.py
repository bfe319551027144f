"""Cuts and slows connections between servers, without root, on Linux and macOS.

Each server announces ports of a proxy instead of its own, so that the others, and clients that
follow MOVED, CLUSTER SLOTS or a sentinel, connect through the proxy:

- a node: `cluster-announce-port`, `cluster-announce-bus-port` and `replica-announce-port`
- a replica without a cluster: `replica-announce-port`
- a sentinel: `sentinel announce-port`, with `sentinel announce-ip 127.0.0.1`

Commands that introduce servers to each other (CLUSTER MEET, REPLICAOF, SENTINEL MONITOR) must name
these ports, too.

Clients pass through the proxy as well, so that a test can cut them off. That adds 40 microseconds
to a GET. Valkey 9.1 could give them other ports than nodes (`cluster-announce-client-port`), but
neither Redis nor sentinels can. The servers' own ports remain open, and no fault affects them:
there, a test can query a server while it is cut off.

Two things differ from a direct connection. A server sees the proxy's port as that of its client.
And when a server has ended, new connections to it are reset instead of refused.

Example::

    with Proxy() as proxy:
        port, bus_port = proxy.add("a", [7000, 17000])
        ...
        cut = proxy.cut(["a"], clients=True)
        ...
        proxy.heal(cut)

The proxy is a process (`proxy_server.py`), so that a busy test does not slow the cluster down. It
ends when the process that has started it ends.
"""

from __future__ import annotations

import json
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

from sentrio.testing.proxy_server import CLIENTS, HOST

__all__ = ["CLIENTS", "ConnectionCounts", "ProxiedPort", "Proxy", "ProxyError"]

# The package itself would take longer to import than the proxy takes to start.
PROGRAM: Final = """
import sys, types
folder = sys.argv.pop()
for name, path in (("sentrio", folder), ("sentrio.testing", folder + "/testing")):
    sys.modules[name] = types.ModuleType(name)
    sys.modules[name].__path__ = [path]
from sentrio.testing.proxy_server import main
main()
"""


class ProxyError(Exception):
    """The proxy could not carry out a request. The message says why."""


class ConnectionCounts(NamedTuple):
    """How many connections have reached a server, and how often the proxy has closed some."""

    connections: int
    disconnections: int


class Proxy:
    """Forwards the connections to any number of servers, and injects faults into them.

    The caller chooses the server names. All methods take about a millisecond, and
    have taken effect when they return. They are thread-safe.

    Example::

        with Proxy() as proxy:
            (port,) = proxy.add("a", [7000])
            fault = proxy.slow(["a"], 50)  # 50 ms in each direction
            ...
            proxy.heal(fault)
    """

    def __init__(self, *options: str) -> None:
        # A short path, since that of a socket may have only about a hundred characters.
        self._folder = Path(tempfile.mkdtemp(prefix="sentrio-proxy-"))
        self.address = str(self._folder / "control")
        package = str(Path(__file__).parents[1])
        self._process = subprocess.Popen(
            [sys.executable, "-I", "-S", "-c", PROGRAM, self.address, *options, package],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        self._sock = socket.socket(socket.AF_UNIX)
        try:
            assert self._process.stdout is not None
            if not self._process.stdout.readline():
                raise ProxyError("The proxy has ended at its start. Its error is printed above.")
            self._sock.connect(self.address)
        except BaseException:
            self.close()
            raise
        self._answers = self._sock.makefile("rb")
        self._lock = threading.Lock()  # held from a request to its answer

    def __enter__(self) -> Proxy:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def pid(self) -> int:
        """The ID of the proxy's process."""
        return self._process.pid

    def close(self) -> None:
        """End the proxy and all connections through it."""
        self._sock.close()
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.close()
        self._process.stdout.close()
        self._process.wait()
        shutil.rmtree(self._folder, ignore_errors=True)

    def add(
        self,
        server: str,
        targets: Collection[int],
        ports: Collection[int] = (),
        *,
        host: str = HOST,
        target_host: str = HOST,
        window: int = 0,
        lifetimes: Sequence[int] = (),
    ) -> list[int]:
        """Open a port of the proxy for each of a server's ports, ``targets``, and return them.

        The server need not run yet, and may restart at any time.

        ports         the proxy's ports; by default, free ones
        host          the address on which the proxy listens
        target_host   the server's address. If it has a loopback address of its own, connections
                      from there count as the server's, and keep their source address
        window        the bytes of the receive buffers towards the server; 0: the kernel's default
        lifetimes     a number for each of the first connections: the proxy closes it after this
                      many bytes from the server; 0: never

        Raises ProxyError if a port is in use.
        """
        opened: list[int] = self._request(
            "add",
            server=server,
            targets=list(targets),
            ports=list(ports),
            host=host,
            target_host=target_host,
            window=window,
            lifetimes=list(lifetimes),
        )
        return opened

    def disconnect(self, server: str) -> None:
        """Close all connections to a server. New ones are accepted."""
        self._request("disconnect", server=server)

    def throttle(self, server: str, rate: int) -> None:
        """Limit the bytes per second that each connection carries from a server; 0: no limit."""
        self._request("throttle", server=server, rate=rate)

    def count(self, server: str) -> ConnectionCounts:
        """Return a server's connection and disconnection counts so far."""
        return ConnectionCounts(*self._request("count", server=server))

    def remove(self, server: str) -> None:
        """Close a server's ports and its connections through them."""
        self._request("remove", server=server)

    def cut(
        self,
        side: Collection[str],
        others: Collection[str] | None = None,
        *,
        clients: bool = False,
        refuse: bool = False,
    ) -> int:
        """Block all traffic between these servers and others. Return the fault's number.

        ``others`` are all other servers by default, and with ``clients`` also all clients. A group
        may contain CLIENTS. Servers of the same group still reach each other.

        Connections remain open and silent, and new ones stay silent, too. With ``refuse``, they are
        reset instead, as by a firewall that rejects them.
        """
        return self._begin(side, others, clients=clients, refuse=refuse)

    def slow(
        self,
        side: Collection[str],
        milliseconds: float,
        others: Collection[str] | None = None,
        *,
        clients: bool = True,
    ) -> int:
        """Delay each direction between these servers and others. Return the fault's number.

        So a request and its reply take twice as long as ``milliseconds``. If several delays affect
        a connection, the longest one counts.
        """
        return self._begin(side, others, clients=clients, delay=milliseconds / 1000)

    def heal(self, fault: int | None = None) -> None:
        """End a fault, or all faults if ``fault`` is None. Ending a fault twice is harmless."""
        self._request("heal", number=fault)

    def _begin(
        self,
        side: Collection[str],
        others: Collection[str] | None,
        *,
        clients: bool,
        delay: float = 0.0,
        refuse: bool = False,
    ) -> int:
        number: int = self._request(
            "begin",
            side=list(side),
            others=None if others is None else list(others),
            clients=clients,
            delay=delay,
            refuse=refuse,
        )
        return number

    def _request(self, name: str, **arguments: object) -> Any:
        answer = b""
        with self._lock, suppress(OSError):
            self._sock.sendall(json.dumps({"request": name, **arguments}).encode() + b"\n")
            answer = self._answers.readline()
        if not answer:
            raise ProxyError("The proxy has ended. Was its process killed?")
        reply = json.loads(answer)
        if "error" in reply:
            raise ProxyError(reply["error"])
        return reply["result"]


class ProxiedPort:
    """One port of a server behind a proxy of its own, for the faults of a single link.

    Only connections to ``port`` go through the proxy. The options are those of
    :meth:`Proxy.add`.

    Example::

        with ProxiedPort(master.port) as link:
            replica.call("REPLICAOF", "127.0.0.1", link.port)
            link.hold()
    """

    _SERVER: Final = "server"

    def __init__(
        self, target: int, *, host: str = HOST, window: int = 0, lifetimes: Sequence[int] = ()
    ) -> None:
        self._proxy = Proxy()
        (self.port,) = self._proxy.add(
            self._SERVER, [target], host=host, window=window, lifetimes=lifetimes
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._proxy.close()

    def hold(self) -> None:
        """Block all traffic until :meth:`heal`. Connections stay open, and buffers fill up."""
        self._proxy.cut([self._SERVER], clients=True)

    def refuse(self) -> None:
        """Reset all connections, also new ones, until :meth:`heal`."""
        self._proxy.cut([self._SERVER], clients=True, refuse=True)

    def heal(self) -> None:
        """End all faults, and resume forwarding."""
        self._proxy.heal()

    def disconnect(self) -> None:
        """Close all connections. New ones are accepted."""
        self._proxy.disconnect(self._SERVER)

    def throttle(self, rate: int) -> None:
        """Limit the bytes per second that each connection carries from the server; 0: no limit."""
        self._proxy.throttle(self._SERVER, rate)

    def count(self) -> ConnectionCounts:
        """Return the connection and disconnection counts so far."""
        return self._proxy.count(self._SERVER)
