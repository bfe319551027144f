"""The commit point: which replies a master may send. This is the part that each request uses.

Times are milliseconds of the master's clock, which must include any suspension of the machine.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.replication.sync.machine.record import Member

LEASE_MS: Final = 100
"""How long a lease lasts on the master's clock, counted from when the master asked for it."""
GRANT_MS: Final = 112
"""How long a lease lasts on the replica's clock. This exceeds LEASE_MS by a tenth for clock drift,
and by 2 ms for rounding.
"""
RENEWAL_INTERVAL_MS: Final = 50
UNLIMITED: Final = 1 << 60


class Progress:
    """What a master knows about one run of a replica."""

    __slots__ = (
        "member",
        "offset",
        "granted",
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
        "target_at",
    )

    def __init__(self, member: Member, offset: int, now: int) -> None:
        self.member = member
        self.offset = -1  # the highest that it has acknowledged
        # Requests for a lease are named by their times: the last that it has granted, and the last
        # that was sent on its current connection. 0: none.
        self.granted = 0
        self.asked = 0
        self.has_replied = False  # since the last review of the in-sync set
        self.is_eligible = True  # it is willing and able to be a member
        self.has_disk_fault = False  # as it has last reported
        self.is_required = False  # replies wait for it
        self.is_connected = False
        self.is_lagging = False
        self.must_leave = False  # it has restarted, or needs a full resync
        # The master's offset when it began to wait for this replica to join; -1: it is not joining.
        self.join_offset = -1
        self.heard_at = now
        self.lost_at = 0  # when its connection closed; 0: it is open, or there has been none
        # The offset and the lease that it has been expected to acknowledge since `target_at`.
        self.target_offset = offset
        self.target_lease = 0
        self.target_at = now


class CommitPoint:
    """What the required replicas and the disk have confirmed.

    The reply to a request may be sent once :meth:`covers` is true for the offset after the request
    and for a time after its execution.

    >>> commit, replica = CommitPoint(), Progress(Member("n", "r", "db:6379"), 0, now=1000)
    >>> commit.configure([replica], is_open=True, needs_disk=False)
    >>> commit.renew(now=1000), commit.covers(40, 1000)
    (True, False)
    >>> commit.acknowledge(replica, 40, lease=1000)
    >>> commit.covers(40, 1000), commit.covers(41, 1000), commit.covers(40, 1100)
    (True, False, False)
    """

    __slots__ = ("offset", "lease_end", "asked", "needs_disk", "is_open", "_required", "_synced")

    def __init__(self) -> None:
        self.offset = -1  # all changes up to here are committed
        self.lease_end = 0
        self.asked = 0  # when a lease was last requested; 0: never
        self.needs_disk = False  # changes must be synced to the append-only file, too
        self.is_open = False  # the previous master's lease has expired
        self._required: list[Progress] = []
        self._synced = -1

    def covers(self, offset: int, time: int) -> bool:
        """Return whether the data up to ``offset`` are committed, and were current at ``time``."""
        return offset <= self.offset and time < self.lease_end

    def renew(self, now: int) -> bool:
        """Return whether a request executed now calls for a new lease, which is named ``asked``."""
        if not self._required or (self.asked and now - self.asked < RENEWAL_INTERVAL_MS):
            return False
        self.asked = now
        return True

    def acknowledge(self, progress: Progress, offset: int, lease: int) -> None:
        """Record that a replica has the data up to ``offset``, and has granted that lease."""
        progress.has_replied = True
        progress.is_eligible = True
        if offset > progress.offset:
            progress.offset = offset
        if progress.granted < lease <= self.asked:
            progress.granted = lease
        self._update()

    def note_synced(self, offset: int) -> None:
        """Record that the append-only file is synced up to ``offset``."""
        self._synced = offset
        self._update()

    def configure(self, required: list[Progress], is_open: bool, needs_disk: bool) -> None:
        """Set what must confirm the data from now on."""
        self._required = required
        self.is_open = is_open
        self.needs_disk = needs_disk
        self._update()

    def _update(self) -> None:
        offset = self._synced if self.needs_disk else UNLIMITED
        lease_end = UNLIMITED
        for progress in self._required:
            offset = min(offset, progress.offset)
            lease_end = min(lease_end, progress.granted + LEASE_MS if progress.granted else 0)
        self.offset = offset if self.is_open else -1
        self.lease_end = lease_end
