"""Switches a master to a new address, and resets its replicas and other state accordingly."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Collection
from typing import Literal

from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.discovery import InstanceDiscovery
from sentrio.sentinel.monitor.identity import forget_identity
from sentrio.sentinel.monitor.in_sync import has_in_sync_set
from sentrio.sentinel.monitor.links import InstanceLinks
from sentrio.sentinel.monitor.promotion import Promotion
from sentrio.sentinel.monitor.state import (
    MASTER_DOWN,
    NONE,
    S_DOWN,
    InstanceAddress,
    Master,
    ReplicaInstance,
)


class MasterSwitch:
    """Changes the addresses of masters."""

    def __init__(
        self,
        context: MonitorContext,
        links: InstanceLinks,
        discovery: InstanceDiscovery,
        promotion: Promotion,
    ) -> None:
        self._context = context
        self._links = links
        self._discovery = discovery
        self._promotion = promotion
        self._state = context.state

    def switch(self, master: Master, address: InstanceAddress) -> None:
        """Monitor a master at another address (``sentinelResetMasterAndChangeAddress``).

        The old master is recorded as a replica, and is demoted as soon as it can be reached. The
        master's list of other sentinels is kept.
        """
        context = self._context
        old = master.address
        # If the address stays the same, a failover in progress is being undone. Report the promoted
        # replica as the old master then, because clients were already given its address.
        left = master.current_address if old.is_same(address) else old
        text = (
            f"{master.name} {self._state.announced_host(left)} {left.port} "
            f"{self._state.announced_host(address)} {address.port}"
        )
        context.emit_raw_event("warning", "+switch-master", master, text)
        replicas = [replica.address for replica in master.replicas.values()]
        replicas = [each for each in replicas if not each.is_same(address)]
        if not old.is_same(address):
            replicas.append(old)
        groups = [each.group for each in master.replicas.values() if each.address.is_same(address)]
        if master.group and any(each not in ("", master.group) for each in groups):
            # The sentinel has met a foreign server at the old address, and learned its identity.
            forget_identity(master)
        kept: list[ReplicaInstance] = []
        if master.cluster is None and has_in_sync_set(master):
            self._promotion.persist_roles_soon(master)
            # Keep the replicas' connections open, so that they can be pointed to the new master at
            # once.
            kept = [r for r in master.replicas.values() if not r.address.is_same(address)]
        self.forget(master, kept)
        master.address = master.link.address = address
        master.o_down_since = 0
        master.s_down_since = 0
        for peer in master.peers.values():
            # Drop the peers' down reports, which concern the old master. Redis keeps them for five
            # seconds.
            peer.flags &= ~MASTER_DOWN
        for replica in kept:
            replica.flags &= S_DOWN
            replica.repaired_at = replica.misdirected_since = 0
            context.emit_event("notice", "+slave", replica)
        for each in replicas:
            added = self._discovery.add_replica(master, each.host, each.port)
            if added is not None and each is old:
                added.is_outdated = master.cluster is None
        master.check()
        context.save()
        context.wake()

    def forget(self, master: Master, kept: Collection[ReplicaInstance] = ()) -> None:
        """Reset a master: discard its replicas, its flags and its failover, but not its sentinels.

        The replicas in ``kept`` stay. Any delay before the next failover attempt is cleared.
        (``sentinelResetMaster``.)
        """
        now = self._context.now
        for replica in list(master.replicas.values()):
            if replica not in kept:
                self._discovery.forget_replica(replica)
        link = master.link
        self._links.drop(link)
        master.flags = 0
        master.leader = ""
        master.failover_state = NONE
        master.failover_state_since = 0
        master.failover_start = 0
        master.turn_at = 0
        master.lost_elections = 0
        master.abort_reason = ""
        master.promoted = None
        master.run_id = ""
        master.has_foreign_keys = False
        master.handover_state = ""
        master.info_refreshed = master.settled_at = 0
        master.info_pending = False
        master.role_reported = "master"
        master.role_reported_since = now
        master.last_hello_sent = 0
        master.sync = None
        master.promotion_recorded_at = 0
        link.refused_at = 0
        link.reaches_other_node = False
        link.ping_sent = now
        link.last_ping = 0
        link.last_available = now
        link.last_pong = now

    def run_script(
        self,
        master: Master,
        role: Literal["leader", "observer"],
        state: str,
        old: InstanceAddress,
        new: InstanceAddress,
    ) -> None:
        """Run the master's client-reconfig-script, if it has one."""
        if master.options.client_reconfig_script:
            show = self._state.announced_host
            self._context.driver.run_script(
                master.options.client_reconfig_script,
                [master.name, role, state, show(old), str(old.port), show(new), str(new.port)],
            )
