"""Chooses the router that clients get when they ask for a master with a cluster's name.

The nodes know which routers are up (`cluster/managed/commands/routers.py`), and the sentinel asks
one of them every second. It keeps its choice while that router is up, because some clients drop
their connections when the address changes. Sentinels need not agree, since every router serves all
keys.
"""

# Compiled by mypyc.
from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.node.client.address import parse_address
from sentrio.node.protocol.resp import Error, Reply
from sentrio.sentinel.monitor.state import S_DOWN, InstanceAddress, MonitoredCluster
from sentrio.sentinel.monitor.timing import PERIOD_MS

if TYPE_CHECKING:
    from sentrio.sentinel.monitor.machine import SentinelMachine

# The polling period after a NOPERM error. It is long because each denied request adds to the node's
# ACL LOG.
DENIED_PERIOD_MS: Final = 60_000
# A router that has been silent for longer than this counts as down. Routers announce themselves to
# the nodes every five seconds. A timeout is needed because a router's connections are not closed if
# its host dies.
MAX_SILENCE_MS: Final = 7_000


class RouterPoller:
    """Polls each cluster for its live routers, and keeps ``MonitoredCluster.router`` up to date."""

    def __init__(self, machine: SentinelMachine) -> None:
        self._machine = machine

    def advance(self, cluster: MonitoredCluster) -> None:
        """Send CLUSTER ROUTERS to a node if it is due."""
        machine = self._machine
        if machine.now < cluster.routers_due - machine.early_send_ms:
            return
        cluster.routers_due = machine.now + PERIOD_MS
        # Always ask the first healthy node, since two nodes may see the same router at different
        # addresses.
        for node in cluster.instances():
            if node.link.commands_open and not node.has(S_DOWN) and node.is_identified:
                request = [machine.command(node, "CLUSTER"), b"ROUTERS"]
                machine.request(node, request, partial(self._choose, cluster), is_urgent=True)
                return

    def _choose(self, cluster: MonitoredCluster, reply: Reply) -> None:
        machine = self._machine
        if isinstance(reply, Error) and reply.text.startswith(b"NOPERM"):
            cluster.routers_due = machine.now + DENIED_PERIOD_MS
        if not isinstance(reply, list):
            return
        live = [address for address in map(_read_live_address, reply) if address is not None]
        old = cluster.router
        if not live:
            # The node knows no live router, perhaps because it has just restarted, so keep the
            # current router. But if most nodes are down, this sentinel is probably cut off. Report
            # no router then, so that clients ask another sentinel.
            down = [node.has(S_DOWN) for node in cluster.instances()]
            if 2 * sum(down) > len(down):
                cluster.router = None
            return
        if old is not None and any(address.is_same(old) for address in live):
            return
        new = cluster.router = live[0]
        if old is not None:
            text = f"{cluster.name} {old.host} {old.port} {new.host} {new.port}"
            machine.emit_raw_event("notice", "+switch-master", cluster, text)


def _read_live_address(entry: Reply) -> InstanceAddress | None:
    """Return the address in an entry of CLUSTER ROUTERS, or None if that router is not up."""
    if not isinstance(entry, list):
        return None
    fields = {entry[at]: entry[at + 1] for at in range(0, len(entry) - 1, 2)}
    text, silent_ms = fields.get(b"address"), fields.get(b"silent-ms")
    if not isinstance(text, bytes) or not isinstance(silent_ms, int):
        return None
    if fields.get(b"state") != b"ok" or silent_ms > MAX_SILENCE_MS:
        return None
    try:
        address = parse_address(text.decode())
    except ValueError:
        return None
    return InstanceAddress(address.host, address.port, address.host)
