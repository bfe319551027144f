"""Cuts and slows connections between servers, without root, on Linux and macOS.

Each server announces the proxy's ports instead of its own. Other servers then connect through the
proxy, and so do clients that follow MOVED, CLUSTER SLOTS or a sentinel. The directives are:

- a node: `cluster-announce-port`, `cluster-announce-bus-port` and `replica-announce-port`
- a replica without a cluster: `replica-announce-port`
- a sentinel: `sentinel announce-port`, with `sentinel announce-ip 127.0.0.1`

Commands that introduce servers to each other (CLUSTER MEET, REPLICAOF, SENTINEL MONITOR) must use
the proxy's ports, too.

Clients pass through the proxy as well, so that a test can cut them off. That adds 40 microseconds
to a GET. Valkey 9.1 could announce separate ports to clients (`cluster-announce-client-port`), but
neither Redis nor sentinels can. The servers' own ports remain open, and no fault affects them, so a
test can use them to query a server while it is cut off.

Two things differ from a direct connection. A server sees a port of the proxy as its client's source
port. And after a server has exited, new connections to it are reset instead of refused.

Example::

    with Proxy() as proxy:
        port, bus_port = proxy.add("a", [7000, 17000])
        ...
        cut = proxy.cut(["a"], clients=True)
        ...
        proxy.heal(cut)

The proxy is a separate process (`proxy_server.py`), so that a busy test does not slow the cluster
down. It exits when its parent process exits.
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

# The proxy's startup code. It replaces the parent packages with empty modules, because importing
# them would take longer than the rest of the proxy's startup.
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
    """How many connections have reached a server, and how often the proxy has disconnected it."""

    connections: int
    disconnections: int


class Proxy:
    """Forwards the connections to any number of servers, and injects faults into them.

    The caller chooses the server names. All methods are thread-safe, take about a millisecond, and
    have taken effect when they return. They raise ProxyError if the proxy cannot carry out the
    request or has exited.

    Example::

        with Proxy() as proxy:
            (port,) = proxy.add("a", [7000])
            fault = proxy.slow(["a"], 50)  # 50 ms in each direction
            ...
            proxy.heal(fault)
    """

    def __init__(self, *options: str) -> None:
        # Keep the path short, since the path of a Unix socket is limited to about 100 characters.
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
        self._lock = threading.Lock()  # held from sending a request until its reply arrives

    def __enter__(self) -> Proxy:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def pid(self) -> int:
        """The ID of the proxy's process."""
        return self._process.pid

    def close(self) -> None:
        """Stop the proxy's process, which closes all connections through it."""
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
        """Open a proxy port for each of a server's ports, ``targets``, and return the proxy ports.

        The server need not be running yet, and may restart at any time.

        ports         the proxy's ports; by default, free ports are chosen
        host          the address on which the proxy listens
        target_host   the server's address. If the server has its own loopback address, connections
                      from that address count as the server's, and keep their source address
        window        the receive buffer size of sockets to the server, in bytes; 0: the default
        lifetimes     byte limits for the first connections, in order: the proxy closes each
                      connection after that many bytes from the server; 0: no limit

        Raises ProxyError if a port is in use, and ValueError if ``ports`` has another length than
        ``targets``.
        """
        if ports and len(ports) != len(targets):
            raise ValueError(f"{server} has {len(ports)} ports. Pass one port for each target.")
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
        """Close all current connections to a server. New connections are still accepted."""
        self._request("disconnect", server=server)

    def throttle(self, server: str, rate: int) -> None:
        """Limit the bytes per second that each connection carries from a server; 0: no limit.

        Example::

            proxy.throttle("a", 1_000_000)  # 1 MB per second
        """
        self._request("throttle", server=server, rate=rate)

    def count(self, server: str) -> ConnectionCounts:
        """Return a server's counts so far, as the named tuple ``(connections, disconnections)``."""
        return ConnectionCounts(*self._request("count", server=server))

    def remove(self, server: str) -> None:
        """Close the proxy's ports for a server, and all connections through those ports."""
        self._request("remove", server=server)

    def cut(
        self,
        side: Collection[str],
        others: Collection[str] | None = None,
        *,
        clients: bool = False,
        refuse: bool = False,
    ) -> int:
        """Block all traffic between ``side`` and ``others``. Return a number for :meth:`heal`.

        Both arguments are collections of server names, and may contain CLIENTS. By default,
        ``others`` is all other servers. With ``clients``, all clients are cut off as well. Servers
        on the same side still reach each other.

        Existing and new connections stay open, but carry no data. With ``refuse``, they are reset
        instead, as by a firewall that rejects them.

        Example::

            fault = proxy.cut(["a"], ["b", "c"])
            ...
            proxy.heal(fault)
        """
        return self._begin(side, others, clients=clients, refuse=refuse)

    def slow(
        self,
        side: Collection[str],
        milliseconds: float,
        others: Collection[str] | None = None,
        *,
        clients: bool | None = None,
    ) -> int:
        """Delay the traffic between ``side`` and ``others``. Return a number for :meth:`heal`.

        Each direction is delayed by ``milliseconds``, so a round trip is delayed by twice that. If
        several delays affect a connection, the longest applies. By default, clients are delayed
        only if ``others`` is not given. :meth:`cut` describes the other arguments.
        """
        if clients is None:
            clients = others is None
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
        delay: float | None = None,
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
    """A dedicated proxy for one port of a server, to inject faults into a single link.

    ``target`` is the server's port. Only connections to the attribute ``port`` go through the
    proxy. :meth:`Proxy.add` describes the options. The methods raise ProxyError if the proxy has
    exited.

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
        """Block all traffic until :meth:`heal`. Connections stay open, and buffers fill up.

        Example::

            link.hold()
            master.call("SET", "greeting", "hello")  # the replica does not get this write yet
            link.heal()
        """
        self._proxy.cut([self._SERVER], clients=True)

    def refuse(self) -> None:
        """Reset all existing and new connections until :meth:`heal`."""
        self._proxy.cut([self._SERVER], clients=True, refuse=True)

    def heal(self) -> None:
        """End all faults, and resume forwarding."""
        self._proxy.heal()

    def disconnect(self) -> None:
        """Close all current connections. New connections are still accepted."""
        self._proxy.disconnect(self._SERVER)

    def throttle(self, rate: int) -> None:
        """Limit the bytes per second that each connection carries from the server; 0: no limit."""
        self._proxy.throttle(self._SERVER, rate)

    def count(self) -> ConnectionCounts:
        """Return the counts so far, as the named tuple ``(connections, disconnections)``."""
        return self._proxy.count(self._SERVER)
