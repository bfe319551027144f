"""Active expiry: bounded slices, cycles that adapt to the keys found, INFO and the log."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import trio
import trio.testing

from sentrio.node.keyspace.database import Database
from sentrio.node.services.keys.expiration import FAST_INTERVAL_SECONDS, SLICE_NS, Expiration
from sentrio.testing import scale_timeout
from tests.support.engine.inprocess import LocalServer, TickingClock

FAR = 10**15


@pytest.fixture
def server() -> Iterator[LocalServer]:
    with LocalServer("--enable-debug-command", "yes") as local:
        yield local


def expiration_of(server: LocalServer) -> Expiration:
    return next(part for part in server.engine.components if isinstance(part, Expiration))


def fill(db: Database, count: int, ttl: int, prefix: bytes = b"key") -> None:
    """Add keys that expire after ``ttl`` milliseconds, or never if it is 0."""
    for i in range(count):
        key = b"%b:%d" % (prefix, i)
        db.put(key, b"v")
        if ttl:
            db.set_deadline(key, db.keyspace.now + ttl)


async def run_and_tick(expiration: Expiration) -> None:
    """Run the task, and tick ten times a second, as a server does."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(expiration.run)
        while True:
            expiration.tick(0)
            await trio.sleep(0.1)


def run_slices(server: LocalServer, db: Database, most: int) -> int:
    """Run slices until one reports that little is left to do. Return their number."""
    expiration = expiration_of(server)
    for number in range(1, most + 1):
        if not expiration.scan.expire_slice(db, FAR, expiration.acceptable):
            return number
    raise AssertionError("no end")


def test_only_expired_keys_are_deleted(server: LocalServer) -> None:
    db = server.keyspace.databases[3]
    fill(db, 5000, 10, b"due")
    fill(db, 5000, 0, b"persistent")
    server.advance(1.0)
    fill(db, 20, 10_000, b"later")
    while db.volatile > 20:
        run_slices(server, db, 100)
    assert server.keyspace.statistics.expired == 5000
    assert sorted(key.partition(b":")[0] for key, *_ in db.rows()) == (
        [b"later"] * 20 + [b"persistent"] * 5000
    )


def test_expiry_rests_only_until_the_earliest_deadline(server: LocalServer) -> None:
    expiration, db = expiration_of(server), server.keyspace.databases[0]
    fill(db, 1, 700, b"last scanned")
    fill(db, 900, 60_000)
    for _ in range(5):
        assert expiration.idle_time() == 0
        run_slices(server, db, 1)
    assert expiration.idle_time() == 0.7
    fill(db, 1, 300, b"behind the cursor")
    for _ in range(10):
        assert expiration.idle_time() == 0.3
        run_slices(server, db, 1)
    server.advance(1.0)
    for _ in range(15):
        assert expiration.idle_time() == 0 or db.volatile == 900
        run_slices(server, db, 1)
    assert expiration.idle_time() == 1
    fill(server.keyspace.databases[1], 1, 300)
    server.connect()("SWAPDB", 0, 1)
    assert db.min_deadline <= server.keyspace.now + 300


def test_a_slice_ends_when_its_time_is_up(server: LocalServer) -> None:
    db = server.keyspace.databases[0]
    fill(db, 20_000, 10)
    server.advance(1.0)
    clock = TickingClock(server.clock, 100_000)
    server.engine.clock = clock
    until = clock.monotonic_ns() + SLICE_NS
    assert expiration_of(server).scan.expire_slice(db, until, 0.1)
    gone = 20_000 - db.count
    # The clock is read only every few keys.
    assert 0 < gone < 7 * 200
    assert server.clock.ns <= until + 200_000


def test_only_volatile_key_is_found_in_one_slice(server: LocalServer) -> None:
    db = server.keyspace.databases[0]
    fill(db, 50_000, 0)
    db.set_deadline(b"key:1", server.keyspace.now + 1)
    server.advance(1.0)
    assert run_slices(server, db, 1) == 1
    assert db.volatile == 0


@pytest.mark.parametrize("first", ["due", "lasting"])
def test_expiry_is_independent_of_insertion_order(server: LocalServer, first: str) -> None:
    """Expired keys are found even among long runs of others."""
    db = server.keyspace.databases[0]
    if first == "due":
        fill(db, 5_000, 10, b"due")
    fill(db, 20_000, 100_000)
    if first == "lasting":
        fill(db, 5_000, 10, b"due")
    server.advance(1.0)
    run_slices(server, db, 1000)
    # Up to a tenth of the remaining keys may have expired.
    assert db.volatile < 20_000 * 1.2


def test_slice_ends_early_if_few_keys_have_expired(server: LocalServer) -> None:
    db = server.keyspace.databases[0]
    fill(db, 50_000, 100_000)
    fill(db, 1000, 10, b"due")
    server.advance(1.0)
    # 2% have expired, fewer than may remain.
    assert run_slices(server, db, 1) == 1
    assert server.keyspace.statistics.expired <= 400


