"""python-redis-lock, whose waiters block on a list, and are woken by a signal that soon expires."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import redis
from redis_lock import Lock

from sentrio.testing import wait_until
from tests.applications.catalogue import REDIS_LOCK, uses
from tests.applications.target import Target

WAIT_SECONDS = 30
THREADS = 3
TURNS = 10


@uses(REDIS_LOCK, "hands a released lock to its waiter")
def test_waiters_are_woken(target: Target) -> None:
    with redis.Redis(port=target.port, socket_timeout=None) as client, ThreadPoolExecutor() as pool:
        for number in range(20):  # a lock and its signal are on one shard only for some names
            owner, waiter = (Lock(client, f"order:{number}") for _ in range(2))
            assert owner.acquire()
            acquired = pool.submit(waiter.acquire, timeout=WAIT_SECONDS)
            wait_until(lambda: client.info("clients")["blocked_clients"] == 1, "the waiter")
            owner.release()
            assert not client.delete(f"lock-signal:order:{number}")  # as version 3 does
            assert acquired.result()


@uses(REDIS_LOCK, "lets several threads update a counter one at a time")
def test_mutual_exclusion(target: Target) -> None:
    def count(client: redis.Redis) -> None:
        for _ in range(TURNS):
            with Lock(client, "counter", signal_expire=1000 * WAIT_SECONDS):
                client.set("counter", int(client.get("counter") or 0) + 1)

    with redis.Redis(port=target.port, socket_timeout=None) as client, ThreadPoolExecutor() as pool:
        list(pool.map(count, [client] * THREADS))
        assert client.get("counter") == b"%d" % (THREADS * TURNS)
