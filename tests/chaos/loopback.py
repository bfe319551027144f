"""The workload's platform of real processes, each at a loopback address of its own (Linux).

All servers announce the ports of a forwarder, which keeps the source address of each connection
and can hold back what passes between two hosts.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
from collections.abc import Sequence
from functools import partial
from typing import Final

import psutil
import trio

from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.info import parse_info
from sentrio.node.client.login import Credentials
from sentrio.node.system.files import SYSTEM_FILES, Files
from sentrio.node.system.network import SystemNetwork
from sentrio.testing import scale_timeout
from tests.servers import SENTRIO, Server, environment, free_port
from tests.workload.platform import CONFIG_FILE, Contents, Program

CLIENTS_HOST: Final = "127.0.0.1"
"""Where the connections of clients and routers come from."""
RETRY_SECONDS: Final = 0.05


class Host(Server):
    """A process of the workload."""

    def __init__(self, platform: Loopback, name: str, program: Program, host: str) -> None:
        super().__init__([*SENTRIO, program], name=name)
        self.host = host
        self.port = platform.inner_ports[platform.port]
        if program == "node":
            self.directives = [
                *("--cluster-port", str(platform.inner_ports[platform.bus_port])),
                *("--cluster-announce-port", str(platform.port)),
                *("--cluster-announce-bus-port", str(platform.bus_port)),
                *("--replica-announce-port", str(platform.port)),
            ]

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def open_disk(self) -> tuple[Files, str]:
        return SYSTEM_FILES, str(self.folder)

    def start(self) -> None:
        options = ["--port", str(self.port), "--bind", self.host]
        if self.command[-1] != "router":
            options += ["--bind-source-addr", self.host]
        options += ["--dir", str(self.folder), *self.directives]
        self._spawn([*self.command, str(self.folder / CONFIG_FILE), *options], environment())

    def crash(self, *, power: bool) -> None:
        if self.is_running:
            self.kill()

    def freeze(self, is_frozen: bool) -> None:
        os.kill(self.pid, signal.SIGSTOP if is_frozen else signal.SIGCONT)

    def fill_disk(self, is_full: bool) -> None:
        limit = 0 if is_full else psutil.RLIM_INFINITY
        with contextlib.suppress(psutil.NoSuchProcess):
            psutil.Process(self.pid).rlimit(psutil.RLIMIT_FSIZE, (limit, psutil.RLIM_INFINITY))

    async def read_contents(self) -> Contents:
        address = Address(self.host, self.port)
        connection = AsyncConnection(SystemNetwork(), address, Credentials(), scale_timeout(10))
        with contextlib.closing(connection):
            requests = [("MULTI",), ("INFO", "replication"), ("DEBUG", "DIGEST"), ("EXEC",)]
            text, digest = (await connection.pipeline(requests))[-1]
        fields = parse_info(text)
        offset = int(fields["master_repl_offset"])
        return Contents(fields["master_replid"], offset, {"digest": digest})


class Loopback:
    """The platform. Its forwarders run in ``nursery``; :meth:`close` ends its processes."""

    call_seconds = 0.00001

    def __init__(self, nursery: trio.Nursery) -> None:
        self.port, self.bus_port = free_port(), free_port()
        # On which the servers themselves listen, by the port that they announce.
        self.inner_ports = {self.port: free_port(), self.bus_port: free_port()}
        self.timeout = scale_timeout(1.0)
        self.connector = SystemNetwork()
        self.processes: list[Host] = []
        self._nursery = nursery
        self._cut: set[frozenset[str]] = set()
        self._began = trio.current_time()

    def create(self, name: str, program: Program) -> Host:
        host = f"127.0.0.{len(self.processes) + 2}"
        for port, inner_port in self.inner_ports.items():
            listener = self.connector.wrap_listener(self.connector.listen(host, port, 128)[0])
            forward = partial(self._forward, host, inner_port)
            self._nursery.start_soon(trio.serve_listeners, forward, [listener])
        self.processes.append(Host(self, name, program, host))
        return self.processes[-1]

    def isolate(self, host: str, others: Sequence[str], *, from_clients: bool) -> None:
        others = [*others, CLIENTS_HOST] if from_clients else others
        self._cut |= {frozenset((host, other)) for other in others if other != host}

    def heal(self) -> None:
        self._cut.clear()

    def note(self, who: str, what: str) -> None:
        print(f"{trio.current_time() - self._began:10.4f} {who:8} {what}")

    def close(self) -> None:
        """Kill all processes. Their folders remain until :meth:`Server.stop`."""
        for process in self.processes:
            process.crash(power=False)

    async def _forward(self, host: str, port: int, near: trio.SocketStream) -> None:
        with contextlib.suppress(OSError):
            source = near.socket.getpeername()[0]
            path = frozenset((source, host))
            await self._await_passage(path)
            with trio.socket.socket() as sock:
                await sock.bind((source, 0))
                await sock.connect((host, port))
                far = trio.SocketStream(sock)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._pump, path, near, far)
                    await self._pump(path, far, near)
                    nursery.cancel_scope.cancel()

    async def _pump(
        self, path: frozenset[str], source: trio.SocketStream, target: trio.SocketStream
    ) -> None:
        """Pass on data, and then their end."""
        with contextlib.suppress(trio.BrokenResourceError):
            async for data in source:
                await self._await_passage(path)
                await target.send_all(data)
        await self._await_passage(path)
        with contextlib.suppress(OSError):
            target.socket.shutdown(socket.SHUT_WR)

    async def _await_passage(self, path: frozenset[str]) -> None:
        while path in self._cut:  # noqa: ASYNC110 as TCP tries again
            await trio.sleep(RETRY_SECONDS)
