"""The append-only file in one process: what is written and when, rewrites, disk faults."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from pathlib import Path

import pytest

from sentrio.node.engine.session import GATE_IMPORT
from sentrio.node.persistence.aof import OFF, ON, WAIT_REWRITE
from sentrio.node.persistence.aof_checksums import seal_batch
from sentrio.node.persistence.damage import OutdatedLog
from sentrio.node.persistence.mass_insertion import MIN_GROWTH_BYTES
from sentrio.node.server.server import LoadFailed, ShutdownRefused, ShutdownRequest
from tests.support.clients.wire import OK, PONG, Error, Simple
from tests.unit.node.persistence.logged import (
    IO_ERROR,
    NO_SPACE,
    SCHEDULED,
    STARTED,
    Ended,
    LoggedNode,
    again,
    content,
    names,
    put_log,
    read_raw,
    reload_digest,
    wire,
)


@pytest.fixture
def fixture(folder: Path) -> Iterator[LoggedNode]:
    made = LoggedNode()
    yield made
    made.close()


# What is written.


def test_the_first_start(fixture: LoggedNode, folder: Path) -> None:
    assert names(folder) == [
        "appendonly.aof.1.base.rdb",
        "appendonly.aof.1.incr.aof",
        "appendonly.aof.manifest",
    ]
    assert (
        content(folder, "appendonly.aof.manifest")
        == (
            b"# covers %b\n"
            b"file appendonly.aof.1.base.rdb seq 1 type b\n"
            b"file appendonly.aof.1.incr.aof seq 1 type i\n"
        )
        % fixture.server.run_id.encode()
    )
    assert content(folder, "appendonly.aof.1.base.rdb").startswith(b"REDIS")
    assert content(folder, "appendonly.aof.1.incr.aof") == b""
    assert "Creating AOF base file appendonly.aof.1.base.rdb on server start" in fixture.log
    assert "Creating AOF incr file appendonly.aof.1.incr.aof on server start" in fixture.log


def test_a_batch_is_one_write(fixture: LoggedNode, folder: Path) -> None:
    fixture.batch("SET a 1", "GET a", "SELECT 3", "RPUSH l 1 2", "PUBLISH channel message")
    assert content(folder, "appendonly.aof.1.incr.aof") == b"".join(
        [
            *(wire("SELECT", "0"), wire("SET", "a", "1")),
            *(wire("SELECT", "3"), wire("RPUSH", "l", "1", "2")),
        ]
    )
    before = fixture.writer.file.length
    fixture.batch("MULTI", "INCR n", "INCR n", "EXEC")
    tail = read_raw(folder, "appendonly.aof.1.incr.aof")[before:]
    assert tail == seal_batch(wire("MULTI") + 2 * wire("INCR", "n") + wire("EXEC"))
    assert fixture.writer.file.length == before + len(tail)


def test_tick_writes_the_deletion_of_an_expired_key(fixture: LoggedNode, folder: Path) -> None:
    fixture.batch("SET a 1 PX 100")
    before = fixture.writer.file.length
    fixture.advance(1)
    fixture.client("GET", "a")
    assert len(read_raw(folder, "appendonly.aof.1.incr.aof")) == before
    fixture.aof.tick(fixture.node.engine.ended_ns)
    assert read_raw(folder, "appendonly.aof.1.incr.aof")[before:] == seal_batch(wire("DEL", "a"))


def test_timestamp_annotations(folder: Path) -> None:
    made = LoggedNode("--aof-timestamp-enabled", "yes")
    now = made.node.engine.keyspace.now // 1000
    made.batch("SET a 1", "SET b 2")
    made.advance(2)
    made.batch("SET c 3")
    stamp = b"#TS:%d\r\n"
    assert content(folder, "appendonly.aof.1.incr.aof") == b"".join(
        [
            *(stamp % now, wire("SELECT", "0"), wire("SET", "a", "1"), wire("SET", "b", "2")),
            *(stamp % (now + 2), wire("SET", "c", "3")),
        ]
    )
    assert made.client("CONFIG", "SET", "aof-timestamp-enabled", "no") == OK
    made.advance(2)
    made.batch("SET d 4")
    assert content(folder, "appendonly.aof.1.incr.aof").endswith(wire("SET", "d", "4"))
    assert content(folder, "appendonly.aof.1.incr.aof").count(b"#TS") == 2
    digest = made.digest()
    made.close()
    assert reload_digest() == digest


# Policies of appendfsync.


def test_always_syncs_before_replies(fixture: LoggedNode) -> None:
    assert fixture.client("CONFIG", "SET", "appendfsync", "always") == OK
    before = fixture.syncs()
    fixture.batch("SET a 1", "SET b 2")
    assert fixture.syncs() == before + 1
    fixture.batch("GET a")
    assert fixture.syncs() == before + 1


def test_everysec_syncs_once_a_second_and_waits_two_for_a_slow_disk(fixture: LoggedNode) -> None:
    writer = fixture.writer
    fixture.batch("SET a 1")
    assert not writer.is_syncing
    fixture.node.clock.ns += 1_100_000_000
    fixture.batch("SET a 2")
    assert writer.is_syncing
    # The disk is busy.
    fixture.batch("SET a 3")
    assert writer.buffered > 0
    assert fixture.node.info("memory")["mem_aof_buffer"] == str(writer.measure_memory())
    assert fixture.node.info("persistence")["aof_buffer_length"] == str(writer.buffered)
    fixture.node.clock.ns += 1_900_000_000
    fixture.batch("SET a 4")
    assert writer.buffered > 0
    assert writer.delayed == 0
    fixture.node.clock.ns += 200_000_000
    fixture.batch("SET a 5")
    assert writer.buffered == 0
    assert writer.delayed == 1
    assert "Asynchronous AOF fsync is taking too long (disk is busy?)" in fixture.log
    # Data written in the meantime are synced even if no more writes follow.
    before = fixture.syncs()
    fixture.sync()
    assert fixture.syncs() == before + 2
    fixture.node.advance(1.1)
    assert not writer.is_syncing


def test_appendfsync_no_never_syncs(fixture: LoggedNode) -> None:
    assert fixture.client("CONFIG", "SET", "appendfsync", "no") == OK
    before = fixture.syncs()
    for _ in range(3):
        fixture.batch("SET a 1")
        fixture.node.advance(5)
    assert fixture.syncs() == before
    assert not fixture.writer.is_syncing


def test_no_sync_while_a_child_writes(fixture: LoggedNode) -> None:
    for directive in ("no-appendfsync-on-rewrite yes", "appendfsync always"):
        assert fixture.client("CONFIG", "SET", *directive.split()) == OK
    assert fixture.client("BGREWRITEAOF") == STARTED
    before = fixture.syncs()
    fixture.batch("SET a 1")
    assert fixture.syncs() == before
    fixture.settle()
    fixture.batch("GET a")
    assert fixture.syncs() == before + 1


# Faults.


def test_a_full_disk_refuses_writes_until_there_is_room(fixture: LoggedNode, folder: Path) -> None:
    fixture.batch("SET a 1")
    whole = content(folder, "appendonly.aof.1.incr.aof")
    fixture.files.fail("write", errno.ENOSPC)
    assert fixture.batch("INCR n") == [1]  # the change is kept, and written later
    assert fixture.batch("SET b 2", "PING", "GET n") == [NO_SPACE, NO_SPACE, b"1"]
    assert fixture.batch("MULTI", "GET n", "EXEC")[-1] == [b"1"]
    assert fixture.node.info("persistence")["aof_last_write_status"] == "err"
    fixture.advance(1.1)
    assert fixture.batch("SET b 2") == [NO_SPACE]
    assert content(folder, "appendonly.aof.1.incr.aof") == whole
    assert fixture.log.count("Error writing to the AOF file: No space left on device") == 1
    fixture.files.heal()
    fixture.advance(1.1)
    assert "AOF write error looks solved, Redis can write again." in fixture.log
    assert fixture.batch("SET b 2", "PING") == [OK, PONG]
    assert content(folder, "appendonly.aof.1.incr.aof") == b"".join(
        [whole, wire("INCR", "n"), wire("SET", "b", "2")]
    )
    assert fixture.node.info("persistence")["aof_last_write_status"] == "ok"


def test_short_write_is_truncated_and_retried(fixture: LoggedNode, folder: Path) -> None:
    fixture.batch("SET a 1")
    whole = content(folder, "appendonly.aof.1.incr.aof")
    fixture.files.fill(10)
    fixture.batch("SET b 2")
    assert content(folder, "appendonly.aof.1.incr.aof") == whole
    assert f"(nwritten=10, expected={len(seal_batch(wire('SET', 'b', '2')))})" in fixture.log
    assert fixture.batch("SET c 3") == [NO_SPACE]
    fixture.files.heal()
    fixture.advance(1.1)
    assert content(folder, "appendonly.aof.1.incr.aof") == whole + wire("SET", "b", "2")


def test_a_short_write_after_a_rewrite_leaves_no_hole(fixture: LoggedNode, folder: Path) -> None:
    assert fixture.client("BGREWRITEAOF") == STARTED
    fixture.settle()
    fixture.files.fill(10)
    fixture.batch("SET b 2")
    assert content(folder, "appendonly.aof.2.incr.aof") == b""
    fixture.files.heal()
    fixture.advance(1.1)
    expected = wire("SELECT", "0") + wire("SET", "b", "2")
    assert content(folder, "appendonly.aof.2.incr.aof") == expected


def test_short_write_is_completed_if_truncation_fails(fixture: LoggedNode, folder: Path) -> None:
    fixture.files.fill(10)
    fixture.files.fail("truncate", errno.EIO)
    fixture.batch("SET b 2")
    expected = seal_batch(wire("SELECT", "0") + wire("SET", "b", "2"))
    assert read_raw(folder, "appendonly.aof.1.incr.aof") == expected[:10]
    assert "Could not remove short write from the append-only file." in fixture.log
    fixture.files.heal()
    fixture.advance(1.1)
    assert read_raw(folder, "appendonly.aof.1.incr.aof") == expected


@pytest.mark.parametrize(
    ("operation", "text"),
    [
        (
            "write",
            "Can't recover from AOF write error when the AOF fsync policy is 'always'. Exiting...",
        ),
        (
            "fdatasync",
            "fsync error when the AOF fsync policy is 'always': Input/output error. Exiting...",
        ),
    ],
)
def test_appendfsync_always_exits_on_a_disk_error(
    fixture: LoggedNode, operation: str, text: str
) -> None:
    assert fixture.client("CONFIG", "SET", "appendfsync", "always") == OK
    fixture.files.fail(operation, errno.EIO)
    with pytest.raises(Ended):
        fixture.batch("SET a 1")
    assert text in fixture.log


def test_a_full_disk_refuses_an_import_but_not_a_master(fixture: LoggedNode) -> None:
    fixture.files.fail("write", errno.ENOSPC)
    fixture.batch("SET a 1")
    session = fixture.client.session
    command = fixture.node.engine.table.commands[b"set"]
    session.from_master = True
    assert fixture.aof.guard(session, command, [b"SET", b"a", b"2"]) is None
    session.set_gate(GATE_IMPORT, True)
    refusal = fixture.aof.guard(session, command, [b"SET", b"a", b"2"])
    assert getattr(refusal, "text", b"").startswith(b"MISCONF")


def test_a_sync_that_fails_refuses_writes_until_one_succeeds(fixture: LoggedNode) -> None:
    fixture.node.clock.ns += 1_100_000_000
    fixture.batch("SET a 1")
    fixture.files.fail("fdatasync", errno.EIO)
    fixture.sync()
    assert fixture.batch("SET a 2", "GET a") == [IO_ERROR, b"1"]
    fixture.node.advance(1.1)
    fixture.sync()
    assert fixture.log.count("Fail to fsync the AOF file: Input/output error") == 1
    fixture.files.heal()
    fixture.node.advance(1.1)
    fixture.sync()
    assert fixture.batch("SET a 2") == [OK]
    assert not fixture.aof.needs_rewrite


def write_without_copy(fixture: LoggedNode, request: str) -> None:
    """Write something that only a rewrite can restore after a failed sync."""
    fixture.batch("CONFIG SET appendfsync no", request)
    fixture.batch("CONFIG SET appendfsync everysec")


def test_the_rewrite_after_a_failed_sync_is_repeated_if_it_fails(fixture: LoggedNode) -> None:
    """Otherwise nothing would ever count as durable again."""
    write_without_copy(fixture, "SET a 1")
    fixture.files.fail("fdatasync", errno.EIO)
    assert not fixture.writer.make_durable()
    fixture.files.heal()
    fixture.advance(1.1)
    fixture.advance(0.1)
    assert fixture.busy()
    fixture.files.fail("rename", errno.EIO)
    fixture.settle()
    assert not fixture.rewrites.last_ok
    assert not fixture.writer.make_durable()
    fixture.files.heal()
    fixture.advance(0.1)
    assert fixture.busy()
    fixture.settle()
    assert fixture.writer.make_durable()


def test_a_disk_that_works_again_ends_the_delay_after_failed_rewrites(fixture: LoggedNode) -> None:
    write_without_copy(fixture, "SET a 1")
    fixture.files.fail("fdatasync", errno.EIO)
    assert not fixture.writer.make_durable()
    fixture.rewrites.failures = 3
    fixture.aof.schedule()
    fixture.advance(0.1)
    assert not fixture.busy()
    fixture.files.heal()
    fixture.advance(1.1)
    fixture.advance(0.1)
    assert fixture.busy()
    fixture.settle()
    assert fixture.writer.make_durable()


@pytest.mark.parametrize("is_synchronous", [False, True])
def test_a_sync_that_fails_as_a_rewrite_begins_confirms_nothing(
    fixture: LoggedNode, is_synchronous: bool
) -> None:
    """WAITAOF, and the only member of an in-sync set, reply when the changes are durable."""
    write_without_copy(fixture, "SET a 1")
    fixture.node.config.adopt("sync-replication", is_synchronous)
    fixture.aof.configure()
    fixture.files.fail("fdatasync", errno.EIO, times=1)
    assert fixture.client("BGREWRITEAOF") == STARTED
    assert not fixture.aof.writer.make_durable()


def test_waitaof_waits_for_a_new_rewrite_after_a_failed_sync(fixture: LoggedNode) -> None:
    """WAITAOF does not trust the next sync, since the kernel may have dropped the data silently.

    A rewrite that began before the failure does not help either.
    """
    fixture.advance(1.1)
    fixture.batch("SET a 1")
    fixture.client.send("WAITAOF", 1, 0, 0)
    assert not fixture.client.has_input()
    fixture.sync()
    assert fixture.client.read() == [1, 0]
    assert fixture.client("BGREWRITEAOF") == STARTED
    fixture.sync()
    write_without_copy(fixture, "SET a 2")
    fixture.node.advance(1.1)
    fixture.files.fail("fdatasync", errno.EIO)
    fixture.sync()
    fixture.files.heal()
    fixture.node.advance(1.1)
    fixture.sync()
    fixture.settle()
    fixture.client.send("WAITAOF", 1, 0, 0)
    assert not fixture.client.has_input()
    assert fixture.aof.needs_rewrite
    fixture.advance(1.1)
    assert not fixture.client.has_input()
    assert fixture.busy()
    fixture.settle()
    assert fixture.client.read() == [1, 0]
    fixture.batch("SET a 4")
    fixture.client.send("WAITAOF", 1, 0, 0)
    assert not fixture.client.has_input()
    fixture.advance(1.1)
    assert fixture.client.read() == [1, 0]


def test_disabling_the_aof_fails_a_pending_waitaof(fixture: LoggedNode) -> None:
    """The error is also the reply if the last changes have been synced meanwhile."""
    fixture.batch("SET a 1")
    fixture.client.send("WAITAOF", 1, 0, 0)
    assert not fixture.client.has_input()
    other = fixture.node.connect()
    assert other("CONFIG", "SET", "appendonly", "no") == OK
    text = b"ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."
    assert fixture.client.read() == Error(text)
    counts = fixture.node.info("commandstats", "errorstats")
    assert counts["errorstat_ERR"] == "count=1"
    assert counts["cmdstat_waitaof"].startswith("calls=1,")
    assert counts["cmdstat_waitaof"].endswith(",rejected_calls=0,failed_calls=0")


def test_the_log_is_loaded_on_request(fixture: LoggedNode) -> None:
    fixture.batch("SET a 1", "RPUSH b x")
    assert fixture.client("BGREWRITEAOF") == STARTED
    fixture.settle()
    fixture.batch("RPUSH b y")
    digest = fixture.digest()
    fixture.client("INCR", "a")  # still in the buffer
    fixture.node.keyspace.databases[0].delete(b"b")
    assert fixture.client("DEBUG", "LOADAOF") == OK
    assert fixture.client("GET", "a") == b"2"
    assert fixture.client("LRANGE", "b", 0, -1) == [b"x", b"y"]
    assert fixture.batch("SET a 1") == [OK]
    assert fixture.digest() == digest
    fixture.close()
    assert reload_digest() == digest


def test_a_log_that_is_disabled_is_loaded_on_request(fixture: LoggedNode) -> None:
    fixture.batch("SET a 1", "CONFIG SET appendonly no", "SET b 1")
    assert fixture.client("DEBUG", "LOADAOF") == OK
    assert fixture.client("KEYS", "*") == [b"a"]


def test_loadaof_without_a_file_fails_and_keeps_the_data(folder: Path) -> None:
    """The data are not deleted, unlike in Redis."""
    fixture = LoggedNode("--appendonly", "no")
    fixture.client("SET", "a", 1)
    refusal = Error(b"ERR Error trying to load the AOF files, check server logs.")
    assert fixture.client("DEBUG", "LOADAOF") == refusal
    assert fixture.client("GET", "a") == b"1"
    fixture.close()


def test_aof_flush_sleep_delays_only_writes(fixture: LoggedNode) -> None:
    clock = fixture.node.clock
    assert fixture.batch("DEBUG AOF-FLUSH-SLEEP 2000") == [OK]
    began = clock.ns
    fixture.batch("GET a")
    assert clock.ns == began
    fixture.batch("SET a 1")
    assert clock.ns == began + 2_000_000
    assert fixture.batch("DEBUG AOF-FLUSH-SLEEP 0", "SET a 2") == [OK, OK]
    assert clock.ns == began + 2_000_000


def test_nothing_is_rewritten_while_the_log_cannot_be_written(
    fixture: LoggedNode, folder: Path
) -> None:
    fixture.files.fail("write", errno.ENOSPC)
    fixture.batch("INCR n")
    assert isinstance(fixture.client("BGREWRITEAOF"), Error)
    fixture.files.heal()
    fixture.node.advance(1.1)
    assert fixture.client("BGREWRITEAOF") == STARTED
    fixture.settle()
    digest = fixture.digest()
    fixture.close()
    assert reload_digest() == digest


# Rewriting.


@pytest.mark.parametrize("preamble", ["yes", "no"])
def test_writes_during_a_rewrite_go_to_the_new_incr_file(folder: Path, preamble: str) -> None:
    made = LoggedNode("--aof-use-rdb-preamble", preamble)
    made.batch("SET a 1", "RPUSH l a b c", "INCR n")
    assert made.client("BGREWRITEAOF") == STARTED
    assert made.node.info("persistence")["aof_rewrite_in_progress"] == "1"
    assert made.client("BGREWRITEAOF") == Error(
        b"ERR Background append only file rewriting already in progress"
    )
    made.batch("INCR n", "SELECT 1", "SET b 2")
    made.settle()
    suffix = "rdb" if preamble == "yes" else "aof"
    assert names(folder) == [
        f"appendonly.aof.2.base.{suffix}",
        "appendonly.aof.2.incr.aof",
        "appendonly.aof.manifest",
    ]
    assert content(folder, "appendonly.aof.2.incr.aof") == b"".join(
        [wire("SELECT", "0"), wire("INCR", "n"), wire("SELECT", "1"), wire("SET", "b", "2")]
    )
    made.batch("INCR n")
    digest = made.digest()
    fields = made.node.info("persistence")
    base = read_raw(folder, f"appendonly.aof.2.base.{suffix}")
    incr = read_raw(folder, "appendonly.aof.2.incr.aof")
    assert fields["aof_current_size"] == str(len(base) + len(incr))
    assert fields["aof_last_bgrewrite_status"] == "ok"
    assert fields["aof_rewrites"] == "1"
    made.close()
    assert reload_digest() == digest
    assert not [path for path in folder.iterdir() if path.name.startswith("temp-")]


def test_failed_rewrite_loses_no_data(fixture: LoggedNode, folder: Path) -> None:
    fixture.batch("SET a 1")
    assert fixture.client("BGREWRITEAOF") == STARTED
    fixture.snapshots.fail()
    fixture.batch("SET b 2")
    fixture.settle()
    assert names(folder) == [
        "appendonly.aof.1.base.rdb",
        "appendonly.aof.1.incr.aof",
        "appendonly.aof.2.incr.aof",
        "appendonly.aof.manifest",
    ]
    assert fixture.node.info("persistence")["aof_last_bgrewrite_status"] == "err"
    digest = fixture.digest()
    fixture.close()
    assert reload_digest() == digest


@pytest.mark.parametrize(
    ("operation", "at"),
    [("create", 1), ("fsync", 1), ("rename", 1), ("sync_folder", 1)],
)
def test_early_rewrite_failure_loses_no_data(
    fixture: LoggedNode, folder: Path, operation: str, at: int
) -> None:
    fixture.batch("SET a 1")
    fixture.files.fail("edit", errno.EROFS)
    fixture.files.fail(operation, errno.EROFS, at)
    assert fixture.client("BGREWRITEAOF") == Error(
        b"ERR Can't execute an AOF background rewriting. Please check the server logs for more "
        b"information."
    )
    assert not fixture.busy()
    fixture.files.heal()
    fixture.batch("SET b 2")
    assert fixture.client("BGREWRITEAOF") == STARTED
    fixture.settle()
    fixture.batch("SET c 3")
    digest = fixture.digest()
    fixture.close()
    assert reload_digest() == digest


@pytest.mark.slow
@pytest.mark.parametrize("operation", ["rename", "create_new", "fsync", "sync_folder"])
def test_late_rewrite_failure_loses_no_data(
    fixture: LoggedNode, folder: Path, operation: str
) -> None:
    fixture.batch("SET a 1")
    assert fixture.client("BGREWRITEAOF") == STARTED
    fixture.batch("SET b 2")
    fixture.files.fail("edit", errno.EROFS)
    fixture.files.fail(operation, errno.EROFS)
    fixture.settle()
    assert not fixture.rewrites.last_ok
    fixture.files.heal()
    if operation != "sync_folder":
        assert "appendonly.aof.2.base.rdb" not in names(folder)
    fixture.batch("SET c 3")
    digest = fixture.digest()
    fixture.close()
    assert reload_digest() == digest


def test_automatic_rewrite_starts_at_the_size_threshold(folder: Path) -> None:
    made = LoggedNode("--auto-aof-rewrite-min-size", "1000", "--auto-aof-rewrite-percentage", "100")
    made.batch(*["SET key value"] * 20)
    made.node.advance(0.1)
    assert not made.busy()
    made.batch(*["SET key value"] * 20)
    made.node.advance(0.1)
    assert made.busy()
    assert "Starting automatic rewriting of AOF on " in made.log
    made.settle()
    assert made.rewrites.base_size < 1000
    made.close()


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["pause", "overwrites"])
def test_automatic_rewrite_waits_for_the_end_of_mass_insertion(folder: Path, ending: str) -> None:
    made = LoggedNode("--auto-aof-rewrite-min-size", "1000", "--appendfsync", "no")
    value = "x" * MIN_GROWTH_BYTES
    for number in range(3):
        made.batch(f"SET key:{number} {value}")
        made.node.advance(1)
        assert not made.busy()
    assert made.node.info("persistence")["aof_rewrite_scheduled"] == "1"
    if ending == "overwrites":
        made.batch(*[f"SET key:0 {value}"] * 4)
    made.node.advance(2 if ending == "pause" else 0.1)
    made.settle()
    info = made.node.info("persistence")
    assert (info["aof_rewrites"], info["aof_rewrite_scheduled"]) == ("1", "0")
    made.close()


def test_failing_rewrites_become_rare(fixture: LoggedNode) -> None:
    for _ in range(3):
        fixture.aof.needs_rewrite = True
        fixture.node.advance(0.1)
        fixture.snapshots.fail()
        fixture.settle()
    fixture.aof.needs_rewrite = True
    fixture.node.advance(0.1)
    assert not fixture.busy()
    assert "will retry in 1 minutes" in fixture.log
    fixture.node.advance(30)
    assert not fixture.busy()
    fixture.node.advance(31)
    assert fixture.busy()
    fixture.settle()
    assert fixture.rewrites.failures == 0


def test_a_rewrite_waits_for_a_snapshot_and_for_the_end_of_a_transaction(
    fixture: LoggedNode,
) -> None:
    assert fixture.client("BGSAVE") == Simple(b"Background saving started")
    assert fixture.client("BGREWRITEAOF") == SCHEDULED
    assert fixture.node.info("persistence")["aof_rewrite_scheduled"] == "1"
    fixture.settle()
    fixture.node.advance(0.1)
    assert fixture.scheduler.kind == "aof"
    fixture.settle()
    assert fixture.batch("MULTI", "INCR n", "BGREWRITEAOF", "INCR n", "EXEC")[-1] == [
        *(1, SCHEDULED, 2)
    ]
    fixture.node.advance(0.1)
    fixture.settle()
    digest = fixture.digest()
    fixture.close()
    assert reload_digest() == digest


# Turning it on and off.


def test_toggling_appendonly_at_runtime(folder: Path) -> None:
    made = LoggedNode("--appendonly", "no")
    assert made.state() == OFF
    made.batch("SET a 1", "INCR n")
    assert not (folder / "appendonlydir").exists()
    assert made.client("CONFIG", "SET", "appendonly", "yes") == OK
    assert made.state() == WAIT_REWRITE
    made.batch("INCR n")
    assert made.node.info("persistence")["aof_pending_rewrite"] == "1"
    with pytest.raises(ShutdownRefused):
        made.server.shut_down(ShutdownRequest())
    made.settle()
    assert made.state() == ON
    assert names(folder) == [
        "appendonly.aof.1.base.rdb",
        "appendonly.aof.1.incr.aof",
        "appendonly.aof.manifest",
    ]
    made.batch("INCR n")
    assert made.client("CONFIG", "SET", "appendonly", "no") == OK
    assert made.state() == OFF
    made.batch("INCR n")
    assert made.client("GET", "n") == b"4"
    with pytest.raises(OutdatedLog):
        again()
    assert made.client("CONFIG", "SET", "appendonly", "yes") == OK
    made.settle()
    digest = made.digest()
    made.close()
    assert reload_digest() == digest


def test_disabling_the_aof_during_a_rewrite_loses_no_data(folder: Path) -> None:
    made = LoggedNode()
    made.batch("INCR n")
    assert made.client("BGREWRITEAOF") == STARTED
    made.batch("INCR n")
    assert made.client("CONFIG", "SET", "appendonly", "no") == OK
    assert not made.busy()
    digest = made.digest()
    made.close()
    assert reload_digest() == digest


def test_enabling_the_aof_in_a_transaction_loses_no_data(folder: Path) -> None:
    made = LoggedNode("--appendonly", "no")
    made.batch("MULTI", "INCR n", "CONFIG SET appendonly yes", "INCR n", "EXEC")
    assert made.aof.needs_rewrite
    made.batch("INCR n")
    made.node.advance(0.1)
    made.batch("INCR n")
    made.settle()
    assert made.state() == ON
    made.close()
    other = again()
    assert other.client("GET", "n") == b"4"
    other.close()


def test_enabling_the_aof_fails_on_a_read_only_disk(folder: Path) -> None:
    made = LoggedNode("--appendonly", "no")
    made.files.fail("create", errno.EROFS)
    reply = made.client("CONFIG", "SET", "appendonly", "yes")
    assert isinstance(reply, Error)
    assert reply.text.endswith(b"Unable to turn on AOF. Check server logs.")
    assert made.state() == OFF
    assert made.client("CONFIG", "GET", "appendonly") == [b"appendonly", b"no"]
    made.files.heal()
    assert made.batch("SET a 1") == [OK]
    made.close()


def test_a_log_that_a_resync_has_stopped_is_started_until_that_succeeds(folder: Path) -> None:
    """Otherwise the replica would go on without a log, and restart with its data from before."""
    made = LoggedNode()
    made.rewrites.stop()
    made.files.fail("create", errno.ENOSPC)
    assert not made.rewrites.start()
    made.files.heal()
    made.advance(0.2)
    made.settle()
    assert made.state() == ON
    made.close()


def test_a_first_base_that_fails_is_tried_again(folder: Path) -> None:
    made = LoggedNode("--appendonly", "no")
    assert made.client("CONFIG", "SET", "appendonly", "yes") == OK
    made.snapshots.fail()
    made.batch("INCR n")
    made.settle()
    assert made.state() == WAIT_REWRITE
    made.node.advance(0.1)
    made.batch("INCR n")
    made.settle()
    assert made.state() == ON
    made.close()
    other = again()
    assert other.client("GET", "n") == b"2"
    other.close()


def test_a_torn_file_may_be_followed_by_the_empty_file_of_a_rewrite(folder: Path) -> None:
    put_log(folder, ("i", wire("SET", "a", "1") + wire("SET", "b", "2")[:-3]), ("i", b""))
    try:
        node = again()
    except LoadFailed:
        pytest.fail("the node does not start")
    assert node.batch("EXISTS a b", "SET c 3") == [1, OK]
    digest = node.digest()
    node.close()
    assert reload_digest() == digest
