"""Keeps a replica out of the in-sync set for a while if it delays replies again and again.

While an in-sync replica is slow, all replies of its shard wait. A replica that has caught up may
pause again a moment later, so the master waits longer after each *strike* (a delay that reaches the
timeout) before it admits the replica again.

Durations are multiples of ``sync-replica-timeout``, which is about how long one strike blocks the
shard. So the fraction of time for which a faulty replica can block its shard does not depend on
that setting.
"""

from __future__ import annotations

from typing import Final

# How long a replica stays out of the in-sync set, in multiples of `sync-replica-timeout`, after its
# first strike, its second, and any later strike.
PROBATION_TIMEOUTS: Final = (0, 10, 30)
# The longest probation, in multiples of the replica timeout, if the master has no other replica.
MAX_LONE_PROBATION_TIMEOUTS: Final = 10
# After this many replica timeouts without a strike, earlier strikes are forgotten.
MEMORY_TIMEOUTS: Final = 120
DELAY_ALLOWANCE: Final = 0.05  # the share of time for which a replica may delay replies


class Probation:
    """Keeps one replica out of the in-sync set for a while if it delays replies repeatedly.

    A *strike* is a delay that reaches ``sync-replica-timeout``. The probation gets longer with
    repeated strikes. Times are milliseconds.

    >>> probation = Probation()
    >>> probation.strike(timeout=1000, now=5_000)
    >>> probation.is_running(5_000, is_only_replica=False)
    False
    >>> probation.strike(timeout=1000, now=7_000)
    >>> [probation.is_running(now, is_only_replica=False) for now in (16_999, 17_000)]
    [True, False]
    """

    def __init__(self) -> None:
        self._strikes = 0
        self._struck_at = 0
        self._timeout = 0  # the replica timeout at the last strike; 0 after `end()`
        self._delay = 0.0  # the sum of short delays beyond the allowance, as of `_delayed_at`
        self._delayed_at = 0

    def strike(self, timeout: int, now: int) -> None:
        """Record a strike: the replica has delayed replies for a whole ``timeout``."""
        if now - self._struck_at > MEMORY_TIMEOUTS * timeout:
            self._strikes = 0
        self._strikes = min(self._strikes + 1, len(PROBATION_TIMEOUTS))
        self._struck_at = now
        self._timeout = timeout

    def add_delay(self, delay: int, timeout: int, now: int) -> None:
        """Record a delay that is too short for a strike. Enough such delays begin a probation."""
        allowance = (now - self._delayed_at) * DELAY_ALLOWANCE
        self._delay = max(0.0, self._delay - allowance) + delay
        self._delayed_at = now
        if self._delay > timeout:
            self._delay = timeout
            self.strike(timeout, now)
            # Count this as at least the second strike. A first strike carries no probation, but
            # that exemption is meant for a single delay, not for repeated ones.
            self._strikes = max(self._strikes, 2)

    def end(self) -> None:
        """End the replica's exclusion from the in-sync set. Its earlier long delays still count."""
        self._timeout = 0

    def is_running(self, now: int, *, is_only_replica: bool) -> bool:
        """Return whether the replica is to stay out of the in-sync set."""
        timeouts = PROBATION_TIMEOUTS[self._strikes - 1] if self._strikes else 0
        if is_only_replica:
            timeouts = min(timeouts, MAX_LONE_PROBATION_TIMEOUTS)
        return now - self._struck_at < timeouts * self._timeout
