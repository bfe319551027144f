"""Elections: a replica replaces its failed master if a majority of masters votes for it.

When a master has failed, each of its replicas waits before it asks for votes. A replica with a
smaller replication offset waits longer, so the one with the most data asks first. It takes a new
epoch and asks all masters. A master votes once in an epoch, only for a replica whose master it
considers failed, and for replicas of the same master only once in two node timeouts. A replica that
receives the votes of a majority in time takes over the slots with that epoch.

An election is *forced* if the master is up: in a manual failover, and if the master has restarted
without data that the replica has. Masters then vote even though the master has not failed, and even
if they have recently voted for another of its replicas.

(``clusterHandleSlaveFailover``, ``clusterSendFailoverAuthIfNeeded`` in cluster.c.)
"""

from __future__ import annotations

from typing import Final

from sentrio.cluster.protocol import message
from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.manual_failover import ManualFailover
from sentrio.cluster.protocol.message import Packet
from sentrio.cluster.protocol.state import NOFAILOVER, ClusterNode, slot_bitmap, slot_bits
from sentrio.node.protocol.slots import iterate_slots

FIXED_DELAY_MS: Final = 500  # gives the other masters time to learn of the failure
RANDOM_DELAY_MS: Final = 500
RANK_DELAY_MS: Final = 1_000  # the extra delay for each replica that has more data
MIN_ELECTION_TIMEOUT_MS: Final = 2_000  # the minimum time to wait for votes
NEVER: Final = -(1 << 62)

# Why a replica does not start a failover. A reason is logged when it changes, and then at most
# every RELOG_INTERVAL_MS.
NO_REASON: Final = ""
TOO_OLD: Final = (
    "Disconnected from master for longer than allowed. Please check the "
    "'cluster-replica-validity-factor' configuration option."
)
DIVERGED: Final = (
    "Commands of the master have failed here, so the data differ. CLUSTER FAILOVER TAKEOVER "
    "promotes this replica all the same."
)
NO_DATA: Final = (
    "This replica has not received its master's data. CLUSTER FAILOVER TAKEOVER promotes it all "
    "the same."
)
WAITING_FOR_DELAY: Final = "Waiting the delay before I can start a new failover."
EXPIRED: Final = "Failover attempt expired."
WAITING_FOR_VOTES: Final = "Waiting for votes, but majority still not reached."
RELOG_INTERVAL_MS: Final = 10_000


