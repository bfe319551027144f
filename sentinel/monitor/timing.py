"""The durations from which the sentinel's other periods and timeouts are derived."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.sentinel.monitor.state import DEFAULT_DOWN_AFTER_MS, DEFAULT_FAILOVER_TIMEOUT_MS

TICK_MS: Final = 100  # the maximum interval between ticks, unless all instances are healthy
# The interval at which a sentinel repeats a request, and so the time that it may take to notice
# that a server has changed.
PERIOD_MS: Final = 1_000
PROMOTION_MS: Final = 1_000  # most promotions of an in-sync replica take less time than this


class Timings:
    """The periods and timeouts that SENTINEL DEBUG can change, in milliseconds.

    SENTINEL DEBUG spells the names with hyphens, and does not expose ``election_turn``. The
    ``script_`` values are used by the script queue.
    """

    def __init__(self) -> None:
        self.info_period = 10_000
        self.ping_period = 1_000
        self.ask_period = 1_000
        self.publish_period = 2_000
        self.default_down_after = DEFAULT_DOWN_AFTER_MS
        self.default_failover_timeout = DEFAULT_FAILOVER_TIMEOUT_MS
        self.tilt_trigger = 2_000
        self.tilt_period = 30_000
        self.slave_reconf_timeout = 10_000
        self.min_link_reconnect_period = 15_000
        self.election_timeout = 10_000
        self.election_turn = 100  # the delay between two sentinels' turns to start an election
        self.script_max_runtime = 60_000
        self.script_retry_delay = 30_000
