"""Discovers a master's replicas from its INFO, and other sentinels from their hello messages.

A sentinel is identified by its run ID. If a known sentinel announces another address, it has moved,
and its records for all masters get the new address. If a new sentinel announces the address of a
known sentinel, the new sentinel replaces the old one.
"""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.links import InstanceLinks
from sentrio.sentinel.monitor.state import InstanceAddress, Master, Peer, ReplicaInstance


class InstanceDiscovery:
    """Adds and removes replicas and sentinels."""

    def __init__(self, context: MonitorContext, links: InstanceLinks) -> None:
        self._context = context
        self._links = links
        self._state = context.state

    def forget_master(self, master: Master) -> None:
        """Stop monitoring a master with its replicas and sentinels; emits -monitor."""
        assert master.cluster is None or master.sync_shard not in master.cluster.shards
        self._context.emit_event("warning", "-monitor", master)
        del self._state.masters[master.name]
        for instance in list(master.instances()):
            self._links.release(instance)
        self._context.save()

    # Replicas.

    def add_replica(self, master: Master, host: str, port: int) -> ReplicaInstance | None:
        """Add a replica to a master. Return None if it is already known or its host is unusable."""
        context = self._context
        address = context.locate(host, port)
        if address is None:
            return None
        # A stale report may list the master's own address as a replica. Adding that address would
        # make the master replicate from itself.
        for known in (master, *master.replicas.values()):
            if known.address.is_same(address):
                return None
        try:
            replica = self._state.add_replica(master, address, context.now)
        except ValueError:
            return None
        context.emit_event("notice", "+slave", replica)
        context.save()
        context.wake()
        return replica

    def forget_replica(self, replica: ReplicaInstance) -> None:
        """Remove a replica from its master."""
        self._links.release(replica)
        replica.master.replicas.pop(replica.name, None)

    # Sentinels.

    def meet(self, master: Master, run_id: str, host: str, port: int) -> Peer | None:
        """Return the :class:`Peer` for a sentinel that has announced itself for a master.

        Add or move it if necessary. Return None if its host name is unusable.
        """
        context = self._context
        address = context.locate(host, port)
        if address is None:
            return None
        assert run_id != self._state.my_id, "own hellos are dropped when they are received"
        known = master.peers.get(run_id)
        if known is not None and known.address.is_same(address):
            return known
        if known is not None:
            self.forget_peer(known)
            context.emit_event(
                "notice",
                "+sentinel-address-switch",
                master,
                f" ip {host} port {port} for {run_id}",
            )
        else:
            self._remove_former(master, address)
        peer = self._state.add_peer(master, run_id, address, context.now)
        if known is None:
            context.emit_event("notice", "+sentinel", peer)
        else:
            self._move_others(peer)
        context.save()
        context.wake()
        return peer

    def _remove_former(self, master: Master, address: InstanceAddress) -> None:
        """Remove the sentinel known at ``address`` from all masters: another has replaced it."""
        for other in master.peers.values():
            if other.address.is_same(address):
                self._context.emit_event("notice", "+sentinel-invalid-addr", other)
                for each in self._state.masters.values():
                    former = each.peers.get(other.run_id)
                    if former is not None:
                        self.forget_peer(former)
                return

    def _move_others(self, peer: Peer) -> None:
        """Copy the address and link of ``peer`` to that sentinel's entries for other masters."""
        moved = 0
        for master in self._state.masters.values():
            other = master.peers.get(peer.run_id)
            if other is None or other is peer or other.link is peer.link:
                continue
            self._links.release(other)
            other.address = peer.address
            other.link = peer.link
            peer.link.users.append(other)
            moved += 1
        if moved:
            text = f" {moved} additional matching instances"
            self._context.emit_event("notice", "+sentinel-address-update", peer, text)

    def forget_peer(self, peer: Peer) -> None:
        """Remove another sentinel from the peers of the master for which it is listed."""
        self._links.release(peer)
        peer.master.peers.pop(peer.run_id, None)
