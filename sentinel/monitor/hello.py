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
from typing import TYPE_CHECKING, Final

from sentrio.catalog.topology import MAX_MESHED_NODES
from sentrio.node.protocol.ports import MAX_PORT
from sentrio.node.protocol.resp import Error, Reply
from sentrio.sentinel.monitor import election
from sentrio.sentinel.monitor.links import HELLO_CHANNEL
from sentrio.sentinel.monitor.state import (
    FAILOVER_IN_PROGRESS,
    HANDOVER,
    RECONF_SLAVES,
    S_DOWN,
    Instance,
    InstanceLink,
    Master,
    MonitoredCluster,
    Peer,
    ReplicaInstance,
)

if TYPE_CHECKING:
    from sentrio.sentinel.monitor.machine import SentinelMachine

FIELDS: Final = 8
# A repeated hello is ignored for the period between hellos divided by this number.
DEDUPLICATION_DIVISOR: Final = 4
MAX_RECENT_HELLOS: Final = 4096
NEVER: Final = -(1 << 62)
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


class Hellos:
    """Publishes hellos, and processes those of other sentinels."""

    def __init__(self, machine: SentinelMachine) -> None:
        self._machine = machine
        self._state = machine.state
        # When each hello was last processed, by its payload and whether it was sent directly.
        self._recent: dict[tuple[bytes, bool], int] = {}

    # Sending.

    def publish_if_due(self, instance: Instance) -> None:
        """Publish a hello to an instance once per period.

        The nodes and sentinels of a cluster are left to :meth:`publish_in_cluster`.
        """
        if _master_of(instance).cluster is not None:
            return
        since = self._machine.now - instance.last_hello_sent
        if since >= self._machine.timings.publish_period or not instance.last_hello_sent:
            self.publish(instance)

    def publish_in_cluster(self, cluster: MonitoredCluster) -> None:
        """Publish a cluster's hello, if it is due."""
        now = self._machine.now
        since = now - cluster.hellos_sent
        if 0 <= since < self._machine.timings.publish_period - self._machine.early_send_ms:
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
        silence = self._machine.now - max([master.link.last_message for master in masters])
        return silence < self._machine.timings.publish_period * 3 // 2 and any(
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
        machine = self._machine
        state = self._state
        host = state.announce_ip or machine.driver.local_ip(instance.link)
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
        publish = machine.command(instance, "PUBLISH")
        argv = [publish, HELLO_CHANNEL, hello.format()]
        machine.request(instance, argv, partial(self._published, instance))

    def _published(self, instance: Instance, reply: Reply) -> None:
        """Process the reply to PUBLISH. After an error, the hello is sent again soon."""
        instance.hello_pending = False
        if not isinstance(reply, Error):
            instance.last_hello_sent = self._machine.now
        elif (cluster := _master_of(instance).cluster) is not None:
            cluster.hellos_sent = 0

    def publish_soon(self, master: Master) -> None:
        """Announce a master's changed configuration now, to its servers and the other sentinels.

        Nothing is sent for a shard, since the other sentinels learn its master from the catalog.
        """
        for instance in master.instances() if master.cluster is None else ():
            instance.last_hello_sent = 0
            self.publish(instance)

    # Receiving.

    def process(self, payload: bytes, link: InstanceLink | None = None) -> None:
        """Process a hello, ignoring this sentinel's own (``sentinelProcessHelloMessage``).

        ``link`` is the link to the server at which the hello was published, or None if the hello
        was sent directly.
        """
        machine = self._machine
        key = (payload, link is None)
        since = machine.now - self._recent.get(key, NEVER)
        if 0 <= since < machine.timings.publish_period // DEDUPLICATION_DIVISOR:
            return  # a duplicate: in a cluster, every node delivers each published message
        hello = parse_hello(payload)
        if hello is None or hello.run_id == self._state.my_id:
            return
        master = self._state.masters.get(hello.master_name)
        if master is None:
            master = machine.cluster_monitor.find_shard(hello.master_name)
        if master is None or not machine.identities.trusts(master, hello, link):
            return
        if len(self._recent) >= MAX_RECENT_HELLOS:
            self._recent.clear()
        self._recent[key] = machine.now
        is_new = hello.run_id not in master.peers
        peer = machine.discovery.meet(master, hello.run_id, hello.host, hello.port)
        machine.learn_epoch(master, hello.current_epoch)
        if peer is None:
            return
        peer.last_hello_received = machine.now
        peer.link.has_direct_hello |= link is None
        if master.cluster is not None:
            if is_new:
                master.cluster.hellos_sent = 0  # the sender may have missed our last hello
            for other in master.cluster.masters():
                if known := machine.discovery.meet(other, hello.run_id, hello.host, hello.port):
                    known.last_hello_received = machine.now
        elif hello.config_epoch > master.config_epoch:
            self._update(master, peer, hello)
        elif hello.config_epoch and hello.config_epoch == master.config_epoch:
            self._resolve_collision(master, hello)

    def _resolve_collision(self, master: Master, hello: Hello) -> None:
        """Resolve a conflict: two sentinels have different masters with the same config epoch.

        Forced failovers can cause this. Redis's sentinels would disagree forever. Here, the
        sentinel with the greater run ID gives its own master a new epoch.
        """
        machine = self._machine
        address = master.current_address
        if hello.master_port == address.port and machine.is_host(address, hello.master_host):
            return
        if machine.is_tilted(master) or self._state.my_id < hello.run_id:
            return
        machine.learn_epoch(master, self._state.current_epoch + 1)
        master.config_epoch = self._state.current_epoch
        if master.has(FAILOVER_IN_PROGRESS):
            master.failover_epoch = master.config_epoch
        machine.save()
        machine.log(
            "warning",
            f"Sentinel {hello.run_id} has another address of {master.name} with the same config "
            f"epoch, {hello.config_epoch}. New config epoch: {master.config_epoch}",
        )
        self.publish_soon(master)

    def _update(self, master: Master, peer: Peer, hello: Hello) -> None:
        """Adopt the master's address from a peer that has a greater config epoch for it."""
        machine = self._machine
        assert master.cluster is None, "a hello never changes the master of a shard"
        address = machine.locate(hello.master_host, hello.master_port)
        if address is None:
            return
        master.config_epoch = hello.config_epoch
        machine.learn_epoch(master, hello.config_epoch)
        machine.save()
        old = master.current_address
        if old.is_same(address):
            if master.has(FAILOVER_IN_PROGRESS) and master.failover_state < RECONF_SLAVES:
                # Abort the failover that this sentinel leads: its result would have a smaller
                # config epoch than the peer's, so the other sentinels would ignore it.
                machine.failover.abort(
                    master, "-failover-abort-master-changed", election.MASTER_CHANGED
                )
            return
        machine.emit_event("warning", "+config-update-from", peer)
        machine.master_switch.switch(master, address)
        machine.master_switch.run_script(master, "observer", "start", old, address)


def _master_of(instance: Instance) -> Master:
    """Return the master to which an instance belongs, or the master itself."""
    assert isinstance(instance, Master | ReplicaInstance | Peer)
    return instance if isinstance(instance, Master) else instance.master
