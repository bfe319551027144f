"""Failure detection, and whether the cluster is up.

A node that has not answered for the node timeout is marked as PFAIL. That is the view of this node
alone. Masters report such nodes to each other by gossip, and a report expires after twice the node
timeout. A node that a majority of masters considers to be failing is marked as FAIL, and the node
that finds this out sends a FAIL message to all others. When a failed node answers again, the mark
is removed. A master with slots keeps it for a while first, so that a replica can take over.

A node whose address another node has taken is also marked as PFAIL and then FAIL, unless it reports
a new address in time. (Redis never marks such a node as failed.)

A node that reaches only a minority of the masters stops serving, because the majority may have
replaced it. With synchronous replication, the sentinels' record of the shard already keeps a
replaced master from answering, so such a shard keeps serving in a minority.

The sentinels alone decide whether a node in their catalog is marked as FAIL (:mod:`.catalog`).

(``markNodeAsFailingIfNeeded``, ``clearNodeFailureIfNeeded``, ``clusterUpdateState``.)
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.cluster.managed.protocol.shard_slots import Membership
from sentrio.cluster.protocol import message
from sentrio.cluster.protocol.state import FAIL, PFAIL, ClusterNode
from sentrio.node.protocol.slots import SLOTS

if TYPE_CHECKING:
    from sentrio.cluster.protocol.machine import Machine

REPORT_VALIDITY_FACTOR: Final = 2  # a failure report expires after this many node timeouts
FAIL_UNDO_FACTOR: Final = 2  # a master with slots stays FAIL for this many node timeouts
# How long a master refuses requests after its start, so that it first learns what has changed while
# it was down.
WRITABLE_DELAY_MS: Final = 2_000
# After being in a minority partition, a master refuses requests for the node timeout, clamped to
# these limits.
MIN_REJOIN_DELAY_MS: Final = 500
MAX_REJOIN_DELAY_MS: Final = 5_000


class FailureDetector:
    """Marks nodes as failing, counts reports, and decides whether the cluster is up."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._state = machine.state
        self._settings = machine.settings
        self._first_update_at = 0  # when update_cluster_state() first ran; 0 before that
        self._loaded_at = 0  # when this node finished loading, if it is a master with replicas
        self._minority_at = 0  # when this node was last cut off from the majority of masters
        # How many masters with slots are reachable (neither PFAIL nor FAIL), and how many are FAIL.
        self._reachable = 0
        self._failed_owners = 0
        # Whether this node cannot reach a majority of the masters with slots. With synchronous
        # replication, it may keep serving anyway.
        self.is_in_minority = False

    # Suspecting unresponsive nodes (PFAIL).

    def mark_unresponsive(self) -> None:
        """Set PFAIL on nodes that have left a ping unanswered for the node timeout."""
        machine = self._machine
        now = machine.now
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
                self.mark_failed_if_agreed(node)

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
        if not node.suspect or node.failed or machine.catalog.view.decides_health(node):
            return
        votes = self.count_reports(node) + self._state.myself.is_master
        if votes < self._state.size // 2 + 1:
            return
        machine.log(
            "notice", f"Marking node {node.name} ({node.human_name}) as failing (quorum reached)."
        )
        self.fail(node)
        packet = machine.gossip.packet(message.FAIL)
        packet.subject = node.name
        machine.broadcast(packet)

    def process_fail(self, sender: ClusterNode, name: str) -> None:
        """Process a FAIL message, which says that a majority considers node ``name`` failed."""
        node = self._state.find(name)
        if node is None or node is self._state.myself or node.failed:
            return
        if self._machine.catalog.view.decides_health(node):
            return
        self._machine.log(
            "notice",
            f"FAIL message received from {sender.name} ({sender.human_name}) about {node.name} "
            f"({node.human_name})",
        )
        self.fail(node)

    def fail(self, node: ClusterNode) -> None:
        """Mark a node as FAIL."""
        node.flags = node.flags & ~PFAIL | FAIL
        node.failed_at = self._machine.now
        self._machine.save()
        self._machine.recheck_state()

    def clear_failure(self, node: ClusterNode) -> None:
        """Remove the FAIL mark of a node that has answered, unless a replica may still replace it.

        A master with slots keeps the mark for twice the node timeout after it failed.
        """
        machine = self._machine
        if machine.catalog.view.decides_health(node):
            return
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
        self._count_masters()
        waited = now - max(self._first_update_at, self._loaded_at)
        if state.myself.is_master and not state.up and waited < WRITABLE_DELAY_MS:
            machine.recheck_state()
            return
        state.awaits_replicas = False
        up = True
        if settings.require_full_coverage:
            up = state.assigned == SLOTS and not self._failed_owners
        needs_majority = self._needs_majority()
        self.is_in_minority = self._reachable < state.size // 2 + 1
        is_cut_off = needs_majority and self.is_in_minority
        if is_cut_off:
            up = False
            self._minority_at = now
        if machine.driver.is_withholding_data():
            up = False
        if up == state.up:
            return
        if up and state.myself.is_master and needs_majority and self._is_rejoining:
            return
        machine.log("notice", f"Cluster state changed: {'ok' if up else 'fail'}")
        if is_cut_off:
            machine.log("notice", "Cluster is currently down: I am part of a minority partition.")
        state.up = up

    def _needs_majority(self) -> bool:
        """Return whether this node must stop serving while it reaches only a minority."""
        membership = self._machine.shard.driver.membership()
        view = self._machine.catalog.view
        myself = self._state.myself
        # With `cluster-require-full-coverage`, a node must know whether any shard has failed. In a
        # minority partition, it can learn that only from the sentinels' catalog.
        is_blind = self._settings.require_full_coverage and not view.lists(myself)
        if is_blind or membership is Membership.NONE:
            return True
        if myself.is_master:
            return membership is not Membership.MASTER
        # The data of a replica that has lost its master would become more and more outdated.
        return myself.master is None or bool(myself.master.flags & (FAIL | PFAIL))

    @property
    def _is_rejoining(self) -> bool:
        """Whether this node is in a minority partition, or left one within the rejoin delay."""
        rejoin = min(max(self._settings.node_timeout, MIN_REJOIN_DELAY_MS), MAX_REJOIN_DELAY_MS)
        return self._machine.now - self._minority_at < rejoin

    @property
    def may_be_replaced(self) -> bool:
        """Whether a replica may have taken over this master's slots without its knowledge."""
        if not self._state.myself.slot_count:
            return False
        return self.is_in_minority if self._state.up else self._is_rejoining

    @property
    def may_lack_data(self) -> bool:
        """Whether this master has restarted, and a replica has or may have more data than it."""
        return self._state.awaits_replicas or self._machine.driver.is_withholding_data()

    def _awaits_first_pong(self, node: ClusterNode) -> bool:
        """Return whether ``node`` has yet to answer this master, which has just started.

        A pong from ``node`` may reveal that another master has taken over this master's slots.
        """
        state = self._state
        myself = state.myself
        is_exempt = state.up or myself.is_replica or node is myself
        is_exempt |= self._machine.catalog.links.is_unneeded(node)
        return not is_exempt and node.pong_received <= self._first_update_at

    def _count_masters(self) -> None:
        """Count the masters with slots, and how many of them are reachable or have failed."""
        size = reachable = failed = 0
        for node in self._state.nodes.values():
            if node.is_master and node.slot_count:
                size += 1
                failed += node.failed
                if not node.flags & (FAIL | PFAIL) and not self._awaits_first_pong(node):
                    reachable += 1
        self._state.size = size
        self._reachable = reachable
        self._failed_owners = failed
