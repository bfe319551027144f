"""The rate limiter `limits`, with each of its strategies."""

from __future__ import annotations

import functools
from concurrent.futures import ThreadPoolExecutor

from limits import parse
from limits.storage import storage_from_string
from limits.strategies import (
    FixedWindowRateLimiter,
    MovingWindowRateLimiter,
    SlidingWindowCounterRateLimiter,
)

from sentrio.testing import wait_until
from tests.applications.catalogue import LIMITS, uses
from tests.applications.target import Target

ALLOWED = 15
THREADS = 3
STRATEGIES = (FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter)


@uses(
    LIMITS,
    "lets exactly as many requests of several threads pass as a fixed, a moving and a sliding "
    "window allow",
)
def test_strategies(target: Target) -> None:
    scheme = "redis+cluster" if target.is_cluster else "redis"
    uri = f"{scheme}://127.0.0.1:{target.port}"
    hourly, every_second = parse(f"{ALLOWED}/hour"), parse("1/second")
    # Each strategy has keys of its own.
    limiters = [
        strategy(storage_from_string(uri, key_prefix=strategy.__name__)) for strategy in STRATEGIES
    ]
    for limiter in limiters:
        assert limiter.hit(every_second, "user")
        with ThreadPoolExecutor(THREADS) as pool:
            passed = list(pool.map(limiter.hit, [hourly] * 2 * ALLOWED, ["user"] * 2 * ALLOWED))
        assert passed.count(True) == ALLOWED
        assert not limiter.test(hourly, "user")
        assert limiter.get_window_stats(hourly, "user").remaining == 0
        assert limiter.hit(hourly, "other user")
        limiter.clear(hourly, "user")
        assert limiter.hit(hourly, "user")
    for limiter in limiters:
        wait_until(functools.partial(limiter.hit, every_second, "user"), "the next second")
