"""Waits for conditions, with timeouts that are longer on slow machines."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from sentrio.node.client.progress import StallTimer, Work
from sentrio.testing.errors import ConditionNotMet

PACE_VARIABLE: Final = "SENTRIO_PACE"
TIMEOUT: Final = 60.0
MAX_INTERVAL: Final = 0.1


def scale_timeout(seconds: float) -> float:
    """Scale a timeout in seconds to the speed of this machine.

    The factor is the environment variable `SENTRIO_PACE`, or 1. All timeouts of this package pass
    through this function.

    Example::

        client = server.client(socket_timeout=scale_timeout(5))
    """
    return seconds * float(os.environ.get(PACE_VARIABLE, "1"))


def poll(
    timeout: float,
    interval: float,
    max_interval: float = 0.0,
    measure: Callable[[], Iterable[Work]] | None = None,
) -> Iterator[None]:
    """Yield immediately, and then every ``interval`` seconds until ``timeout`` seconds pass.

    Polling takes CPU time from the servers, so during a long wait the interval grows up to
    ``max_interval``. The timeout starts again if the work that ``measure`` yields has advanced.
    """
    began = time.monotonic()
    timer = StallTimer(scale_timeout(timeout), began)
    yield
    while not timer.has_expired(now := time.monotonic(), measure() if measure else ()):
        time.sleep(max(interval, min((now - began) / 8, max_interval)))
        yield
    yield  # the work may have ended between the last look and the measurement


def wait_until(
    condition: Callable[..., object],
    what: str = "it",
    timeout: float = TIMEOUT,
    interval: float = 0.01,
) -> None:
    """Call ``condition`` without arguments until its result is true.

    ``interval`` is the initial time between calls, in seconds. The condition counts as false if it
    returns an exception, such as an error reply, or raises ConnectionError. For example, a server
    disconnects its clients when it is promoted.

    After ``timeout`` seconds, raises TimeoutError with a message that names ``what``. The error is
    the subclass ConditionNotMet, unless the last call raised ConnectionError.

    Example::

        wait_until(lambda: replica.info()["master_link_status"] == "up", "the replica's link")
    """
    disconnection: ConnectionError | None = None
    for _ in poll(timeout, interval, MAX_INTERVAL):
        try:
            if (result := condition()) and not isinstance(result, Exception):
                return
            disconnection = None
        except ConnectionError as error:
            disconnection = error
    kind = TimeoutError if disconnection else ConditionNotMet
    raise kind(f"Timed out after {timeout:g} s while waiting for {what}") from disconnection
