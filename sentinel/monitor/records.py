"""Keeps a monitored master in line with its shard's record, under synchronous replication.

The *record*, which the sentinels store, names the shard's master and the members of its in-sync
set. A node can become the master without a sentinel's failover: after a power cut, a clean restart
or FAILOVER, or when the leader of a failover has died. So the record decides who the master is, not
the sentinels' election. The master is the server that acts as master with the greatest
``sync_master_epoch``.

- Each sentinel switches to that server as soon as it sees it, with a new config epoch so that
  Redis's sentinels follow. In a cluster, it waits for the catalog to name that node.
- Since the master is certain, all other servers are pointed to it at once, regardless of
  ``parallel-syncs``. The new master's first write has to wait for its in-sync replicas.
- Nodes notify the sentinels of each new record, and the sentinels then send INFO to all servers of
  the shard.
- CONFIG REWRITE is sent a moment later, since a node executes nothing while it writes its config
  file.

The one exception is a monitored master that is up and does not use synchronous replication, for
example after Redis's sentinels have promoted a Redis replica. Such a master may have any number of
writes that the record does not cover.

A master that accepts no connections, for example behind a firewall, may still reach the sentinels.
Its replicas then seem to lag, and once it has removed them from the in-sync set, none of them can
replace it. So a sentinel ignores the ballots of a master that does not answer PING, until a
failover has had time to complete. Paxos allows an acceptor to ignore ballots. Before a sentinel
lets a master remove its last replica, it requires a reply on a new connection.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.replication.sync.protocol.messages import VoteRequest
from sentrio.node.replication.sync.protocol.timing import MAX_ROUND_TRIP_MS
from sentrio.sentinel.monitor import election
from sentrio.sentinel.monitor.abort import abort_failover
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.failover import FailoverLeader
from sentrio.sentinel.monitor.hello import HelloPublisher
from sentrio.sentinel.monitor.in_sync import (
    find_status,
    find_successor,
    has_in_sync_set,
    is_async,
    is_current_master,
)
from sentrio.sentinel.monitor.links import InstanceLinks
from sentrio.sentinel.monitor.master_switch import MasterSwitch
from sentrio.sentinel.monitor.monitoring import Monitoring
from sentrio.sentinel.monitor.promotion import Promotion
from sentrio.sentinel.monitor.selection import may_have_candidate
from sentrio.sentinel.monitor.state import (
    FAILOVER_IN_PROGRESS,
    S_DOWN,
    Master,
    ReplicaInstance,
)
from sentrio.sentinel.monitor.sync_status import LOADING, SyncStatus

# A master's ballots are ignored once it has left a PING unanswered for this long.
PROBE_TIMEOUT_MS: Final = MAX_ROUND_TRIP_MS
# How long after a master's SDOWN its requests to change the in-sync set are still ignored, so that
# a failover has time to complete.
REPLACEMENT_TIMEOUT_MS: Final = 10_000


class RecordFollower:
    """Keeps the monitored masters and the servers' roles in line with their shards' records.

    A shard's *record* names its master and its in-sync set. The sentinels store it.
    """

    def __init__(
        self,
        context: MonitorContext,
        links: InstanceLinks,
        hellos: HelloPublisher,
        monitoring: Monitoring,
        promotion: Promotion,
        master_switch: MasterSwitch,
        failover: FailoverLeader,
    ) -> None:
        self._context = context
        self._links = links
        self._hellos = hellos
        self._monitoring = monitoring
        self._promotion = promotion
        self._master_switch = master_switch
        self._failover = failover
        self._state = context.state

    # Inputs: the nodes' vote requests and INFO replies.

    def admit_ballot(self, request: VoteRequest) -> bool:
        """Return whether to vote on a node's Paxos ballot, pinging the sender if it is a master.

        A ballot is an attempt to change the shard's master or in-sync set. The ballots of an
        unreachable master are ignored for a while if a replica could replace it. Otherwise the
        master could remove that replica from the in-sync set.
        """
        context = self._context
        master = self._find_sender(request)
        if master is None:
            return True
        master.settled_at = context.now if request.is_settled else 0
        if request.is_settled and request.ballot is None and master.cluster is not None:
            return True
        link = master.link
        has_candidate = may_have_candidate(master, context.timings, context.now)
        proposal = request.proposal
        if has_candidate and proposal is not None and len(proposal.members) == 1:
            self._probe_again(master, proposal.epoch)
        if not link.ping_sent:
            if link.commands_open and context.now - link.last_ping > PROBE_TIMEOUT_MS:
                self._monitoring.ping(master)
            return True
        silence = context.now - link.ping_sent
        is_unreached = silence > PROBE_TIMEOUT_MS or link.last_available <= master.probed_at
        is_overdue = silence >= master.options.down_after + REPLACEMENT_TIMEOUT_MS
        return link.is_busy or is_overdue or not (is_unreached and has_candidate)

    def _probe_again(self, master: Master, epoch: int) -> None:
        """Test a master's reachability with a new connection, once per epoch of its in-sync set.

        A firewall may block new connections while the established ones keep working.
        """
        if master.probed_epoch != epoch:
            master.probed_epoch, master.probed_at = epoch, self._context.now
            self._links.drop_commands(master.link)
            self._links.connect_now(master)

    def _find_sender(self, request: VoteRequest) -> Master | None:
        """Return the monitored master that sent a request, if its in-sync set has replicas."""
        record = request.record
        if record is None or len(record.members) < 2 or record.members[0].run != request.report.run:
            return None
        for master in self._state.masters.values():
            status = master.sync
            if status is not None and status.shard == record.shard and status.is_recorded_master:
                return master if status.master_epoch == record.master_epoch else None
        return None

    def process_vote(self, shard: str, *, is_new_client: bool) -> None:
        """Reload a shard's record after a SYNC-VOTE request."""
        for master in list(self._state.masters.values()):
            if (master.sync_shard or master.name) != shard:
                continue
            if self.load_record(master) or is_new_client:
                # The record has changed or a node has just started. Request INFO now instead of
                # waiting for the next period.
                for server in (master, *master.replicas.values()):
                    self._links.connect_now(server)
                    self._monitoring.request_info(server, even_if_pending=True)
                self._context.wake_soon()

    def load_record(self, master: Master) -> bool:
        """Update ``master.record`` from this sentinel's votes. Return whether it has changed.

        The record names the shard's master and its in-sync set.
        """
        master.sync_shard = master.sync_shard or master.name
        vote = self._state.acceptor.votes.get(master.sync_shard)
        old, new = master.record, None if vote is None else vote.record
        if new is old:
            return False
        master.record = new
        if old is not None and new is not None and new.master_epoch > old.master_epoch:
            master.promotion_recorded_at = self._context.now
        return True

    def note_status(self, server: Master | ReplicaInstance, status: SyncStatus | None) -> None:
        """Record what a server's INFO says about synchronous replication."""
        master = server.master if isinstance(server, ReplicaInstance) else server
        old, server.sync = server.sync, status
        if status is None:
            master.has_served &= server is not master
            return
        if old is None or old.state != status.state:
            server.sync_state_since = self._context.now
            self._context.wake_soon()
        if status.shard and (server is master or not master.sync_shard):
            master.sync_shard = status.shard
        self.load_record(master)
        master.has_served |= status.is_recorded_master

    # Acting on the record: switching masters and correcting roles.

    def decides_roles(self, master: Master) -> bool:
        """Return whether the shard's record, not the sentinels' election, determines the master.

        The record is stored by the sentinels, and names the shard's master and its in-sync set.
        """
        if is_async(master) and master.role_reported == "master" and not master.has(S_DOWN):
            return False
        return has_in_sync_set(master)

    def advance(self, master: Master) -> None:
        """Follow the shard's record, which names its master under synchronous replication.

        If the record names another server, switch to monitoring that server as the master. If it
        names the monitored master, correct the replicas that do not follow it.
        """
        self.load_record(master)
        if master.rewrite_at:
            self._promotion.persist_roles_if_due(master)
        if not self.decides_roles(master):
            return
        if is_current_master(master, master):
            master.promotion_recorded_at = 0
            if master.cluster is None and not master.has(FAILOVER_IN_PROGRESS | S_DOWN):
                self._repair(master)
        elif master.cluster is None and (successor := find_successor(master)) is not None:
            self._switch(master, successor)

    def _switch(self, master: Master, successor: ReplicaInstance) -> None:
        assert master.cluster is None, "the catalog names the master of a shard"
        if successor is master.promoted:
            self._failover.promoted(master, successor)
        else:
            self._adopt(master, successor)
        for replica in master.replicas.values():
            is_connected = replica.link.commands_open and replica.is_identified
            if is_connected and not self._context.follows(replica, master):
                self._promotion.correct(replica)

    def _adopt(self, master: Master, successor: ReplicaInstance) -> None:
        """Switch to a master that this sentinel has not promoted."""
        context = self._context
        if master.has(FAILOVER_IN_PROGRESS):
            abort_failover(
                context, master, "-failover-abort-master-changed", election.MASTER_CHANGED
            )
        if master.leader_epoch > master.config_epoch:
            # Use the same epoch that the leader of the failover announces.
            master.config_epoch = master.leader_epoch
        else:
            context.learn_epoch(master, max(self._state.current_epoch, master.config_epoch) + 1)
            master.config_epoch = self._state.current_epoch
        context.emit_event("warning", "+recorded-master", successor)
        old = master.address
        self._master_switch.switch(master, successor.address)
        self._master_switch.run_script(master, "observer", "start", old, successor.address)
        self._hellos.publish_soon(master)

    def _repair(self, master: Master) -> None:
        for replica in master.replicas.values():
            if not self._is_misdirected(replica):
                replica.misdirected_since = 0
                continue
            replica.misdirected_since = replica.misdirected_since or self._context.now
            if master.info_refreshed < replica.misdirected_since:
                # Confirm the master's role with a fresh INFO first. The replica may know of a newer
                # master.
                self._monitoring.request_info(master)
            else:
                self._promotion.correct(replica)

    def _is_misdirected(self, replica: ReplicaInstance) -> bool:
        """Return whether an INFO since the last correction shows a wrong role or master."""
        master = replica.master
        if not replica.link.commands_open or not replica.is_identified or replica.info_pending:
            return False
        if replica.sync is not None and replica.sync.state == LOADING:
            return False
        if replica.role_reported == "master":
            return True
        status = find_status(master, replica)
        if status is not None and status.is_member and replica.master_link_up:
            return False  # the replica follows this master, but under another address
        return not self._context.follows(replica, master)
