"""Hellos: the messages by which sentinels discover each other and announce a master's address.

A hello has eight fields, separated by commas: the sentinel's IP, port, run ID and current epoch,
then the master's name, IP, port and config epoch. A sentinel publishes hellos to the channel
``__sentinel__:hello`` of all masters and replicas, to which the other sentinels are subscribed. It
also sends them to the other sentinels directly, by PUBLISH.

In a cluster, a hello only announces that its sender monitors the cluster, so one hello covers all
shards. It is sent directly to the other sentinels, and published at one master, which does not
forward it. The masters take turns. While all sentinels reach each other, only one of them publishes
at a master, and in a large cluster none does.
"""

# Compiled by mypyc.
from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.catalog.topology import MAX_MESHED_NODES
from sentrio.node.protocol.ports import MAX_PORT
from sentrio.node.protocol.resp import Error, Reply
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.links import HELLO_CHANNEL
from sentrio.sentinel.monitor.state import (
    HANDOVER,
    S_DOWN,
    Instance,
    Master,
    MonitoredCluster,
    Peer,
    ReplicaInstance,
)

FIELDS: Final = 8
MAX_EPOCH: Final = (1 << 64) - 1


class Hello:
    """The fields of a hello message. ``host``, ``port`` and ``run_id`` identify the sender."""

    __slots__ = (
        "config_epoch",
        "current_epoch",
        "host",
        "master_host",
        "master_name",
        "master_port",
        "port",
        "run_id",
    )

    def __init__(
        self,
        host: str,
        port: int,
        run_id: str,
        current_epoch: int,
        master_name: str,
        master_host: str,
        master_port: int,
        config_epoch: int,
    ) -> None:
        self.host = host
        self.port = port
        self.run_id = run_id
        self.current_epoch = current_epoch
        self.master_name = master_name
        self.master_host = master_host
        self.master_port = master_port
        self.config_epoch = config_epoch

    def format(self) -> bytes:
        """Return the payload to publish."""
        return (
            f"{self.host},{self.port},{self.run_id},{self.current_epoch},{self.master_name},"
            f"{self.master_host},{self.master_port},{self.config_epoch}"
        ).encode()


def parse_hello(payload: bytes) -> Hello | None:
    """Parse the payload of a hello. Return None if it is malformed.

    >>> hello = parse_hello(b"10.0.0.9,26379,abc,7,cache,10.0.0.2,6379,5")
    >>> hello.master_name, hello.master_port, hello.config_epoch
    ('cache', 6379, 5)
    """
    fields = payload.decode("utf-8", "replace").split(",")
    if len(fields) != FIELDS:
        return None
    host, port, run_id, epoch, name, master_host, master_port, config_epoch = fields
    try:
        hello = Hello(
            host,
            int(port),
            run_id,
            int(epoch),
            name,
            master_host,
            int(master_port),
            int(config_epoch),
        )
    except ValueError:
        return None
    if not host or not run_id or not master_host:
        return None
    if not 0 < hello.port <= MAX_PORT or not 0 < hello.master_port <= MAX_PORT:
        return None
    if not 0 <= hello.current_epoch <= MAX_EPOCH:
        return None
    return hello if 0 <= hello.config_epoch <= MAX_EPOCH else None


class HelloPublisher:
    """Publishes this sentinel's hellos. :mod:`.hello_receiver` processes those of the others."""

    def __init__(self, context: MonitorContext) -> None:
        self._context = context
        self._state = context.state

    def publish_if_due(self, instance: Instance) -> None:
        """Publish a hello to an instance once per period.

        The nodes and sentinels of a cluster are left to :meth:`publish_in_cluster`.
        """
        if _master_of(instance).cluster is not None:
            return
        since = self._context.now - instance.last_hello_sent
        if since >= self._context.timings.publish_period or not instance.last_hello_sent:
            self.publish(instance)

    def publish_in_cluster(self, cluster: MonitoredCluster) -> None:
        """Publish a cluster's hello, if it is due."""
        now = self._context.now
        since = now - cluster.hellos_sent
        if 0 <= since < self._context.timings.publish_period - self._context.early_send_ms:
            return
        masters = cluster.masters()
        if not masters:
            return
        peers = [peer for peer in masters[0].peers.values() if not peer.has(S_DOWN)]
        for peer in peers:
            cluster.hellos_sent = now
            self.publish(peer)
        acceptor = self._state.catalogs.get(cluster.catalog)
        if acceptor and len(peers) + 1 >= len(acceptor.catalog.voters):
            if len(acceptor.topology.nodes) > MAX_MESHED_NODES or self._is_covered(masters):
                return
        nodes = [
            node
            for node in masters
            if not (node.link.is_disconnected or node.hello_pending or node.has(S_DOWN))
        ]
        if nodes:
            node = min(nodes, key=lambda node: node.last_hello_sent)
            cluster.hellos_sent = node.last_hello_sent = now
            self.publish(node)

    def _is_covered(self, masters: list[Master]) -> bool:
        """Return whether publishing at the nodes can be left to a sentinel with a smaller ID.

        Once the sentinels know each other, only tools listen there, and one sentinel leads them to
        the others.
        """
        silence = self._context.now - max([master.link.last_message for master in masters])
        return silence < self._context.timings.publish_period * 3 // 2 and any(
            run_id < self._state.my_id and peer.link.commands_open and not peer.has(S_DOWN)
            for run_id, peer in masters[0].peers.items()
        )

    def publish(self, instance: Instance) -> None:
        """Publish a hello to an instance, unless the previous hello is still awaiting a reply.

        Skip a master that is executing FAILOVER, because it would block PUBLISH and all requests
        behind it. Also skip a server of another deployment (:mod:`.identity`), because that
        deployment's sentinels would receive the hello.
        """
        link = instance.link
        is_busy = instance.hello_pending or instance.has(HANDOVER)
        if link.commands_open and not is_busy and not link.reaches_other_node:
            self._send(instance, _master_of(instance))

    def _send(self, instance: Instance, master: Master) -> None:
        context = self._context
        state = self._state
        host = state.announce_ip or context.driver.local_ip(instance.link)
        if not host:
            return
        address = master.current_address
        hello = Hello(
            host,
            state.announce_port or state.port,
            state.my_id,
            state.current_epoch,
            master.name,
            state.announced_host(address),
            address.port,
            master.config_epoch,
        )
        instance.hello_pending = True
        publish = context.command(instance, "PUBLISH")
        argv = [publish, HELLO_CHANNEL, hello.format()]
        context.request(instance, argv, partial(self._published, instance))

    def _published(self, instance: Instance, reply: Reply) -> None:
        """Process the reply to PUBLISH. After an error, the hello is sent again soon."""
        instance.hello_pending = False
        if not isinstance(reply, Error):
            instance.last_hello_sent = self._context.now
        elif (cluster := _master_of(instance).cluster) is not None:
            cluster.hellos_sent = 0

    def publish_soon(self, master: Master) -> None:
        """Announce a master's changed configuration now, to its servers and the other sentinels.

        Nothing is sent for a shard, since the other sentinels learn its master from the catalog.
        """
        for instance in master.instances() if master.cluster is None else ():
            instance.last_hello_sent = 0
            self.publish(instance)


def _master_of(instance: Instance) -> Master:
    """Return the master to which an instance belongs, or the master itself."""
    assert isinstance(instance, Master | ReplicaInstance | Peer)
    return instance if isinstance(instance, Master) else instance.master
