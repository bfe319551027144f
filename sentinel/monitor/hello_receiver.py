"""Learns of other sentinels, epochs and new masters from hellos (:mod:`.hello`)."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.sentinel.monitor import election
from sentrio.sentinel.monitor.abort import abort_failover
from sentrio.sentinel.monitor.clusters import ClusterMonitor
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.discovery import InstanceDiscovery
from sentrio.sentinel.monitor.hello import Hello, HelloPublisher, parse_hello
from sentrio.sentinel.monitor.identity import Identities
from sentrio.sentinel.monitor.master_switch import MasterSwitch
from sentrio.sentinel.monitor.state import (
    FAILOVER_IN_PROGRESS,
    RECONF_SLAVES,
    InstanceLink,
    Master,
    Peer,
)

# A repeated hello is ignored for the period between hellos divided by this number.
DEDUPLICATION_DIVISOR: Final = 4
MAX_RECENT_HELLOS: Final = 4096
NEVER: Final = -(1 << 62)


class HelloReceiver:
    """Processes the hellos of other sentinels."""

    def __init__(
        self,
        context: MonitorContext,
        hellos: HelloPublisher,
        discovery: InstanceDiscovery,
        identities: Identities,
        master_switch: MasterSwitch,
        cluster_monitor: ClusterMonitor,
    ) -> None:
        self._context = context
        self._hellos = hellos
        self._discovery = discovery
        self._identities = identities
        self._master_switch = master_switch
        self._cluster_monitor = cluster_monitor
        self._state = context.state
        # When each hello was last processed, by its payload and whether it was sent directly.
        self._recent: dict[tuple[bytes, bool], int] = {}

    def process(self, payload: bytes, link: InstanceLink | None = None) -> None:
        """Process a hello, ignoring this sentinel's own (``sentinelProcessHelloMessage``).

        ``link`` is the link to the server at which the hello was published, or None if the hello
        was sent directly.
        """
        context = self._context
        key = (payload, link is None)
        since = context.now - self._recent.get(key, NEVER)
        if 0 <= since < context.timings.publish_period // DEDUPLICATION_DIVISOR:
            return  # a duplicate: in a cluster, every node delivers each published message
        hello = parse_hello(payload)
        if hello is None or hello.run_id == self._state.my_id:
            return
        master = self._state.masters.get(hello.master_name)
        if master is None:
            master = self._cluster_monitor.find_shard(hello.master_name)
        if master is None or not self._identities.trusts(master, hello, link):
            return
        if len(self._recent) >= MAX_RECENT_HELLOS:
            self._recent.clear()
        self._recent[key] = context.now
        is_new = hello.run_id not in master.peers
        peer = self._discovery.meet(master, hello.run_id, hello.host, hello.port)
        context.learn_epoch(master, hello.current_epoch)
        if peer is None:
            return
        peer.last_hello_received = context.now
        peer.link.has_direct_hello |= link is None
        if master.cluster is not None:
            if is_new:
                master.cluster.hellos_sent = 0  # the sender may have missed our last hello
            for other in master.cluster.masters():
                if known := self._discovery.meet(other, hello.run_id, hello.host, hello.port):
                    known.last_hello_received = context.now
        elif hello.config_epoch > master.config_epoch:
            self._update(master, peer, hello)
        elif hello.config_epoch and hello.config_epoch == master.config_epoch:
            self._resolve_collision(master, hello)

    def _resolve_collision(self, master: Master, hello: Hello) -> None:
        """Resolve a conflict: two sentinels have different masters with the same config epoch.

        Forced failovers can cause this. Redis's sentinels would disagree forever. Here, the
        sentinel with the greater run ID gives its own master a new epoch.
        """
        context = self._context
        address = master.current_address
        if hello.master_port == address.port and context.is_host(address, hello.master_host):
            return
        if context.is_tilted(master) or self._state.my_id < hello.run_id:
            return
        context.learn_epoch(master, self._state.current_epoch + 1)
        master.config_epoch = self._state.current_epoch
        if master.has(FAILOVER_IN_PROGRESS):
            master.failover_epoch = master.config_epoch
        context.save()
        context.log(
            "warning",
            f"Sentinel {hello.run_id} has another address of {master.name} with the same config "
            f"epoch, {hello.config_epoch}. New config epoch: {master.config_epoch}",
        )
        self._hellos.publish_soon(master)

    def _update(self, master: Master, peer: Peer, hello: Hello) -> None:
        """Adopt the master's address from a peer that has a greater config epoch for it."""
        context = self._context
        assert master.cluster is None, "a hello never changes the master of a shard"
        address = context.locate(hello.master_host, hello.master_port)
        if address is None:
            return
        master.config_epoch = hello.config_epoch
        context.learn_epoch(master, hello.config_epoch)
        context.save()
        old = master.current_address
        if old.is_same(address):
            if master.has(FAILOVER_IN_PROGRESS) and master.failover_state < RECONF_SLAVES:
                # Abort the failover that this sentinel leads: its result would have a smaller
                # config epoch than the peer's, so the other sentinels would ignore it.
                abort_failover(
                    context, master, "-failover-abort-master-changed", election.MASTER_CHANGED
                )
            return
        context.emit_event("warning", "+config-update-from", peer)
        self._master_switch.switch(master, address)
        self._master_switch.run_script(master, "observer", "start", old, address)
