"""The promotion of a replica in a shard of a cluster.

Theory of operation.  CLUSTER FAILOVER TAKEOVER makes a replica the owner of all slots that its own
view assigns to its master. The replica takes a config epoch greater than any that it knows, and
needs no votes. This needs care before and after:

- Before the takeover: the replica must not take slots that its master has given away. If a reshard
  has moved a slot and the replica has not learned of that yet, its greater epoch would win, and the
  slot's keys would be lost. So the sentinel asks the replica for its current view and compares it
  with the topology. TAKEOVER is withheld while the view assigns too many slots to the master.
  If it is unclear which node is out of date, the nodes get some seconds to settle it.
- After the takeover: the replica is the master when its own view says so, with slots. The failover
  ends when the views of all reachable nodes agree and the shard's other replicas follow. Meanwhile,
  the sentinel gives the new master any slots that the topology still lists for the failed master.

In one failover, and so in one epoch of the sentinels, only one replica is sent TAKEOVER. If the
request is lost, it is sent again to the same replica.

For SENTINEL FAILOVER of a master that is up, the sentinel sends CLUSTER FAILOVER first: a manual
failover, which loses no writes. If that has no effect, the sentinel sends TAKEOVER or, with
COORDINATED, aborts the failover.
"""

# Compiled by mypyc.
from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.node.protocol.resp import Error, Reply
from sentrio.node.protocol.slots import find_ranges
from sentrio.sentinel.monitor import election
from sentrio.sentinel.monitor.promotion import Promotion
from sentrio.sentinel.monitor.state import (
    COORDINATED_FAILOVER,
    RECONF_SLAVES,
    S_DOWN,
    WAIT_PROMOTION,
    FailoverRecord,
    InstanceAddress,
    Master,
    MonitoredCluster,
    ReplicaInstance,
)
from sentrio.sentinel.monitor.topology import ReceivedView, count_agreeing, format_slots

if TYPE_CHECKING:
    from sentrio.sentinel.monitor.machine import SentinelMachine

RETRY_INTERVAL_MS: Final = 1_000  # the delay before retrying a request that had no effect
# How long to wait for a manual failover (CLUSTER FAILOVER). Redis aborts it after five seconds.
HANDOVER_TIMEOUT_MS: Final = 6_000
DISPUTE_TIMEOUT_MS: Final = 5_000  # how long the nodes get to settle who owns a disputed slot

MAX_SLOTS_PER_BATCH: Final = 64  # slots that are assigned to the new master at a time


class Takeover:
    """A replica's promotion by CLUSTER FAILOVER that is in progress. A shard has at most one."""

    __slots__ = (
        "request_number",
        "began_at",
        "epoch",
        "new",
        "old",
        "postponed",
        "sent_at",
        "sent_first_at",
    )

    def __init__(self, old: str, new: str, epoch: int) -> None:
        self.old = old  # the node IDs of the old and the new master
        self.new = new
        self.epoch = epoch  # the sentinels' failover epoch, not the cluster's config epoch
        # The serial number of the CLUSTER NODES request that the replica must answer before the
        # next CLUSTER FAILOVER is sent.
        self.request_number = 0
        self.began_at = 0
        self.sent_at = 0  # when a request was last sent
        self.sent_first_at = 0
        self.postponed = False  # -takeover-postponed was emitted


