"""A Dramatiq application with default settings, whose worker gets its server from ``BROKER``."""

from __future__ import annotations

import os
from typing import Any

import dramatiq
from dramatiq.brokers.redis import RedisBroker


def set_broker(url: str = "") -> RedisBroker:
    """Make a broker with the actor `ignore` the process's broker, and return it."""
    make: Any = RedisBroker
    broker: RedisBroker = make(url=url or os.environ["BROKER"])
    dramatiq.actor(broker=broker, actor_name="ignore")(lambda number: None)
    dramatiq.set_broker(broker)
    return broker
