"""A deployment in which every server has a host of its own, as the target of faults."""

from __future__ import annotations

import math
import socket
from collections.abc import Sequence

import trio

from sentrio.cluster.operator.chaos.deployment import ClusterDeployment
from sentrio.cluster.operator.chaos.schedule import KILL, STOP
from sentrio.cluster.operator.model.errors import Failed
from sentrio.node.client.address import Address
from sentrio.node.client.login import Credentials
from sentrio.testing import Cluster, SentinelProcess, Sentinels, ServerProcess
from sentrio.testing.group import SERVICE
from sentrio.testing.outages import start_all
from sentrio.testing.programs import format_directives
from tests.partitions.monitored import MonitoredDeployment
from tests.partitions.shapes import REJECT, SHAPES, HostMap
from tests.partitions.systems import (
    CLUSTER,
    CLUSTER_DIRECTIVES,
    DOWN_AFTER_MS,
    FAILOVER_TIMEOUT_MS,
    HOSTS,
    NODE_DIRECTIVES,
    SIZES,
    System,
)
from tests.support.machines.hosts import DROP, RESET, Host, Network


def count_hosts(layout: str) -> int:
    """Return the size of the network that a layout needs, with two hosts for clients."""
    size = SIZES[layout]
    return 2 + (
        size.shards if layout == HOSTS else size.shards * (size.replicas + 1) + size.sentinels
    )


class HostConnector:
    """Connects from a host, by IPv4 addresses."""

    def __init__(self, host: Host) -> None:
        self._host = host

    async def connect(
        self, host: str, port: int, source: str = "", timeout_seconds: float = math.inf
    ) -> trio.abc.Stream:
        with self._host.inside():  # no other task may run meanwhile
            sock = trio.socket.socket()
        try:
            with trio.move_on_after(timeout_seconds):
                await sock.connect((host, port))
                return trio.SocketStream(sock)
            raise TimeoutError(f"no connection within {timeout_seconds:g} s")
        except BaseException:
            sock.close()
            raise

    def share_socket(self, stream: trio.abc.Stream) -> socket.socket | None:
        return None

    def connect_blocking(self, host: str, port: int, timeout: float) -> socket.socket:
        with self._host.inside():
            return socket.create_connection((host, port), timeout)


class HostedTarget:
    """The `ChaosTarget` of a system's servers. Call :meth:`start`, and at the end :meth:`stop`.

    ``network`` has :func:`count_hosts` hosts. Node n belongs to shard n modulo their number.
    """

    def __init__(self, system: System, layout: str, network: Network) -> None:
        self.size = size = SIZES[layout]
        self._network = network
        self.credentials = Credentials()
        self.make_deployment = ClusterDeployment if layout == CLUSTER else MonitoredDeployment
        self._victims: list[Host] = []
        is_cluster = layout == CLUSTER
        self.group: Cluster | Sentinels = (Cluster if is_cluster else Sentinels).of(
            [system.node] * size.shards * (size.replicas + 1),
            *format_directives({**NODE_DIRECTIVES, **(CLUSTER_DIRECTIVES if is_cluster else {})}),
        )
        if system.is_ours or not is_cluster:
            self._add_sentinels(system, "monitor-cluster" if is_cluster else "monitor")
        nodes, sentinels = self.group.nodes, self.group.sentinels
        self._hosts = dict(zip(self.group.members, network.hosts, strict=False))
        for server, host in self._hosts.items():
            host.admit(server)
        self.entries: Sequence[Address] = [Address(node.ip, node.port) for node in nodes]
        self.sentinels: Sequence[Address] = [Address(one.ip, one.port) for one in sentinels]
        self.map = HostMap(
            [[self._hosts[node] for node in nodes[n :: size.shards]] for n in range(size.shards)],
            [self._hosts[sentinel] for sentinel in sentinels],
            *network.hosts[-2:],
        )
        for node in nodes if system.is_ours else ():
            node.directives += ["--sync-replication", "yes"]
            node.directives += ["--sync-sentinels", *map(str, self.sentinels)]
            node.directives += [] if is_cluster else ["--sync-master-name", SERVICE]

    def _add_sentinels(self, system: System, monitor: str) -> None:
        first = f"{self._network.hosts[0].ip} {self.group.nodes[0].port}"
        statements = (
            f"{monitor} {SERVICE} {first} {self.size.sentinels // 2 + 1}",
            f"down-after-milliseconds {SERVICE} {DOWN_AFTER_MS}",
            f"failover-timeout {SERVICE} {FAILOVER_TIMEOUT_MS}",
        )
        words = [] if system.is_ours else ["--sentinel"]
        self.group.sentinels += [
            SentinelProcess(system.sentinel, statements, *words, name=f"sentinel-{number + 1}")
            for number in range(self.size.sentinels)
        ]

    def start(self) -> None:
        """Start the servers, and introduce them to each other. Raises StartFailed, TimeoutError."""
        group, shards = self.group, self.size.shards
        start_all(group.nodes)
        if isinstance(group, Cluster):
            start_all(group.sentinels)
            group.form(shards, {n: n % shards for n in range(shards, len(group.nodes))})
        else:
            group.form()
            start_all(group.sentinels)

    @property
    def servers(self) -> Sequence[ServerProcess]:
        return self.group.members

    def stop(self) -> None:
        self.group.stop()

    async def find_unsupported(self, kinds: Sequence[str]) -> dict[str, str]:
        return {kind: "is unknown here" for kind in kinds if kind not in (KILL, STOP, *SHAPES)}

    async def begin(self, kind: str, server: Address) -> None:
        process = self._find(server.port)
        if kind == KILL:
            await trio.to_thread.run_sync(process.kill)
        elif kind == STOP:
            process.pause()
        else:
            # A second victim joins the side of the first.
            self._victims.append(self._hosts[process])
            links = self.map.list_blocked(kind, self._victims)
            way = RESET if kind == REJECT else DROP
            await trio.to_thread.run_sync(self._network.block, links, way)

    async def end(self, kind: str, server: Address) -> None:
        if kind == KILL:
            self._find(server.port).launch()
        elif kind == STOP:
            self._find(server.port).resume()
        else:
            self._victims.clear()
            await trio.to_thread.run_sync(self._network.block, set())

    async def close(self) -> None:
        return None

    def _find(self, port: int) -> ServerProcess:
        server = next(server for server in self.group.members if server.port == port)
        if server.exit_code is not None and server.exit_code >= 0:
            raise Failed(f"{server.name} {server.status}")
        return server
