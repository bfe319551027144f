"""Lets concurrent writes share a sync under ``appendfsync always``, like PostgreSQL's commit_delay.

A *group* of writes costs a sync on each member and an exchange with each replica, which is several
times the cost of a write. A router passes requests on as they arrive, so groups would stay small.
While writes overlap, the master therefore spaces its groups. Requests are still executed at once.
A client that is alone never waits.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.server.event_loop import SHORT_POLL_TIMEOUT_MS

MAX_INTERVAL_NS: Final = 5_000_000  # between the starts of two groups
INTERVAL_FACTOR: Final = 2  # the interval, in units of the time that the last commit took
POLL_NS: Final = SHORT_POLL_TIMEOUT_MS * 1_000_000  # the event loop waits in such steps


class CommitDelay:
    """Decides when a master syncs and replicates its latest changes. Times are monotonic.

    >>> delay = CommitDelay()
    >>> delay.hold_back(written=10, committed=0, now_ns=0)
    False
    >>> delay.hold_back(written=20, committed=0, now_ns=500_000)
    True
    >>> [delay.hold_back(30, 10, now_ns) for now_ns in (1_000_000, 2_000_000)]
    [True, False]
    """

    __slots__ = (
        "_offset",
        "_began_ns",
        "_due_ns",
        "_is_committing",
        "_seen",
        "_silence_ns",
        "_overlaps",
        "_had_overlap",
    )

    def __init__(self) -> None:
        self._offset = 0  # the end of the last group
        self._began_ns = 0
        self._due_ns = 0  # when the next group may begin
        self._is_committing = False  # the last group is not committed yet
        self._silence_ns = 0  # the timeouts of all empty polls since the last group
        self._seen = 0  # the offset at the last call
        # Whether a write of the next group, or of the last, has arrived while another was waiting.
        self._overlaps = False
        self._had_overlap = False

    def note_silence(self) -> None:
        """Note a poll without requests. These end a delay even if the clock is virtual."""
        self._silence_ns += POLL_NS
        if self._silence_ns >= MAX_INTERVAL_NS:
            self._due_ns = 0

    def hold_back(self, written: int, committed: int, now_ns: int) -> bool:
        """Return whether the changes up to ``written`` wait. If not, they are the next group."""
        if written != self._seen:
            if self._is_committing or self._seen != self._offset:
                self._overlaps = True
            self._seen = written
        if self._is_committing and committed >= self._offset:
            self._is_committing = False
            interval_ns = INTERVAL_FACTOR * (now_ns - self._began_ns)
            self._due_ns = min(self._due_ns, self._began_ns + interval_ns)
        if written == self._offset:
            return False
        if (self._overlaps or self._had_overlap) and now_ns + POLL_NS // 2 < self._due_ns:
            return True
        self._offset = written
        self._began_ns = now_ns
        self._silence_ns = 0
        self._due_ns = now_ns + MAX_INTERVAL_NS
        self._is_committing = True
        self._had_overlap = self._overlaps
        self._overlaps = False
        return False
