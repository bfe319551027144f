"""A Dramatiq application: `dramatiq tests.applications.dramatiq_app:set_broker`."""

from __future__ import annotations

import os
from typing import Any

import dramatiq
import redis
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

from tests.applications import tasks

EVERY_TIME = 1_000_000  # in a million


def set_broker(url: str = "") -> RedisBroker:
    """Make a broker with its actors the process's broker, and return it.

    Without an address, use that of ``BROKER``.
    """
    url = url or os.environ["BROKER"]
    make: Any = RedisBroker
    broker: RedisBroker = make(
        url=url,
        heartbeat_timeout=1000 * tasks.get_redelivery_seconds(),
        maintenance_chance=EVERY_TIME,
    )
    middleware: Any = Results
    # With its default timeout, redis-py would give up on a result after five seconds.
    backend = RedisBackend(client=redis.Redis.from_url(url, socket_timeout=None))
    broker.add_middleware(middleware(backend=backend, store_results=True))
    for function in (tasks.add, tasks.fail_once, tasks.hang_once, tasks.record):
        dramatiq.actor(broker=broker, min_backoff=1, max_backoff=10)(function)
    dramatiq.set_broker(broker)
    return broker
