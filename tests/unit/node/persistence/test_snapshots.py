"""Snapshots on a file system that fails: which files remain, refused writes, recovery."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from pathlib import Path

import pytest

from sentrio.node.engine.component import find_component
from sentrio.node.persistence.snapshots import MISCONF, Snapshots
from tests.support.clients.wire import OK, PONG, Error, Simple
from tests.support.engine.faulty import FaultyFiles
from tests.support.engine.inprocess import LocalClient, LocalServer
from tests.support.engine.snapshots import HeldSnapshots

FAILED = Error(b"ERR")


class Fixture:
    """A node with save points in a folder of its own."""

    def __init__(self, *options: str) -> None:
        self.files = FaultyFiles()
        self.node = LocalServer(*options, files=self.files)
        self.held = HeldSnapshots(self.node.server)
        self.scheduler = self.held.scheduler
        self.scheduler.limits.slots_per_step = 1
        self.scheduler.limits.file_chunk_bytes = 50_000
        self.snapshots = find_component(self.node.engine.components, Snapshots)
        self.client = self.node.connect()

    def settle(self) -> None:
        """Let the background save end."""
        self.held.settle()

    def saving(self) -> bool:
        """Return whether a snapshot is running."""
        return self.scheduler.running

    def save_in_background(self) -> None:
        assert self.client("BGSAVE") == Simple(b"Background saving started")
        self.settle()


@pytest.fixture
def fixture(folder: Path) -> Iterator[Fixture]:
    made = Fixture("--save", "60", "5", "--rdbcompression", "no", "--enable-debug-command", "yes")
    yield made
    made.held.cancel()
    made.node.close()


def fill(client: LocalClient) -> None:
    """Set so much data that a snapshot takes several writes."""
    for number in range(30):
        assert client("SET", f"key:{number}", "x" * 30_000) == OK


def names(folder: Path) -> list[str]:
    return sorted(path.name for path in folder.iterdir())


FAULTS = [
    ("create", errno.EACCES, 1),
    *(("write", errno.ENOSPC, at) for at in range(1, 6)),
    ("write", errno.EIO, 2),
    ("fsync", errno.EIO, 1),
    ("rename", errno.EROFS, 1),
]


@pytest.mark.slow
@pytest.mark.parametrize(("method", "number", "at"), FAULTS)
@pytest.mark.parametrize("background", [False, True])
def test_failed_save_keeps_the_old_snapshot(
    fixture: Fixture, folder: Path, method: str, number: int, at: int, background: bool
) -> None:
    client, files = fixture.client, fixture.files
    assert client("SAVE") == OK
    old = (folder / "dump.rdb").read_bytes()
    fill(client)
    changes = fixture.node.info("persistence")["rdb_changes_since_last_save"]
    assert changes == "30"
    files.fail(method, number, at)
    if background:
        fixture.save_in_background()
    else:
        assert client("SAVE") == FAILED
    assert (folder / "dump.rdb").read_bytes() == old
    assert names(folder) == ["dump.rdb"]
    info = fixture.node.info("persistence")
    assert info["rdb_changes_since_last_save"] == changes
    assert info["rdb_last_bgsave_status"] == ("err" if background else "ok")
    files.heal()
    assert client("SAVE") == OK
    info = fixture.node.info("persistence")
    assert info["rdb_changes_since_last_save"] == "0"
    assert info["rdb_last_bgsave_status"] == "ok"
    assert len((folder / "dump.rdb").read_bytes()) > 300_000


def test_every_write_of_a_snapshot_is_tested(fixture: Fixture) -> None:
    fill(fixture.client)
    fixture.files.heal()
    assert fixture.client("SAVE") == OK
    assert fixture.files.calls["write"] >= 5


def test_a_folder_that_cannot_be_flushed(fixture: Fixture, folder: Path) -> None:
    """The snapshot exists, but it may not survive a power failure."""
    fixture.files.fail("sync_folder", errno.EIO)
    assert fixture.client("SAVE") == FAILED
    assert names(folder) == ["dump.rdb"]


def test_writes_are_refused_until_the_disk_recovers(fixture: Fixture) -> None:
    client, node = fixture.client, fixture.node
    fill(client)
    fixture.files.fail("write", errno.ENOSPC)
    node.advance(61)  # the save point
    assert fixture.saving()
    fixture.settle()
    assert client("SET", "key", "value") == Error(MISCONF)
    assert client("PING") == Error(MISCONF)
    assert client("GET", "key:1") == b"x" * 30_000
    assert client("DEL", "key:1") == Error(MISCONF)
    assert client("MULTI") == OK
    assert client("SET", "key", "value") == Error(MISCONF)
    assert isinstance(client("EXEC"), Error)

    # The next attempt does not follow at once.
    node.advance(5)
    assert not fixture.saving()
    node.advance(1)
    assert fixture.saving()
    fixture.settle()
    assert client("PING") == Error(MISCONF)

    fixture.files.heal()
    node.advance(6)
    fixture.settle()
    assert client("PING") == PONG
    assert client("SET", "key", "value") == OK


def test_a_failed_save_is_repeated_without_a_save_point_being_due(fixture: Fixture) -> None:
    """None will be: writes are refused."""
    fixture.files.fail("create", errno.ENOSPC)
    fixture.save_in_background()
    assert fixture.client("PING") == Error(MISCONF)
    fixture.files.heal()
    fixture.node.advance(6)
    fixture.settle()
    assert fixture.client("PING") == PONG


def test_misconf_errors_can_be_disabled_by_config(fixture: Fixture) -> None:
    client = fixture.client
    fixture.files.fail("create", errno.EACCES)
    fixture.save_in_background()
    assert client("PING") == Error(MISCONF)
    assert client("CONFIG", "SET", "stop-writes-on-bgsave-error", "no") == OK
    assert client("PING") == PONG
    assert client("CONFIG", "SET", "stop-writes-on-bgsave-error", "yes") == OK
    assert client("PING") == Error(MISCONF)
    assert client("CONFIG", "SET", "save", "") == OK
    assert client("PING") == PONG
    assert client("SET", "key", "value") == OK


def test_save_points(fixture: Fixture) -> None:
    client, node = fixture.client, fixture.node
    for number in range(4):
        assert client("SET", "key", number) == OK
    node.advance(100)
    assert not fixture.saving()
    assert client("SET", "key", "last") == OK
    node.advance(0.1)
    assert fixture.scheduler.kind == "rdb"
    assert node.info("persistence")["rdb_bgsave_in_progress"] == "1"
    # Changes made in the meantime are not in the snapshot.
    assert client("SET", "key", "later") == OK
    fixture.settle()
    info = node.info("persistence")
    assert info["rdb_changes_since_last_save"] == "1"
    assert info["rdb_saves"] == "1"
    assert info["rdb_bgsave_in_progress"] == "0"
    assert int(info["rdb_last_cow_size"]) > 0
    assert client("LASTSAVE") == int(node.clock.wall())
    assert node.info("stats")["total_forks"] == "0"


def test_one_snapshot_at_a_time(fixture: Fixture) -> None:
    client = fixture.client
    assert client("CONFIG", "SET", "rdb-key-save-delay", "10000000") == OK
    assert client("SET", "key", "value") == OK
    assert client("BGSAVE") == Simple(b"Background saving started")
    busy = Error(b"ERR Background save already in progress")
    assert client("BGSAVE") == busy
    assert client("BGSAVE", "SCHEDULE") == busy
    assert client("SAVE") == busy
    fixture.held.cancel()

    fixture.scheduler.reserve("aof")
    reply = client("BGSAVE")
    assert isinstance(reply, Error)
    assert reply.text.startswith(b"ERR Another child process is active (AOF?): can't BGSAVE")
    assert client("BGSAVE", "schedule") == Simple(b"Background saving scheduled")
    assert client("CONFIG", "SET", "rdb-key-save-delay", "0") == OK
    fixture.node.advance(0.1)
    assert fixture.scheduler.kind == "aof"
    fixture.scheduler.reserve("")
    fixture.node.advance(0.1)
    assert fixture.scheduler.kind == "rdb"
    fixture.settle()
    fixture.node.advance(0.1)
    assert not fixture.saving()


def test_bgsave_in_a_transaction_is_scheduled(fixture: Fixture) -> None:
    client = fixture.client
    assert client("MULTI") == OK
    client("SET", "key", "value")
    client("BGSAVE")
    client("SAVE")
    assert isinstance(client("EXEC"), Error)  # SAVE is not allowed in transactions
    assert client("MULTI") == OK
    client("BGSAVE")
    assert client("EXEC") == [Simple(b"Background saving scheduled")]
    fixture.node.advance(0.1)
    assert fixture.scheduler.kind == "rdb"


@pytest.mark.parametrize(("is_cancelled", "status"), [(True, "ok"), (False, "err")])
def test_a_save_that_ends_early(
    fixture: Fixture, folder: Path, is_cancelled: bool, status: str
) -> None:
    fill(fixture.client)
    assert fixture.client("BGSAVE") == Simple(b"Background saving started")
    if is_cancelled:
        assert fixture.client("BGSAVE", "CANCEL") == Simple(b"Background saving cancelled")
    else:
        fixture.held.fail()
    fixture.settle()
    assert fixture.node.info("persistence")["rdb_last_bgsave_status"] == status
    assert names(folder) == []


def test_flushall_aborts_bgsave_and_empties_the_snapshot(fixture: Fixture, folder: Path) -> None:
    client = fixture.client
    fill(client)
    assert client("CONFIG", "SET", "rdb-key-save-delay", "20000000") == OK
    assert client("BGSAVE") == Simple(b"Background saving started")
    assert client("FLUSHALL") == OK
    assert not fixture.saving()
    assert names(folder) == ["dump.rdb"]
    assert fixture.snapshots.file.read_header("dump.rdb").is_empty
    assert fixture.snapshots.changes == 0
    assert client("CONFIG", "SET", "save", "") == OK
    (folder / "dump.rdb").unlink()
    assert client("FLUSHALL") == OK
    assert names(folder) == []


def test_reads_update_clocks_and_counters_during_a_save(fixture: Fixture) -> None:
    """Otherwise a cache would evict the keys that it has just used."""
    client = fixture.client
    assert client("SET", "key", "value") == OK
    assert client("BGSAVE") == Simple(b"Background saving started")
    fixture.node.advance(100)
    assert client("GET", "key") == b"value"
    assert client("OBJECT", "IDLETIME", "key") == 0
    assert client("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu", "lfu-log-factor", 0) == OK
    assert client("SET", "other", "value") == OK
    before = client("OBJECT", "FREQ", "other")
    assert client("GET", "other") == b"value"
    assert client("OBJECT", "FREQ", "other") == before + 1
    assert fixture.saving()
