"""When a shard suspends colocation, because a moving slot would disturb a tool or a cluster client.

A client that scans one master after the other misses a slot that moves from a later master to an
earlier one, and a move ends the subscriptions to the slot's shard channels. So colocation neither
takes a slot from a suspended shard, nor brings one there. Other moves are not affected.

Clients also use replicas, and a scan outlasts a failover. A node therefore tells the rest of its
shard about its own clients, in two flags of its pings.
"""

from __future__ import annotations

from typing import Final

from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.message import MFLAG_SCANNED, MFLAG_SHARD_SUBSCRIBED, PONG
from sentrio.cluster.protocol.state import ClusterNode

# The reasons for a suspension, as CLUSTER INFO lists them in SUSPENSION_FIELD.
SCAN: Final = "scan"
SUBSCRIPTION: Final = "subscription"
REQUEST: Final = "request"
SUSPENSION_FIELD: Final = "cluster_colocation_suspended_by"
EXPLANATIONS: Final = {
    SCAN: "a cluster client's scan or KEYS in the last five minutes",
    SUBSCRIPTION: "a cluster client's shard subscription",
    REQUEST: "CLUSTER SUSPEND_COLOCATION",
}

SCAN_SUSPENSION_MS: Final = 300_000
# How long pings report a scan. Further scans within this time cause no extra ping.
SCAN_REPORT_MS: Final = 5_000


class ColocationSuspension:
    """The reasons to suspend colocation that this node knows of, in its whole shard."""

    def __init__(self, machine: MachineCore) -> None:
        self.scanned_since = 0  # when scans last began to suspend colocation
        self._machine = machine
        self._state = machine.state
        self._requested_until = 0
        self._scanned_until = 0
        self._reports_scan_until = 0
        self._subscribed: set[str] = set()  # the names of the nodes that have shard subscribers

    def list_reasons(self, now: int) -> list[str]:
        """Return the keys of EXPLANATIONS that apply. Without any, colocation may move slots."""
        shard = self._state.shard_of(self._state.myself)
        applies = {
            SCAN: now < self._scanned_until,
            SUBSCRIPTION: any(each.name in self._subscribed and not each.failed for each in shard),
            REQUEST: now < self._requested_until,
        }
        return [reason for reason in applies if applies[reason]]

    def explain(self, now: int) -> str:
        """Return a sentence that says why colocation is suspended, or "" if it is not."""
        reasons = [EXPLANATIONS[reason] for reason in self.list_reasons(now)]
        return f"Automatic moves are suspended by {' and '.join(reasons)}" if reasons else ""

    def request(self, until: int) -> None:
        """Suspend colocation on this node. A longer suspension stays in force."""
        self._requested_until = max(self._requested_until, until)

    def note_scan(self, now: int) -> None:
        """Note that a client of this node relies on its keys staying where they are."""
        self._extend_scan(now)
        if now >= self._reports_scan_until:
            self._reports_scan_until = now + SCAN_REPORT_MS
            self._tell_shard(now)

    def note_subscribers(self, has_any: bool, now: int) -> None:
        """Note whether any client of this node has a shard subscription."""
        name = self._state.myself.name
        if has_any != (name in self._subscribed):
            self._subscribed ^= {name}
            self._tell_shard(now)

    @property
    def flags(self) -> int:
        """The MFLAG_... bits for this node's pings."""
        flags = MFLAG_SCANNED if self._machine.now < self._reports_scan_until else 0
        return flags | (
            MFLAG_SHARD_SUBSCRIBED if self._state.myself.name in self._subscribed else 0
        )

    def learn(self, sender: ClusterNode, flags: int) -> None:
        """Process the MFLAG_... bits of another node's ping."""
        is_sibling = sender.shard == self._state.myself.shard
        if is_sibling and flags & MFLAG_SCANNED:
            self._extend_scan(self._machine.now)
        if is_sibling and flags & MFLAG_SHARD_SUBSCRIBED:
            self._subscribed.add(sender.name)
        else:
            self._subscribed.discard(sender.name)

    def _extend_scan(self, now: int) -> None:
        if now >= self._scanned_until:
            self.scanned_since = now
        self._scanned_until = now + SCAN_SUSPENSION_MS

    def _tell_shard(self, now: int) -> None:
        self._machine.now = now
        for node in self._state.shard_of(self._state.myself):
            self._machine.ping(node.link, PONG)
