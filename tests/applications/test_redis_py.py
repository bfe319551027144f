"""redis-py's lock and its client-side cache, on one server and in a cluster."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest
import redis
from redis.cache import CacheConfig, TrackingMode
from redis.cluster import RedisCluster
from redis.exceptions import LockNotOwnedError

from sentrio.testing import scale_timeout, wait_until
from tests.applications.catalogue import REDIS_PY, uses
from tests.applications.target import Target
from tests.support.clients.wire import Client

THREADS = 3
ROUNDS = 20
LONG = scale_timeout(30)


def connect(target: Target, **options: Any) -> Any:
    """Return a client for the server or the cluster."""
    if target.is_cluster:
        return RedisCluster(host="127.0.0.1", port=target.port, **options)
    return redis.Redis(port=target.port, **options)


@uses(REDIS_PY, "lets threads into a `Lock` one at a time")
def test_contention(target: Target) -> None:
    db = connect(target)

    def count() -> None:
        for _ in range(ROUNDS):
            with db.lock("lock", timeout=LONG, sleep=0.001, blocking_timeout=LONG):
                # Without the lock, others would write between these two requests.
                value = int(db.get("counter") or 0)
                db.set("counter", value + 1)

    with ThreadPoolExecutor(THREADS) as pool:
        for done in [pool.submit(count) for _ in range(THREADS)]:
            done.result(LONG)
    assert int(db.get("counter")) == THREADS * ROUNDS
    assert not db.exists("lock")


@uses(REDIS_PY, "extends a `Lock`, and resets its timeout")
def test_extension(target: Target) -> None:
    db = connect(target)
    lock = db.lock("lock", timeout=LONG)
    assert lock.acquire()
    assert not db.lock("lock").acquire(blocking=False)
    assert lock.extend(1000)
    assert db.pttl("lock") > 1000 * 1000
    assert lock.extend(2000, replace_ttl=True)
    assert LONG * 1000 < db.pttl("lock") <= 2000 * 1000
    assert lock.reacquire()
    assert 0 < db.pttl("lock") <= LONG * 1000
    lock.release()
    assert not lock.locked()


@uses(
    REDIS_PY,
    "gives a `Lock` that has timed out to the next client, and tells the late owner so "
    "(`LockNotOwnedError`)",
)
def test_timeout(target: Target) -> None:
    db = connect(target)
    late, next_one = db.lock("lock", timeout=0.05), db.lock("lock", timeout=LONG, sleep=0.005)
    assert late.acquire()
    assert next_one.acquire(blocking_timeout=LONG)
    for attempt in (lambda: late.extend(1), late.reacquire, late.release):
        with pytest.raises(LockNotOwnedError):
            attempt()
    assert next_one.owned()
    next_one.release()


@uses(
    REDIS_PY,
    "keeps values in its client-side cache until another client changes them, or they expire",
)
def test_cache(target: Target) -> None:
    if not offers_cache(target):
        pytest.skip("the real server is too old for redis-py's cache")
    for mode in TrackingMode:
        wants = None if mode is TrackingMode.PLAIN else choose_all
        config = CacheConfig(tracking_mode=mode, cache_predicate=wants)
        reader = connect(target, protocol=3, cache_config=config)
        check_cache(target, reader, connect(target))
        reader.close()


def choose_all(command: str, keys: tuple[str, ...]) -> bool:
    """Let the cache keep every reply."""
    return True


def check_cache(target: Target, reader: Any, writer: Any) -> None:
    """Read keys of all nodes with a cache, while ``writer`` changes them."""
    keys = [f"key:{number}" for number in range(30)]

    def reads(value: bytes | None) -> bool:
        return all(reader.get(key) == value for key in keys)

    for value in (b"first", b"second"):
        for key in keys:
            writer.set(key, value)
        # The messages are on their way when the writer has its replies.
        wait_until(partial(reads, value), f"all values are {value!r}")
    before = count_gets(target)
    assert reads(b"second")
    assert count_gets(target) == before
    writer.pexpire(keys[0], 1)
    wait_until(lambda: reader.get(keys[0]) is None, "the value has expired")
    target.clear()
    wait_until(lambda: reads(None), "all values are gone")


def offers_cache(target: Target) -> bool:
    """Return whether redis-py caches values of this server: it wants to be greeted by 7.4."""
    with Client(target.servers[0]) as client:
        greeting = client("HELLO")
    assert isinstance(greeting, list)
    version = greeting[3]
    assert isinstance(version, bytes)
    return tuple(map(int, version.split(b"."))) >= (7, 4, 0)


def count_gets(target: Target) -> int:
    """Return how many GETs the servers have executed."""
    count = 0
    for server in target.servers:
        with Client(server) as client:
            text = client("INFO", "commandstats")
        assert isinstance(text, bytes)
        count += sum(map(int, re.findall(rb"cmdstat_get:calls=(\d+)", text)))
    return count