def test_higher_effort_leaves_fewer_expired_keys(server: LocalServer) -> None:
    db = server.keyspace.databases[0]
    client = server.connect()
    client("CONFIG", "SET", "active-expire-effort", "10")
    assert expiration_of(server).acceptable == 0.01
    fill(db, 50_000, 100_000)
    fill(db, 1000, 10, b"due")
    server.advance(1.0)
    # Expired keys become ever rarer, until the search is not worth it.
    for _ in range(100):
        run_slices(server, db, 100)
    assert server.keyspace.statistics.expired > 500


def test_the_average_time_to_live(server: LocalServer) -> None:
    db = server.keyspace.databases[0]
    fill(db, 10_000, 60_000)
    server.engine.refresh()
    for _ in range(30):
        run_slices(server, db, 1)
    assert db.average_ttl == pytest.approx(60_000, rel=0.01)
    server.advance(30.0)
    for _ in range(100):
        run_slices(server, db, 1)
    assert db.average_ttl == pytest.approx(30_000, rel=0.1)
    info = server.connect()("INFO", "keyspace")
    assert isinstance(info, bytes)
    assert b"db0:keys=10000,expires=10000,avg_ttl=%d\r\n" % db.average_ttl in info


def test_small_database_is_sampled_once_per_slice(server: LocalServer) -> None:
    db = server.keyspace.databases[0]
    fill(db, 5, 60_000)
    clock = TickingClock(server.clock, 1000)
    server.engine.clock = clock
    before = clock.clock.ns
    assert not expiration_of(server).scan.expire_slice(db, FAR, 0.1)
    assert clock.clock.ns - before <= 2000


@pytest.mark.parametrize(("lazy", "command"), [("no", b"DEL"), ("yes", b"UNLINK")])
def test_expiries_are_logged_one_by_one(server: LocalServer, lazy: str, command: bytes) -> None:
    client = server.connect()
    client("CONFIG", "SET", "lazyfree-lazy-expire", lazy)
    logged: list[bytes] = []
    server.engine.command_log.attach(logged.append)
    db = server.keyspace.databases[0]
    fill(db, 3, 10)
    server.advance(1.0)
    run_slices(server, db, 2)
    server.engine.propagation.settle_background()
    wire = b"".join(logged)
    assert wire.count(command) == 3
    assert b"MULTI" not in wire
    assert all(b"key:%d" % i in wire for i in range(3))


# The task, in trio's virtual time.


async def wait_until_empty(db: Database, most: float) -> None:
    with trio.fail_after(scale_timeout(most)):
        while db.count:  # noqa: ASYNC110 (there is no event for an empty database)
            await trio.sleep(0.01)


async def test_the_task_expires_everything(
    server: LocalServer, autojump_clock: trio.testing.MockClock
) -> None:
    db = server.keyspace.databases[1]
    fill(db, 3000, 10)
    server.advance(1.0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_and_tick, expiration_of(server))
        await wait_until_empty(db, 10)
        nursery.cancel_scope.cancel()
    assert server.keyspace.statistics.expired == 3000
    assert server.keyspace.statistics.expired_time_cap_reached == 0


async def test_cycle_stays_within_its_time_budget(
    server: LocalServer, autojump_clock: trio.testing.MockClock
) -> None:
    db = server.keyspace.databases[0]
    fill(db, 40_000, 10)
    server.advance(1.0)
    server.engine.clock = TickingClock(server.clock, 100_000)
    statistics = server.keyspace.statistics
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_and_tick, expiration_of(server))
        # The first of 10 cycles a second may take a quarter of 100 ms.
        with trio.fail_after(10):
            while statistics.expire_cycle_cpu_ns == 0:
                await trio.lowlevel.checkpoint()
        assert 24e6 < statistics.expire_cycle_cpu_ns < 28e6
        assert statistics.expired_time_cap_reached == 1
        first = statistics.expired
        assert 0 < first < 40_000
        # Fast slices until the next cycle.
        await trio.sleep(FAST_INTERVAL_SECONDS * 10)
        assert first < statistics.expired
        await wait_until_empty(db, 60)
        nursery.cancel_scope.cancel()
    stats = server.connect()("INFO", "stats")
    assert isinstance(stats, bytes)
    assert b"expired_keys:40000\r\n" in stats
    share = float(stats.partition(b"expired_stale_perc:")[2].split()[0])
    assert 0 < share <= 100


@pytest.mark.parametrize("reason", ["DEBUG", "PAUSE"])
async def test_task_is_idle_while_disabled_or_paused(
    server: LocalServer, autojump_clock: trio.testing.MockClock, reason: str
) -> None:
    client = server.connect()
    if reason == "DEBUG":
        client("DEBUG", "SET-ACTIVE-EXPIRE", "0")
    else:
        client("CLIENT", "PAUSE", "100000", "WRITE")
    db = server.keyspace.databases[0]
    fill(db, 100, 10)
    server.advance(1.0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_and_tick, expiration_of(server))
        await trio.sleep(5)
        assert db.count == 100
        if reason == "DEBUG":
            client("DEBUG", "SET-ACTIVE-EXPIRE", "1")
        else:
            client("CLIENT", "UNPAUSE")
        await wait_until_empty(db, 10)
        nursery.cancel_scope.cancel()
