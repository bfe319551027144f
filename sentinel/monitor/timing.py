"""The durations from which the sentinel's other periods and timeouts are derived."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

TICK_MS: Final = 100  # the maximum interval between ticks, unless all instances are healthy
# The interval at which a sentinel repeats a request, and so the time that it may take to notice
# that a server has changed.
PERIOD_MS: Final = 1_000
PROMOTION_MS: Final = 1_000  # most promotions of an in-sync replica take less time than this
