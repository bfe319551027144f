"""The election of the sentinel that leads a failover.

A candidate begins a new epoch and asks the other sentinels for their votes. A sentinel votes once
per epoch and master, and its vote is on disk before it is sent. So at most one candidate has the
majority in an epoch. Votes are given and counted as in Redis.

What differs from Redis is when a sentinel becomes a candidate:

- In Redis, chance decides which sentinel asks first. If two ask at once and neither gets a
  majority, all wait for twice the ``failover-timeout``. Here the reachable sentinels take turns,
  ``Timings.election_turn`` apart. They are ordered by run ID, and the epoch decides which goes
  first. Usually the first sentinel has all votes before the second sentinel's turn.
- A candidate that can no longer win gives up at once, and retries after a short random backoff.
- After a failed attempt, the next attempt begins as soon as it may succeed: when a majority can be
  reached, when a replica can be promoted, or when the candidate that this sentinel voted for is
  down.
- With an in-sync set, two concurrent promotions lose no data, so a retry may begin almost at once.
  The first attempt always goes to the same sentinel, so that the elections do not interfere with
  each other if several shards fail together.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.failure import DownDetector
from sentrio.sentinel.monitor.in_sync import find_successor, has_in_sync_set, is_demoted_member
from sentrio.sentinel.monitor.monitoring import Monitoring
from sentrio.sentinel.monitor.selection import select_replica
from sentrio.sentinel.monitor.state import (
    FAILOVER_IN_PROGRESS,
    MASTER_DOWN,
    O_DOWN,
    S_DOWN,
    WAIT_START,
    Master,
    count_sentinels,
)
from sentrio.sentinel.monitor.timing import PROMOTION_MS

# The maximum random extra delay before a failover attempt, after voting for another sentinel.
MAX_DESYNC_MS: Final = 1_000
JITTER_MS: Final = 20  # the maximum random delay added to a sentinel's turn to start an election
# The maximum backoff after a lost election. It doubles with each consecutive loss.
RETRY_BACKOFF_MS: Final = 200
MAX_BACKOFF_DOUBLINGS: Final = 8
# The next four constants apply only to masters with an in-sync set.
# Sentinels take turns at starting an election. In the first attempt, the delay between two turns is
# multiplied by this factor, because the sentinel that goes first may be busy saving its votes for
# other shards.
FIRST_TURN_FACTOR: Final = 3
MEMBER_BACKOFF_DIVISOR: Final = 8  # the backoff after a lost election is divided by this
# The delay before retrying the promotion of the same in-sync replica, or before starting a failover
# after voting for another sentinel.
MEMBER_RETRY_MS: Final = PROMOTION_MS
# How long to wait for a node's INFO to show it as the master, after the sentinels have recorded its
# promotion.
SUCCESSOR_TIMEOUT_MS: Final = PROMOTION_MS

# The reasons why a failover attempt can end. `LeaderElection._may_start` uses the reason to decide
# whether to retry earlier than after twice the failover-timeout.
NOT_ELECTED: Final = "not elected"
NO_MAJORITY: Final = "no majority reachable"
NO_GOOD_REPLICA: Final = "no good replica"
REPLICA_FAILED: Final = "replica failed"
VOTED: Final = "voted for another"
MASTER_CHANGED: Final = "master changed"


def _find_retry_time(master: Master) -> int:
    """Return when another failover may begin, even if the last one's obstacle remains."""
    retry_at = master.failover_start + master.options.failover_timeout * 2
    if master.abort_reason == NO_GOOD_REPLICA:
        # The voters may know a replica that this sentinel does not. They wait up to MAX_DESYNC_MS
        # longer than their candidate, which would therefore win every election.
        retry_at += 2 * MAX_DESYNC_MS
    return retry_at


