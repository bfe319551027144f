"""Which nodes this node cannot reach, and whether it considers the cluster to be up.

A node that has not answered for the node timeout is marked as PFAIL. That is the view of this node
alone. Who turns it into FAIL depends on the kind of cluster.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Final

from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.state import FAIL, PFAIL, ClusterNode
from sentrio.node.protocol.slots import SLOTS

# How long a master refuses requests after its start, so that it first learns what has changed while
# it was down.
WRITABLE_DELAY_MS: Final = 2_000


class ClusterHealth(ABC):
    """Marks nodes as PFAIL, and sets :attr:`.State.up`."""

    def __init__(self, machine: MachineCore) -> None:
        self._machine = machine
        self._state = machine.state
        self._settings = machine.settings
        self._first_update_at = 0  # when update_cluster_state() first ran; 0 before that
        self._loaded_at = 0  # when this node finished loading, if it is a master with replicas

    def mark_unresponsive(self) -> list[ClusterNode]:
        """Set PFAIL on nodes that have left a ping unanswered for too long. Return them."""
        machine = self._machine
        now = machine.now
        marked = []
        for node in self._state.others():
            if not node.has_address and not node.ping_sent:
                node.ping_sent = now  # it cannot be pinged, which counts as not answering
            if node.in_handshake or not node.ping_sent:
                continue
            # Any received data counts as an answer, since a large message may delay the pong.
            delay = min(now - node.ping_sent, now - node.data_received)
            if delay > self._settings.node_timeout and not node.flags & (PFAIL | FAIL):
                machine.log("debug", f"*** NODE {node.name} possibly failing")
                node.flags |= PFAIL
                machine.recheck_state()
                marked.append(node)
        return marked

    def count_reports(self, node: ClusterNode) -> int:
        """Return how many masters report the node as failing."""
        return len(node.reports)

    def await_replicas(self, now: int) -> None:
        """Refuse requests briefly after loading, so that replicas can report having more data."""
        myself = self._state.myself
        if myself.is_master and myself.replicas:
            self._loaded_at = now
            self._state.up = False
            self._state.awaits_replicas = True
            self._machine.recheck_state()

    def update_cluster_state(self) -> None:
        """Decide whether the cluster is up (``clusterUpdateState``)."""
        machine = self._machine
        state = self._state
        settings = self._settings
        now = machine.now
        if not self._first_update_at:
            self._first_update_at = now
        owners = [node for node in state.masters() if node.slot_count]
        state.size = len(owners)
        waited = now - max(self._first_update_at, self._loaded_at)
        if state.myself.is_master and not state.up and waited < WRITABLE_DELAY_MS:
            machine.recheck_state()
            return
        state.awaits_replicas = False
        isolation = self._explain_isolation()
        up = bool(owners) and not isolation and not machine.driver.is_withholding_data()
        if settings.require_full_coverage:
            up &= state.assigned == SLOTS and not any(node.failed for node in owners)
        if up == state.up:
            return
        machine.log("notice", f"Cluster state changed: {'ok' if up else 'fail'}")
        if isolation:
            machine.log("notice", f"Cluster is currently down: {isolation}")
        state.up = up

    @property
    def may_lack_data(self) -> bool:
        """Whether this master has restarted, and a replica has or may have more data than it."""
        return self._state.awaits_replicas or self._machine.driver.is_withholding_data()

    @abstractmethod
    def _explain_isolation(self) -> str:
        """Return why this node is too cut off to serve clients, or "" if it is not."""
