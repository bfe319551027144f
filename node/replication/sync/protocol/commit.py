"""The commit point, which determines the replies that a master may send. Every request uses it.

Times are milliseconds of the master's clock, which must keep running while the host is suspended.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.reply_marks import ACCESS_MESSAGE
from sentrio.node.replication.sync.protocol.record import InSyncMember

LEASE_MS: Final = 100
"""How long a lease lasts on the master's clock, counted from when the master asked for it."""
GRANT_MS: Final = LEASE_MS + LEASE_MS // 10 + 2
"""How long a lease lasts on the replica's clock. This exceeds LEASE_MS by a tenth for clock drift,
and by 2 ms for rounding.
"""
RENEWAL_INTERVAL_MS: Final = LEASE_MS // 2
EARLY_RENEWAL_INTERVAL_MS: Final = LEASE_MS // 3
"""The interval for a renewal that travels with changes, and so needs no message of its own."""
UNLIMITED: Final = 1 << 60


class Progress:
    """What a master knows about one run of a replica."""

    __slots__ = (
        "member",
        "offset",
        "granted",
        "synced",
        "sync_asked",
        "asked",
        "has_replied",
        "is_eligible",
        "has_disk_fault",
        "is_required",
        "is_connected",
        "is_lagging",
        "must_leave",
        "join_offset",
        "heard_at",
        "lost_at",
        "target_offset",
        "target_lease",
        "target_synced",
        "target_at",
        "uncounted_delay",
    )

    def __init__(self, member: InSyncMember, offset: int, now: int) -> None:
        self.member = member
        self.offset = -1  # the highest offset that the replica has acknowledged
        # The offset that is on the replica's disk, or UNLIMITED if nothing waits for that disk, and
        # the offset that the replica was last asked to sync on its current connection.
        self.synced = UNLIMITED
        self.sync_asked = -1
        # By granting a lease, a replica promises not to serve as a master for a short time. A lease
        # request is identified by its time. `granted` is the last request that the replica has
        # granted, and `asked` the last one sent on its current connection. 0 means none.
        self.granted = 0
        self.asked = 0
        self.has_replied = False  # whether an ACK has arrived since `InSyncSet.review` last ran
        self.is_eligible = True  # the replica is willing and able to be in the in-sync set
        self.has_disk_fault = False  # according to the replica's last report
        self.is_required = False  # replies to clients wait for this replica
        self.is_connected = False
        self.is_lagging = False
        self.must_leave = False  # the replica has restarted, or needs a full resync
        # The master's offset when it began to wait for this replica to join the in-sync set, or -1
        # if the replica is not joining.
        self.join_offset = -1
        self.heard_at = now
        self.lost_at = 0  # when the connection closed; 0 while it is open or before it first opens
        # The offsets and the lease request that the replica must acknowledge next, and when these
        # targets were set. The replica's delay is measured from that time.
        self.target_offset = offset
        self.target_lease = 0
        self.target_synced = -1
        self.target_at = now
        # How long it has since been slower than the others. This counts towards a probation, in
        # full, once the delay is long enough to count at all.
        self.uncounted_delay = 0

    def note_synced(self, offset: int) -> None:
        """Record the offset that is on the replica's disk, or UNLIMITED."""
        if offset > self.synced or self.synced == UNLIMITED:
            self.synced = offset


class CommitPoint:
    """The offset and the lease that all required replicas, and the disk if needed, have confirmed.

    The reply to a request may be sent once :meth:`covers` is true for the offset after the request
    and for a time after its execution.

    >>> commit, replica = CommitPoint(), Progress(InSyncMember("n", "r", "db:6379"), 0, now=1000)
    >>> commit.configure([replica], is_open=True, needs_disk=False)
    >>> commit.renew(now=1000), commit.covers(40, 1000)
    (True, False)
    >>> commit.acknowledge(replica, 40, lease=1000)
    >>> commit.covers(40, 1000), commit.covers(41, 1000), commit.covers(40, 1100)
    (True, False, False)
    """

    __slots__ = (
        "offset",
        "lease_end",
        "asked",
        "needs_disk",
        "is_open",
        "_required",
        "synced",
        "sync_wanted",
    )

    def __init__(self) -> None:
        self.offset = -1  # all changes up to here are committed
        self.lease_end = 0
        self.asked = 0  # when the replicas were last asked for a lease; 0: never
        self.needs_disk = False  # changes must be synced to the append-only file, too
        self.is_open = False  # the previous master's lease has expired
        self._required: list[Progress] = []
        self.synced = -1  # the offset that is on the master's disk
        self.sync_wanted = -1  # the offset that every member, present or future, must sync

    def covers(self, offset: int, time: int) -> bool:
        """Return whether ``offset`` is committed, and this master held its lease at ``time``."""
        return offset <= self.offset and time < self.lease_end

    def covers_reply(self, access: int, offset: int, time: int) -> bool:
        """Like :meth:`covers`, for replies with these ACCESS_... bits.

        The lease proves that this node is still the master. A pushed message needs none, because it
        reports a past event rather than the current state.
        """
        return offset <= self.offset and (time < self.lease_end or access == ACCESS_MESSAGE)

    def is_durable(self, offset: int) -> bool:
        """Return whether ``offset`` is on the disks of the master and of all required replicas."""
        for progress in self._required:
            if progress.synced < offset:
                return False
        return offset <= self.synced and offset <= self.offset

    def renew(self, now: int, interval_ms: int = RENEWAL_INTERVAL_MS) -> bool:
        """Start a lease renewal if one is due, and return whether one was started.

        The new lease request is identified by its time, which is stored in ``asked``.
        """
        if not self._required or (self.asked and now - self.asked < interval_ms):
            return False
        self.asked = now
        return True

    def acknowledge(self, progress: Progress, offset: int, lease: int) -> None:
        """Record that a replica has the data up to ``offset``, and has granted ``lease``.

        ``lease`` identifies the master's request for a lease, which is the replica's promise not to
        serve as a master for a short time.
        """
        progress.has_replied = True
        progress.is_eligible = True
        if offset > progress.offset:
            progress.offset = offset
        if progress.granted < lease <= self.asked:
            progress.granted = lease
        self._update()

    def note_synced(self, offset: int) -> None:
        """Record that the append-only file is synced up to ``offset``."""
        self.synced = max(self.synced, offset)
        self._update()

    def configure(self, required: list[Progress], is_open: bool, needs_disk: bool) -> None:
        """Set which replicas must confirm changes from now on, and whether the disk must too."""
        self._required = required
        self.is_open = is_open
        self.needs_disk = needs_disk
        self._update()

    def _update(self) -> None:
        offset = self.synced if self.needs_disk else UNLIMITED
        lease_end = UNLIMITED
        for progress in self._required:
            offset = min(offset, progress.offset)
            lease_end = min(lease_end, progress.granted + LEASE_MS if progress.granted else 0)
        self.offset = offset if self.is_open else -1
        self.lease_end = lease_end
