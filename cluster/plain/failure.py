"""Failure detection, and whether the cluster is up.

A node that has not answered for the node timeout is marked as PFAIL. That is the view of this node
alone. Masters report such nodes to each other by gossip, and a report expires after twice the node
timeout. A node that a majority of masters considers to be failing is marked as FAIL, and the node
that finds this out sends a FAIL message to all others. When a failed node answers again, the mark
is removed. A master with slots keeps it for a while first, so that a replica can take over.

A node whose address another node has taken is also marked as PFAIL and then FAIL, unless it reports
a new address in time. (Redis never marks such a node as failed.)

A node that reaches only a minority of the masters stops serving, because the majority may have
replaced it.

(``markNodeAsFailingIfNeeded``, ``clearNodeFailureIfNeeded``, ``clusterUpdateState``.)
"""

from __future__ import annotations

from typing import Final

from sentrio.cluster.protocol import message
from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.health import ClusterHealth
from sentrio.cluster.protocol.state import FAIL, PFAIL, ClusterNode

REPORT_VALIDITY_FACTOR: Final = 2  # a failure report expires after this many node timeouts
FAIL_UNDO_FACTOR: Final = 2  # a master with slots stays FAIL for this many node timeouts
# After being in a minority partition, a master refuses requests for the node timeout, clamped to
# these limits.
MIN_REJOIN_DELAY_MS: Final = 500
MAX_REJOIN_DELAY_MS: Final = 5_000


class FailureDetector(ClusterHealth):
    """Counts failure reports, marks nodes as FAIL, and stops a node that is in a minority."""

    def __init__(self, machine: MachineCore) -> None:
        super().__init__(machine)
        self._minority_at = 0  # when this node was last cut off from the majority of masters

    # Failure reports, and marking nodes as FAIL.

    def report(self, node: ClusterNode, reporter: ClusterNode) -> None:
        """Record a master's report that a node is failing."""
        machine = self._machine
        if reporter not in node.reports:
            machine.log(
                "verbose",
                f"Node {reporter.name} ({reporter.human_name}) reported node {node.name} "
                f"({node.human_name}) as not reachable.",
            )
        node.reports[reporter] = machine.now
        self.mark_failed_if_agreed(node)

    def withdraw_report(self, node: ClusterNode, reporter: ClusterNode) -> None:
        """Record a master's report that a node is reachable."""
        if node.reports.pop(reporter, None) is not None:
            self._machine.log(
                "verbose",
                f"Node {reporter.name} ({reporter.human_name}) reported node {node.name} "
                f"({node.human_name}) is back online.",
            )

    def count_reports(self, node: ClusterNode) -> int:
        """Return how many masters report the node as failing. Expired reports are removed."""
        oldest = self._machine.now - REPORT_VALIDITY_FACTOR * self._settings.node_timeout
        for reporter in [r for r, at in node.reports.items() if at < oldest]:
            del node.reports[reporter]
        return len(node.reports)

    def mark_failed_if_agreed(self, node: ClusterNode) -> None:
        """Mark a PFAIL node as FAIL if a majority of masters agrees, and broadcast the FAIL."""
        machine = self._machine
        if not node.suspect or node.failed:
            return
        votes = self.count_reports(node) + self._state.myself.is_master
        if votes < self._state.size // 2 + 1:
            return
        machine.log(
            "notice", f"Marking node {node.name} ({node.human_name}) as failing (quorum reached)."
        )
        self._machine.mark_failed(node)
        packet = machine.packet(message.FAIL)
        packet.subject = node.name
        machine.broadcast(packet)

    def process_fail(self, sender: ClusterNode, name: str) -> None:
        """Process a FAIL message, which says that a majority considers node ``name`` failed."""
        node = self._state.find(name)
        if node is None or node is self._state.myself or node.failed:
            return
        self._machine.log(
            "notice",
            f"FAIL message received from {sender.name} ({sender.human_name}) about {node.name} "
            f"({node.human_name})",
        )
        self._machine.mark_failed(node)

    def clear_failure(self, node: ClusterNode) -> None:
        """Remove the FAIL mark of a node that has answered, unless a replica may still replace it.

        A master with slots keeps the mark for twice the node timeout after it failed.
        """
        machine = self._machine
        if node.is_replica or not node.slot_count:
            what = "replica" if node.is_replica else "master without slots"
            machine.log(
                "notice",
                f"Clear FAIL state for node {node.name} ({node.human_name}): {what} is reachable "
                "again.",
            )
        elif machine.now - node.failed_at > FAIL_UNDO_FACTOR * self._settings.node_timeout:
            machine.log(
                "notice",
                f"Clear FAIL state for node {node.name} ({node.human_name}): is reachable again "
                "and nobody is serving its slots after some time.",
            )
        else:
            return
        node.flags &= ~FAIL
        machine.save()
        machine.recheck_state()

    # Whether the cluster as a whole is up.

    def _explain_isolation(self) -> str:
        state = self._state
        reachable = sum(
            not node.flags & (FAIL | PFAIL) and not self._awaits_first_pong(node)
            for node in state.masters()
            if node.slot_count
        )
        if reachable < state.size // 2 + 1:
            self._minority_at = self._machine.now
        elif state.up or state.myself.is_replica or not self._is_rejoining:
            return ""
        return "I am part of a minority partition."

    @property
    def _is_rejoining(self) -> bool:
        """Whether this node is in a minority partition, or left one within the rejoin delay."""
        rejoin = min(max(self._settings.node_timeout, MIN_REJOIN_DELAY_MS), MAX_REJOIN_DELAY_MS)
        return self._machine.now - self._minority_at < rejoin

    @property
    def may_be_replaced(self) -> bool:
        """Whether a replica may have taken over this master's slots without its knowledge."""
        return self._state.myself.slot_count > 0 and not self._state.up and self._is_rejoining

    def _awaits_first_pong(self, node: ClusterNode) -> bool:
        """Return whether ``node`` has yet to answer this master, which has just started.

        A pong from ``node`` may reveal that another master has taken over this master's slots.
        """
        state = self._state
        myself = state.myself
        is_exempt = state.up or myself.is_replica or node is myself
        return not is_exempt and node.pong_received <= self._first_update_at