class Election:
    """Both sides of an election: the replica that requests votes, and the master that grants them.

    An attempt expires after twice the node timeout, but at least ``MIN_ELECTION_TIMEOUT_MS``. The
    next attempt is scheduled after twice that time. A vote is on disk before it is sent, so a
    master never votes twice in one epoch, even across a crash.
    """

    def __init__(self, machine: MachineCore, manual_failover: ManualFailover) -> None:
        self._manual_failover = manual_failover
        self._machine = machine
        self._state = machine.state
        self._settings = machine.settings
        # When the votes are, or were, to be requested. NEVER if no election is scheduled.
        self._starts_at = NEVER
        self._votes_requested = False  # whether votes have been requested in the current election
        self._epoch = 0  # the epoch of the last election that this replica started
        self.won_epoch = -1  # the epoch of the last election that this replica won
        self._votes: set[ClusterNode] = set()  # masters that voted for this replica
        self._rank = 0  # how many replicas had more data when the delay was set
        self._reason = NO_REASON
        self._logged_at = NEVER

    # The replica's side of an election.

    def reset(self) -> None:
        """Cancel the election, if any, so that the next one can be scheduled at once."""
        self._starts_at = NEVER
        self._votes_requested = False
        self._votes.clear()

    def advance(self) -> None:
        """Take the next step of the election: schedule it, ask for votes, or take over."""
        machine = self._machine
        settings = self._settings
        now = machine.now
        manual = self._manual_failover.may_start
        if not self._should_fail_over(manual):
            self._reason = NO_REASON
            return
        if machine.driver.is_busy():
            # During a script, the node can neither apply its master's stream nor serve clients.
            return
        if machine.driver.lacks_data():
            self._log_cant_failover(NO_DATA)
            return
        if machine.driver.has_diverged():
            self._log_cant_failover(DIVERGED)
            return
        if not manual and self._is_too_old():
            self._log_cant_failover(TOO_OLD)
            return
        age = now - self._starts_at
        timeout = max(2 * settings.node_timeout, MIN_ELECTION_TIMEOUT_MS)
        if age > 2 * timeout:
            self._schedule()
            return
        if not self._votes_requested and not self._manual_failover.in_progress:
            self._update_rank()
        if now < self._starts_at:
            self._log_cant_failover(WAITING_FOR_DELAY)
        elif age > timeout:
            self._log_cant_failover(EXPIRED)
        elif not self._votes_requested:
            self._request_votes()
        elif len(self._votes) >= self._quorum():
            self._win()
        else:
            self._log_cant_failover(WAITING_FOR_VOTES)

    def _quorum(self) -> int:
        return self._state.size // 2 + 1

    def _should_fail_over(self, manual: bool) -> bool:
        """Return whether this replica has a reason to replace a master that owns slots."""
        master = self._machine.myself.master
        if master is None or not master.slot_count:
            return False
        is_unfit = master.failed or self._machine.driver.is_ahead_of_master()
        return manual or (is_unfit and not self._settings.replica_no_failover)

    def _is_too_old(self) -> bool:
        """Return whether replication had stopped too long before the master failed."""
        settings = self._settings
        factor = settings.replica_validity_factor
        if not factor:
            return False
        silence = self._machine.driver.replication_silence()
        if silence > settings.node_timeout:
            # Discount the node timeout, because detecting the failure takes at least that long.
            silence -= settings.node_timeout
        return silence > settings.replica_ping_period + settings.node_timeout * factor

    def _schedule(self) -> None:
        """Set the time at which to ask for votes."""
        machine = self._machine
        now = machine.now
        self.reset()
        self._rank = self._find_rank()
        wait = FIXED_DELAY_MS + int(machine.random.random() * RANDOM_DELAY_MS)
        self._starts_at = now + wait + self._rank * RANK_DELAY_MS
        if self._manual_failover.in_progress:
            self._starts_at = now
            self._rank = 0
        machine.log(
            "notice",
            f"Start of election delayed for {self._starts_at - now} milliseconds "
            f"(rank #{self._rank}, offset {machine.driver.replication_offset()}).",
        )
        # Other replicas need this node's offset to compute their rank.
        for node in self._state.shard_of(machine.myself):
            if node is not machine.myself and node.is_replica:
                machine.ping(node.link, message.PONG)
        if self._manual_failover.in_progress:
            self.advance()

    def _find_rank(self) -> int:
        """Return how many other replicas of the master have a larger replication offset."""
        myself = self._machine.myself
        master = myself.master
        assert master is not None
        offset = self._machine.driver.replication_offset()
        return sum(
            replica is not myself and not replica.flags & NOFAILOVER and replica.offset > offset
            for replica in master.replicas
        )

    def _update_rank(self) -> None:
        """Delay the election further if more replicas turn out to have a larger offset."""
        rank = self._find_rank()
        if rank <= self._rank:
            return
        delay = (rank - self._rank) * RANK_DELAY_MS
        self._starts_at += delay
        self._rank = rank
        self._machine.log(
            "notice", f"Replica rank updated to #{rank}, added {delay} milliseconds of delay."
        )

    def _request_votes(self) -> None:
        """Take a new epoch, and ask all masters for their votes."""
        machine = self._machine
        state = self._state
        state.current_epoch += 1
        self._epoch = state.current_epoch
        self._votes_requested = True
        machine.log("notice", f"Starting a failover election for epoch {self._epoch}.")
        machine.save()
        machine.recheck_state()
        packet = machine.packet(message.FAILOVER_AUTH_REQUEST)
        packet.slots = slot_bitmap(slot_bits(packet.slots) & ~state.unclaimed)
        if self._manual_failover.in_progress or machine.driver.is_ahead_of_master():
            packet.mflags |= message.MFLAG_FORCEACK
        machine.broadcast(packet)

    def count_vote(self, sender: ClusterNode, packet: Packet) -> None:
        """Process a FAILOVER_AUTH_ACK: count the vote if it is for the current election."""
        if not self._votes_requested or packet.current_epoch < self._epoch:
            return
        if sender.is_master and sender.slot_count:
            self._votes.add(sender)

    def _win(self) -> None:
        machine = self._machine
        myself = machine.myself
        machine.log("notice", "Failover election won: I'm the new master.")
        if myself.config_epoch < self._epoch:
            myself.config_epoch = self._epoch
            machine.log("notice", f"configEpoch set to {self._epoch} after successful failover")
        self.won_epoch = self._epoch
        self.take_over()

    def take_over(self) -> None:
        """Replace this replica's master (``clusterFailoverReplaceYourMaster``).

        Slots that the old master no longer claims stay with their new owner, even if that owner is
        still unknown. If this node claimed those slots, its new and larger epoch would wrongly take
        them from that owner.
        """
        machine = self._machine
        state = self._state
        myself = state.myself
        old = myself.master
        state.make_master(myself)
        machine.driver.promote()
        if old is not None:
            state.release(slot_bits(old.slots) & state.unclaimed)
            state.move(slot_bits(old.slots), myself)
        machine.save()
        machine.recheck_state()
        machine.schedule_pong_broadcast()
        self._manual_failover.reset()
        self.reset()

    def _log_cant_failover(self, reason: str) -> None:
        """Log why there is no failover, if the reason is new or was logged a while ago."""
        machine = self._machine
        if reason == self._reason and machine.now - self._logged_at < RELOG_INTERVAL_MS:
            return
        self._reason = reason
        self._logged_at = machine.now
        master = machine.myself.master
        # A delay is normal shortly after a failure, and is not worth logging.
        quiet_ms = self._settings.node_timeout + 5_000
        if master is not None and master.failed and machine.now - master.failed_at < quiet_ms:
            return
        machine.log("notice", f"Currently unable to failover: {reason}")

    # The voting master's side of an election.

    def vote(self, candidate: ClusterNode, packet: Packet) -> None:
        """Process a FAILOVER_AUTH_REQUEST: vote for the candidate, or do not answer."""
        machine = self._machine
        state = self._state
        myself = machine.myself
        if not myself.is_master or not myself.slot_count:
            return
        refusal = self._denial_reason(candidate, packet)
        if refusal:
            machine.log(
                "warning",
                f"Failover auth denied to {candidate.name} ({candidate.human_name}): {refusal}",
            )
            return
        assert candidate.master is not None
        candidate.master.voted_at = machine.now
        state.last_vote_epoch = state.current_epoch
        machine.save()
        machine.send(candidate.link, machine.packet(message.FAILOVER_AUTH_ACK))
        machine.log(
            "notice",
            f"Failover auth granted to {candidate.name} ({candidate.human_name}) for epoch "
            f"{state.current_epoch}",
        )

    def _denial_reason(self, candidate: ClusterNode, packet: Packet) -> str:
        """Return why the candidate does not get the vote, or "" if it does."""
        state = self._state
        now = self._machine.now
        master = candidate.master
        if packet.current_epoch < state.current_epoch:
            return f"reqEpoch ({packet.current_epoch}) < curEpoch({state.current_epoch})"
        if state.last_vote_epoch == state.current_epoch:
            return f"already voted for epoch {state.current_epoch}"
        if candidate.is_master:
            return "it is a master node"
        if master is None:
            return "I don't know its master"
        is_forced = packet.mflags & message.MFLAG_FORCEACK
        if not master.failed and not is_forced:
            return "its master is up"
        wait = 2 * self._settings.node_timeout
        if not is_forced and master.voted_at and now - master.voted_at < wait:
            left = wait - (now - master.voted_at)
            return f"can't vote about this master before {left} milliseconds"
        for slot in iterate_slots(slot_bits(packet.slots)):
            owner = state.owners[slot]
            if owner is not None and owner.config_epoch > packet.config_epoch:
                return (
                    f"slot {slot} epoch ({owner.config_epoch}) > reqEpoch ({packet.config_epoch})"
                )
        return ""