class LeaderElection:
    """Votes for other sentinels, and stands as a candidate."""

    def __init__(
        self, context: MonitorContext, monitoring: Monitoring, failures: DownDetector
    ) -> None:
        self._context = context
        self._monitoring = monitoring
        self._failures = failures
        self._state = context.state
        self._timings = context.timings

    # The voter's side of an election.

    def vote(self, master: Master, epoch: int, run_id: str) -> None:
        """Vote for a candidate, unless this sentinel has voted in ``epoch`` or knows a newer one.

        Afterwards ``master.leader`` and ``leader_epoch`` hold the new vote, or the previous vote if
        the request was refused. (``sentinelVoteLeader``.)
        """
        context = self._context
        context.learn_epoch(master, epoch)
        # The current epoch is shared by all masters. Ignore it for the shards of a cluster, so
        # that elections for shards that fail together do not invalidate each other.
        is_exempt = master.cluster is not None
        if master.leader_epoch >= epoch or (self._state.current_epoch > epoch and not is_exempt):
            return
        assert epoch <= self._state.current_epoch, "an epoch is saved with the vote in it"
        master.leader = run_id
        master.leader_epoch = epoch
        context.save()
        context.emit_raw_event("warning", "+vote-for-leader", master, f"{run_id} {epoch}")
        if run_id != self._state.my_id:
            # Give the candidate time to complete its failover before this sentinel starts its own.
            master.failover_start = context.now + context.random.randrange(MAX_DESYNC_MS)
            master.abort_reason = VOTED
            master.turn_at = 0

    def record_candidate(self, master: Master, run_id: str) -> None:
        """Count a candidate's request for a vote as its report that the master is down."""
        peer = master.peers.get(run_id)
        if peer is not None:
            peer.flags |= MASTER_DOWN
            peer.last_master_down_reply = self._context.now

    # The candidate's side of an election.

    def start_if_needed(self, master: Master) -> None:
        """Begin a failover, if the master is in ODOWN and it is this sentinel's turn.

        The sentinels take turns at starting an election (:meth:`_delay`), so that they rarely split
        the vote.
        """
        if not master.has(O_DOWN) or master.has(FAILOVER_IN_PROGRESS):
            master.turn_at = 0
            return
        context = self._context
        now = context.now
        if has_in_sync_set(master):
            if not self._may_promote_member(master):
                master.turn_at = 0
                return
        elif not self._may_start(master):
            master.turn_at = 0
            self._log_delay(master)
            return
        if not master.turn_at:
            master.turn_at = now + self._delay(master)
        if now < master.turn_at:
            context.wake_at(master.turn_at)
            return
        assert master.has(S_DOWN), "ODOWN includes this sentinel's own report"
        assert not context.is_tilted(master), "nothing starts in TILT"
        self.start(master)

    def start(self, master: Master) -> None:
        """Begin a failover in a new epoch, and ask for votes (``sentinelStartFailover``)."""
        context = self._context
        assert not master.has(FAILOVER_IN_PROGRESS), "a master has one failover at a time"
        self._state.current_epoch += 1
        epoch = self._state.current_epoch
        master.failover_state = WAIT_START
        master.failover_state_since = context.now
        master.failover_start = context.now
        master.failover_epoch = epoch
        master.failover_epoch_since = context.now
        master.flags |= FAILOVER_IN_PROGRESS
        master.turn_at = 0
        master.abort_reason = ""
        context.save()
        context.emit_raw_event("warning", "+new-epoch", master, f"{epoch}")
        context.emit_event("warning", "+try-failover", master)
        self.vote(master, epoch, self._state.my_id)
        self._failures.ask(master, force=True)
        if has_in_sync_set(master):
            # Request the replicas' INFO now, so that the replies arrive while the sentinels are
            # still saving their votes.
            self._monitoring.request_replica_info(master)

    def _may_promote_member(self, master: Master) -> bool:
        """Return whether a failover of a master with an in-sync set may begin."""
        now = self._context.now
        if self.check_replaced(master):
            return False
        if not master.failover_start:
            return True
        if master.abort_reason == VOTED:
            leader = master.peers.get(master.leader)
            is_leading = leader is not None and leader.link.commands_open
            if is_leading and now - master.failover_start < MEMBER_RETRY_MS:
                return False
        if not self._is_majority_reachable(master):
            return False
        member = select_replica(master, self._timings, now)
        if member is not None:
            return now - member.promotion_failed_at >= MEMBER_RETRY_MS
        return is_demoted_member(master) and now - master.failover_state_since >= MEMBER_RETRY_MS

    def check_replaced(self, master: Master) -> bool:
        """Return whether a master needs no failover, because another node has been promoted.

        If the promoted node is still awaited, request a tick for the end of that wait.
        """
        if find_successor(master) is not None:
            return True
        until = master.promotion_recorded_at + SUCCESSOR_TIMEOUT_MS
        if master.promotion_recorded_at and self._context.now < until:
            self._context.wake_at(until)
            return True
        return False

    def _may_start(self, master: Master) -> bool:
        """Return whether another failover may begin.

        It may if twice the failover-timeout has passed since the last attempt, or if the reason for
        which that attempt failed no longer applies.
        """
        start = master.failover_start
        if not start:
            return True
        now = self._context.now
        if now >= _find_retry_time(master):
            return True
        reason = master.abort_reason
        idle = now - max(start, master.failover_state_since)
        if reason == NOT_ELECTED:
            return True  # `_delay` adds the backoff
        if reason == NO_MAJORITY:
            return idle >= self._timings.election_timeout and self._is_majority_reachable(master)
        if reason == NO_GOOD_REPLICA:
            return idle >= MAX_DESYNC_MS and bool(
                select_replica(master, self._timings, now) is not None
            )
        if reason == REPLICA_FAILED:
            return idle >= MAX_DESYNC_MS
        if reason == VOTED:
            leader = master.peers.get(master.leader)
            return (leader is None or leader.has(S_DOWN)) and now - start >= self.timeout_of(master)
        return False

    def _log_delay(self, master: Master) -> None:
        if master.failover_delay_logged != master.failover_start:
            master.failover_delay_logged = master.failover_start
            left = _find_retry_time(master) - self._context.now
            self._context.log(
                "notice",
                f"Next failover delay: I will not start a failover of {master.name} "
                f"for {max(0, left)} ms",
            )

    def _delay(self, master: Master) -> int:
        """Return the milliseconds until this sentinel's turn to start an election.

        The reachable sentinels take turns in the order of their run IDs, so the delay grows with
        the number of sentinels ahead of this one. A random backoff is added after a lost election.
        """
        random = self._context.random
        ids = [self._state.my_id]
        ids += [
            peer.run_id
            for peer in master.peers.values()
            if peer.link.commands_open and not peer.has(S_DOWN)
        ]
        ids.sort()
        is_fixed = not master.failover_start and has_in_sync_set(master)
        rotation = 0 if is_fixed else self._state.current_epoch
        turn = self._timings.election_turn * (FIRST_TURN_FACTOR if is_fixed else 1)
        rank = (ids.index(self._state.my_id) + rotation) % len(ids)
        delay = rank * turn + (random.randrange(JITTER_MS) if rank else 0)
        if master.abort_reason == NOT_ELECTED:
            max_backoff = RETRY_BACKOFF_MS << min(master.lost_elections, MAX_BACKOFF_DOUBLINGS)
            if has_in_sync_set(master):
                max_backoff //= MEMBER_BACKOFF_DIVISOR
            delay += random.randrange(max_backoff)
        return delay

    def is_leader(self, master: Master) -> bool:
        """Return whether this sentinel has won the election (``sentinelGetLeader``)."""
        epoch = master.failover_epoch
        needed = self._votes_needed(master)
        return self._votes_for_me(master, epoch) >= needed

    def _votes_for_me(self, master: Master, epoch: int) -> int:
        me = self._state.my_id
        peers = master.peers.values()
        votes = count_sentinels([p for p in peers if p.leader == me and p.leader_epoch == epoch])
        return votes + (master.leader == me and master.leader_epoch == epoch)

    def _votes_needed(self, master: Master) -> int:
        assert self._state.my_id not in master.peers, "a sentinel counts itself once"
        voters = len(master.peers) + 1
        return max(voters // 2 + 1, master.options.quorum)

    def cannot_win(self, master: Master) -> bool:
        """Return whether so many sentinels have refused their vote that this one cannot win."""
        epoch = master.failover_epoch
        refused = 0
        left = 0
        for peer in master.peers.values():
            if peer.refused_epoch == epoch:
                refused += 1
            elif not peer.has(S_DOWN) and peer.link.commands_open:
                left += peer.leader != self._state.my_id or peer.leader_epoch != epoch
        votes = self._votes_for_me(master, epoch)
        return refused > 0 and votes + left < self._votes_needed(master)

    def _is_majority_reachable(self, master: Master) -> bool:
        reachable = 1 + sum(
            peer.link.commands_open and not peer.has(S_DOWN) for peer in master.peers.values()
        )
        return reachable >= self._votes_needed(master)

    def timeout_of(self, master: Master) -> int:
        """Return the milliseconds after which an election without a winner ends."""
        return min(self._timings.election_timeout, master.options.failover_timeout)
