"""What the workers of Celery, RQ and Dramatiq run.

The environment variable ``BROKER`` holds the address of the worker's server.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Any

from redis import Redis


def get_redelivery_seconds() -> int:
    """Return how long a worker may be silent before its tasks are delivered again."""
    return int(os.environ.get("REDELIVERY_SECONDS", "1"))


def record(number: int) -> None:
    """Append the job's number to the list ``runs``."""
    db: Any = Redis.from_url(os.environ["BROKER"])
    db.rpush("runs", number)


def add(first: int, second: int) -> int:
    return first + second


def add_all(numbers: Iterable[int]) -> int:
    return sum(numbers)


def _count_run(name: str) -> tuple[Any, int]:
    """Return a connection, and how often the task has been started."""
    db: Any = Redis.from_url(os.environ["BROKER"])
    return db, db.incr(f"runs:{name}")


def fail_once() -> str:
    """Fail in the first run."""
    _, run = _count_run("fail_once")
    if run == 1:
        raise ValueError("the first run fails")
    return "repeated"


def hang_once() -> str:
    """Hang in the first run, until the worker is killed."""
    db, run = _count_run("hang_once")
    if run == 1:
        db.blpop(["never"])
    return "delivered again"