class ClusterPromotion(Promotion):
    """Promotes replicas in the shards of clusters."""

    repairs = False

    def __init__(self, machine: SentinelMachine) -> None:
        super().__init__(machine)
        self._takeovers: dict[Master, Takeover] = {}

    # Before the replica is sent CLUSTER FAILOVER.

    def begin(self, replica: ReplicaInstance) -> None:
        """Begin a promotion by sending CLUSTER NODES to the replica.

        :meth:`advance` continues the promotion when the reply arrives.
        """
        master = replica.master
        cluster = master.cluster
        assert cluster is not None
        takeover = self._takeovers.get(master)
        if takeover is None or takeover.epoch != master.failover_epoch:
            takeover = Takeover(master.node_id, replica.node_id, master.failover_epoch)
            takeover.began_at = self._machine.now
            self._takeovers[master] = takeover
        takeover.request_number = self._machine.cluster_monitor.poller.ask_again(cluster, replica)

    def point(self, replica: Master | ReplicaInstance, master: InstanceAddress) -> None:
        """Do nothing: the replicas of a cluster find their new master themselves."""

    def disconnect_clients(self, replica: ReplicaInstance) -> None:
        """Disconnect the clients of a former master, so that they ask the sentinels again.

        Clients that use sentinels do not follow MOVED. Cluster clients have switched to the new
        master by now.
        """
        argv = [self._machine.command(replica, "CLIENT"), b"KILL", b"TYPE", b"normal"]
        self._machine.request(replica, argv)

    def advance(self, master: Master) -> None:
        """Advance the promotion of a master's replica, after any node's reply to CLUSTER NODES."""
        takeover = self._takeovers.get(master)
        replica = master.promoted
        cluster = master.cluster
        if takeover is None or replica is None or cluster is None:
            self._takeovers.pop(master, None)
            return
        if takeover.new != replica.node_id:
            return
        if master.failover_state == WAIT_PROMOTION:
            if self._has_taken_over(replica):
                self._machine.failover.promoted(master, replica)
            elif replica.link.commands_open and not replica.has(S_DOWN):
                self._send(cluster, takeover, replica)
        elif master.failover_state == RECONF_SLAVES:
            self._claim_leftover_slots(cluster, takeover, replica)

    def _send(
        self, cluster: MonitoredCluster, takeover: Takeover, replica: ReplicaInstance
    ) -> None:
        machine = self._machine
        now = machine.now
        poller = machine.cluster_monitor.poller
        handover = self._is_handover(takeover, replica.master)
        if not handover and replica.master.has(COORDINATED_FAILOVER):
            machine.failover.abort(
                replica.master, "-failover-abort-master-timeout", election.REPLICA_FAILED
            )
            return
        if takeover.sent_at and (handover or now - takeover.sent_at < RETRY_INTERVAL_MS):
            return  # a repeated CLUSTER FAILOVER would start the manual failover again
        if not poller.is_newer(cluster, replica, takeover.request_number):
            return
        view = cluster.views[replica.node_id]
        blocking = self._find_blocking_slots(cluster, view, now - takeover.began_at)
        if blocking:
            if not takeover.postponed:
                takeover.postponed = True
                slots = format_slots(blocking)
                machine.emit_event(
                    "warning", "-takeover-postponed", replica, f" stale slots {slots}"
                )
            poller.refresh_soon(cluster)
            return
        takeover.sent_at = now
        takeover.sent_first_at = takeover.sent_first_at or now
        cluster_command = machine.command(replica, "CLUSTER")
        words = [cluster_command, b"FAILOVER"]
        if handover:
            event = "+handover-sent"
        else:
            event = "+takeover-sent"
            words.append(b"TAKEOVER")
        machine.emit_event("warning", event, replica)
        on_reply = partial(self._process_failover_reply, replica)
        machine.ask(replica, words, on_reply, is_urgent=replica.sync is not None)
        takeover.request_number = poller.ask_again(cluster, replica)

    def _is_handover(self, takeover: Takeover, master: Master) -> bool:
        """Return whether to send CLUSTER FAILOVER without TAKEOVER (a manual failover).

        That requires that the master is up, and that HANDOVER_TIMEOUT_MS has not passed since the
        first request.
        """
        return (
            not master.has(S_DOWN)
            and master.link.commands_open
            and (
                not takeover.sent_first_at
                or self._machine.now - takeover.sent_first_at < HANDOVER_TIMEOUT_MS
            )
        )

    def _find_blocking_slots(
        self, cluster: MonitoredCluster, view: ReceivedView, age: float
    ) -> int:
        """Return the slots that delay a takeover, because the replica might take them wrongly.

        ``view`` is the replica's reply to CLUSTER NODES, and the takeover began ``age`` ms ago.
        """
        if cluster.is_cataloged:
            # The replica does not use its view: it takes its slots from its shard's replication log
            # and from the catalog that the sentinels store.
            return 0
        stale = self._find_stale(cluster, view)
        return stale or (self._find_disputed(cluster, view) if age < DISPUTE_TIMEOUT_MS else 0)

    def _find_stale(self, cluster: MonitoredCluster, view: ReceivedView) -> int:
        """Return the slots that a replica still assigns to its master, but other nodes now own."""
        own = view.own
        line = view.lines.get(own.master)
        if line is None:
            return 0
        stale = 0
        for node in cluster.topology.nodes.values():
            if node.id != own.master and node.is_master and node.epoch > line.epoch:
                stale |= (node.claimed if node.own else node.slots) & line.slots
        return stale

    def _find_disputed(self, cluster: MonitoredCluster, view: ReceivedView) -> int:
        """Return the slots that a replica assigns to its master, but other masters claim too.

        The other masters' claims have smaller epochs. Either those masters do not know yet that
        they have lost the slots, or the replica does not know that its master gave the slots away
        before taking its last epoch. The nodes soon settle the conflict.
        """
        line = view.lines.get(view.own.master)
        if line is None:
            return 0
        disputed = 0
        for node in cluster.topology.nodes.values():
            if node.id not in (line.id, view.own.id) and node.own and node.is_master:
                disputed |= node.claimed & line.slots
        return disputed

    def _process_failover_reply(self, replica: ReplicaInstance, reply: Reply) -> None:
        """Log an error reply to CLUSTER FAILOVER. An OK reply does not yet mean success."""
        if isinstance(reply, Error):
            text = reply.text.decode("utf-8", "replace")
            self._machine.log("warning", f"CLUSTER FAILOVER failed at {replica.address}: {text}")

    # After the replica was sent CLUSTER FAILOVER.

    def is_done(self, replica: ReplicaInstance) -> bool:
        """Return whether the replica's own CLUSTER NODES reply shows it as a master with slots.

        If not, send it CLUSTER NODES again.
        """
        if self._has_taken_over(replica):
            return True
        cluster = replica.master.cluster
        if cluster is not None:
            self._machine.cluster_monitor.poller.ask(cluster, replica)
        return False

    def _has_taken_over(self, replica: ReplicaInstance) -> bool:
        master = replica.master
        cluster = master.cluster
        takeover = self._takeovers.get(master)
        if cluster is None or takeover is None or takeover.new != replica.node_id:
            return False
        view = cluster.views.get(replica.node_id)
        if view is None or not view.own.is_master or not view.own.slots:
            return False
        cluster.failovers[master.name] = FailoverRecord(
            self._machine.now, takeover.old, takeover.new, view.own.epoch, led=True
        )
        return True

    def epoch(self, replica: ReplicaInstance) -> int:
        """Return the replica's config epoch in the cluster, which is not the sentinels' epoch."""
        cluster = replica.master.cluster
        view = cluster.views.get(replica.node_id) if cluster is not None else None
        return view.own.epoch if view is not None else replica.master.config_epoch

    def is_settled(self, master: Master, left: list[ReplicaInstance]) -> bool:
        """Return whether all reachable nodes know the new master and its replicas follow it."""
        cluster = master.cluster
        promoted = master.promoted
        if cluster is None or promoted is None:
            return True
        node = cluster.topology.nodes.get(promoted.node_id)
        if node is None or not node.slots:
            return False
        if cluster.is_cataloged:
            return True
        agreeing, asked = count_agreeing(cluster.own_views().values(), node.id, node.slots)
        if agreeing < asked or node.id not in cluster.views:
            return False
        for replica in left:
            view = cluster.views.get(replica.node_id)
            if view is not None and view.own.master != node.id:
                return False
        takeover = self._takeovers.get(master)
        return takeover is None or not self._leftover_slots(cluster, takeover)

    def _leftover_slots(self, cluster: MonitoredCluster, takeover: Takeover) -> int:
        """Return the slots that the unreachable old master still owns in the topology.

        The old master gained these slots so shortly before its failure that the promoted replica
        had not learned of them. The replica does have their keys.
        """
        old = cluster.topology.nodes.get(takeover.old)
        new = cluster.topology.nodes.get(takeover.new)
        if cluster.is_cataloged:
            return 0
        if old is None or new is None or old.id in cluster.views or old.epoch >= new.epoch:
            return 0
        return old.slots

    def _claim_leftover_slots(
        self, cluster: MonitoredCluster, takeover: Takeover, replica: ReplicaInstance
    ) -> None:
        machine = self._machine
        slots = self._leftover_slots(cluster, takeover)
        now = machine.now
        if (
            not slots
            or not replica.link.commands_open
            or now - takeover.sent_at < RETRY_INTERVAL_MS
        ):
            return
        takeover.sent_at = now
        machine.emit_event("warning", "+slots-claimed", replica, f" {format_slots(slots)}")
        command = machine.command(replica, "CLUSTER")
        sent = 0
        for first, last in find_ranges(slots):
            for slot in range(first, last + 1):
                if sent == MAX_SLOTS_PER_BATCH:
                    return
                words = [command, b"SETSLOT", b"%d" % slot, b"NODE", takeover.new.encode()]
                machine.request(replica, words)
                sent += 1
