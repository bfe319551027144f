"""A master's in-sync set: which replicas it waits for, and which should join or leave."""

from __future__ import annotations

from typing import Final

from sentrio.node.replication.sync.protocol.commit import UNLIMITED, CommitPoint, Progress
from sentrio.node.replication.sync.protocol.probation import Probation
from sentrio.node.replication.sync.protocol.record import InSyncMember, Record
from sentrio.node.replication.sync.protocol.timing import HEARTBEAT_MS, MAX_ROUND_TRIP_MS, TICK_MS

RECONNECT_TIMEOUT_MS: Final = TICK_MS
"""How long a member of the in-sync set may take to reconnect after its connection closes. A running
replica reconnects immediately.
"""
MAX_SILENCE_MS: Final = 5 * HEARTBEAT_MS // 2
"""How long a replica may be silent while it has nothing to acknowledge. Replicas report once a
second.
"""
MAX_JOIN_LAG_MS: Final = MAX_ROUND_TRIP_MS
"""How far behind a replica may be when it begins to join the in-sync set, and delays replies."""
MAX_USUAL_DELAY_MS: Final = 2 * TICK_MS
"""How long an in-sync replica may take to acknowledge before the master polls more often.

The polls make the sentinels check whether the master is reachable, before the master asks them to
remove the replica from the in-sync set.
"""
MIN_DELAY_DIVISOR: Final = 5
"""A delay counts towards a :class:`Probation` if it exceeds the replica timeout divided by this."""
REPLAY_FACTOR: Final = 2
"""A replica may take this multiple of its master's time to execute a long write."""


class InSyncSet:
    """A master's view of its replicas, from its promotion until it is replaced or steps down.

    ``record`` is the shard's current record, and names this master. ``open_at`` is when the lease
    that this node granted to the previous master expires. Offsets refer to the master's history.
    """

    def __init__(self, record: Record, open_at: int, offset: int, now: int) -> None:
        self.record = record
        self.open_at = open_at
        self.commit = CommitPoint()
        self.proposed: Record | None = None  # a change that the sentinels may decide at any time
        self.replicas = {m.run: Progress(m, offset, now) for m in record.members[1:]}  # by run
        self.replaying_until = 0  # until this time, the replicas may be executing a long write
        # A probation keeps a repeatedly slow replica out of the set for a while. Probations are
        # stored by node ID, so that they outlast connections.
        self._probations: dict[str, Probation] = {}
        self._reviewed_at = now

    def is_listed(self, run: str) -> bool:
        """Return whether a replica is in the in-sync set, or has been proposed for it."""
        return bool(self.record.find((run,)) or (self.proposed and self.proposed.find((run,))))

    @property
    def may_be_alone(self) -> bool:
        """Whether the master is alone in the in-sync set, or has proposed to be."""
        proposed = self.proposed or self.record
        return len(self.record.members) == 1 or len(proposed.members) == 1

    # The replicas' connections.

    def connect(self, member: InSyncMember, offset: int, now: int) -> Progress:
        """Register a replica's connection, and return the replica's progress.

        ``offset`` is the master's offset.
        """
        for other in self.replicas.values():
            is_former = other.member.node == member.node and other.member.run != member.run
            # An earlier process with the same node ID has usually ended, and must leave the set.
            # But keep it if it is still connected: it may be alive, and the new process may be
            # running on a copy of its files.
            if is_former and not other.is_connected:
                other.must_leave = True
        if not self.is_listed(member.run):
            self.replicas[member.run] = Progress(member, offset, now)
        progress = self.replicas[member.run]
        progress.is_connected = True
        progress.asked = progress.lost_at = 0
        progress.sync_asked = -1
        progress.heard_at = now
        return progress

    def disconnect(self, progress: Progress, lost_at: int) -> None:
        """Note that a replica's connection has closed. Its absence counts from ``lost_at``."""
        progress.is_connected = False
        progress.lost_at = lost_at

    def admit_full_resync(self, progress: Progress) -> bool:
        """Return whether a replica may delete its data for a full resync.

        It may not while any run of its node is in the in-sync set, or has been proposed for the
        set. If that is the replica's current run, the run is marked for removal.
        """
        node = progress.member.node
        if any(self.is_listed(run) and p.member.node == node for run, p in self.replicas.items()):
            progress.must_leave |= self.is_listed(progress.member.run)
            return False
        progress.offset = progress.join_offset = -1
        progress.synced = UNLIMITED  # until its next report
        return True

    # Reviews of which replicas should join or leave the set.

    def note_long_write(self, duration: int, now: int) -> None:
        """Note that the master has just spent ``duration`` milliseconds changing data."""
        self.replaying_until = max(self.replaying_until, now + REPLAY_FACTOR * duration)

    def review(self, offset: int, timeout: int, needed: int, since: int, now: int) -> None:
        """Find out which replicas lag, and which have caught up.

        ``offset`` is the master's offset. A replica may take ``timeout`` milliseconds to
        acknowledge. The master refuses writes with fewer than ``needed`` replicas. Delays before
        the time ``since`` do not count, because the master itself was not running.
        """
        elapsed = now - max(self._reviewed_at, since)
        self._reviewed_at = now
        for progress in self.replicas.values():
            if progress.has_replied:
                progress.has_replied = False
                progress.heard_at = now
        punctual = [each for each in self.replicas.values() if self._has_reached_target(each, now)]
        for run, progress in list(self.replicas.items()):
            others = [
                each
                for each in self.replicas.values()
                if each is not progress and each.is_required and not each.is_lagging
            ]
            is_needed = len(others) < needed
            if progress in punctual:
                self._advance_target(progress, offset, now)
            elif progress.lost_at:
                progress.is_lagging |= now - max(progress.lost_at, since) >= RECONNECT_TIMEOUT_MS
            else:
                # Time spent replaying a long write is excused if the master needs this replica,
                # because removing the replica would not let writes continue.
                excused = max(since, self.replaying_until if is_needed else 0)
                is_outlier = any(each in punctual for each in others)
                self._note_delay(progress, elapsed if is_outlier else 0, timeout, excused, now)
            probation = self._probations.get(progress.member.node)
            if probation is not None and is_needed:
                probation.end()
            elif probation is not None:
                progress.is_lagging |= probation.is_running(now, is_only_replica=not others)
            if not self.is_listed(run):
                if not progress.is_connected:
                    del self.replicas[run]
                elif progress.is_lagging or not progress.is_eligible:
                    progress.join_offset = -1

    def _note_delay(
        self, progress: Progress, elapsed: int, timeout: int, since: int, now: int
    ) -> None:
        """Mark a late replica as lagging after ``timeout``, and update its :class:`Probation`.

        ``elapsed`` is how long the replica has been slower than the others since the last review.
        """
        if progress.is_lagging:
            return
        delay = now - max(progress.target_at, since)
        progress.is_lagging = delay > timeout
        is_at_fault = progress.is_connected and progress.target_at > self.replaying_until
        if is_at_fault and progress.is_required and progress.is_eligible:
            probation = self._probations.setdefault(progress.member.node, Probation())
            progress.uncounted_delay += elapsed
            if progress.is_lagging:
                probation.strike(timeout, now)
            elif delay > timeout // MIN_DELAY_DIVISOR:
                probation.add_delay(progress.uncounted_delay, timeout, now)
                progress.uncounted_delay = 0

    def _has_reached_target(self, progress: Progress, now: int) -> bool:
        return (
            progress.is_connected
            and progress.is_eligible
            and progress.offset >= progress.target_offset
            and progress.synced >= progress.target_synced
            and (not progress.is_required or progress.granted >= progress.target_lease)
            and now - progress.heard_at <= MAX_SILENCE_MS
        )

    def _advance_target(self, progress: Progress, offset: int, now: int) -> None:
        is_close = progress.offset >= offset or now - progress.target_at <= MAX_JOIN_LAG_MS
        # A replica may join the in-sync set only after the previous master's lease has expired. The
        # replica knows nothing of that lease, so it would not wait for it after a promotion.
        if is_close and self.commit.is_open and not progress.is_required:
            progress.join_offset = offset
            progress.must_leave = False
        progress.is_lagging = False
        progress.target_lease = self.commit.asked
        # A replica's disk counts as late only if the master's is faster, since they may share one.
        progress.target_offset = (
            min(offset, self.commit.synced) if self.commit.needs_disk else offset
        )
        progress.target_synced = min(self.commit.sync_wanted, self.commit.synced)
        progress.target_at = now
        progress.uncounted_delay = 0

    def _may_join(self, progress: Progress) -> bool:
        """Return whether a replica has, in memory and on disk, what was confirmed without it."""
        durable = min(progress.join_offset, self.commit.sync_wanted)
        return 0 <= progress.join_offset <= progress.offset and progress.synced >= durable

    def list_wanted(self) -> tuple[InSyncMember, ...]:
        """Return the members that the in-sync set should have next, at most one per node ID."""
        master, *replicas = self.record.members
        staying = [self.replicas[member.run] for member in replicas]
        joining = [each for each in self.replicas.values() if self._may_join(each)]
        wanted = {master.node: master}
        for progress in staying + joining:
            if progress.is_eligible and not progress.is_lagging and not progress.must_leave:
                wanted.setdefault(progress.member.node, progress.member)
        return tuple(wanted.values())

    @property
    def is_settled(self) -> bool:
        """Whether all in-sync replicas are connected and up to date, and no replica is joining."""
        return self.commit.is_open and all(
            progress.is_connected
            and progress.join_offset < 0
            and not progress.is_lagging
            and self._reviewed_at - progress.heard_at <= MAX_SILENCE_MS
            and self._reviewed_at - progress.target_at <= MAX_USUAL_DELAY_MS
            for progress in self.replicas.values()
            if progress.is_required
        )

    def adopt(self, record: Record) -> None:
        """Adopt the record that this master proposed, now that the sentinels have decided it.

        The record names the shard's master and its in-sync set.
        """
        for run, progress in self.replicas.items():
            if self.is_listed(run):
                progress.join_offset = -1
        self.record = record
        self.proposed = None

    def update_commit(self, *, is_open: bool, needs_disk: bool) -> None:
        """Make replies wait for in-sync and joining replicas, and for the disk if needed."""
        for run, progress in self.replicas.items():
            progress.is_required = progress.join_offset >= 0 or self.is_listed(run)
        required = [progress for progress in self.replicas.values() if progress.is_required]
        self.commit.configure(required, is_open, needs_disk)
