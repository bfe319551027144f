"""Which file a node starts from, if it has a snapshot, a log, or both."""

from __future__ import annotations

import os
import shutil
from contextlib import closing
from pathlib import Path
from typing import Final

import pytest

from sentrio.node.server.server import LoadFailed
from sentrio.node.snapshot.scheduler import SnapshotScheduler
from tests.support.clients.wire import OK
from tests.unit.node.persistence.logged import LoggedNode, snapshot_of
from tests.unit.node.persistence.starts import read_order, read_refusal, run, start

OFF: Final = "CONFIG SET appendonly no"
WITHOUT_LOG: Final = ("--appendonly", "no", "--save", "3600 1")
MARKER: Final = "appendonlydir/appendonly.aof.outdated"

pytestmark = pytest.mark.usefixtures("folder")


@pytest.mark.parametrize("preamble", ["yes", "no"])
def test_a_snapshot_without_a_log_becomes_the_log(folder: Path, preamble: str) -> None:
    run("SET order paid", "SAVE", options=WITHOUT_LOG)
    saved = (folder / "dump.rdb").read_bytes()
    run("APPEND order ,sent", options=("--aof-use-rdb-preamble", preamble))
    assert (folder / "dump.rdb").read_bytes() == saved
    assert read_order() == b"paid,sent"


def test_the_log_is_created_even_if_its_rewrite_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    def start_and_fail(*arguments):
        job = start(*arguments)
        job.fail("the test has ended it")
        return job

    run("SET order paid", "SAVE", options=WITHOUT_LOG)
    start = SnapshotScheduler.start
    monkeypatch.setattr(SnapshotScheduler, "start", start_and_fail)
    run("APPEND order ,sent")
    assert read_order() == b"paid,sent"


def test_a_node_does_not_start_until_it_can_create_the_log() -> None:
    run("SET order paid", "SAVE", options=WITHOUT_LOG)
    with closing(LoggedNode(load=False)) as node:
        node.files.fill(0)
        with pytest.raises(LoadFailed):
            node.load()
    assert read_order() == b"paid"


def test_the_snapshot_of_a_node_with_a_log_restores_an_empty_folder(folder: Path) -> None:
    run("SET order paid", "SAVE")
    shutil.rmtree(folder / "appendonlydir")
    assert read_order() == b"paid"


def test_a_snapshot_does_not_hide_the_loss_of_a_later_log(folder: Path) -> None:
    run("SET order new", "SAVE", "SET order paid")
    for path in (folder / "appendonlydir").iterdir():
        if path.suffix != ".synced":
            path.unlink()
    assert "The log is missing" in read_refusal()


def test_the_log_wins_over_a_snapshot_with_a_later_file_time(folder: Path) -> None:
    run("SET order new", "SAVE", "SET order paid")
    os.utime(folder / "dump.rdb", (1 << 32, 1 << 32))
    assert read_order() == b"paid"


@pytest.mark.parametrize("options", [(), WITHOUT_LOG])
def test_a_log_that_has_missed_no_write_is_not_outdated(options: tuple[str, ...]) -> None:
    run("SET order paid")
    run(OFF, "GET order", "SAVE", options=options)
    assert read_order() == b"paid"


def test_a_snapshot_replaces_the_log_that_it_continues(folder: Path) -> None:
    run("SET order new", OFF, "SET order paid", "SAVE")
    run("APPEND order ,sent", "SAVE", options=WITHOUT_LOG)
    run("APPEND order ,returned")
    assert not (folder / MARKER).exists()
    assert read_order() == b"paid,sent,returned"


def test_a_log_that_was_written_once_becomes_outdated_too() -> None:
    run("SET order new", "BGREWRITEAOF", "SET order paid", "SAVE", options=WITHOUT_LOG)
    assert read_order() == b"paid"


def test_a_log_that_is_turned_on_again_wins() -> None:
    run(
        *("SET order new", OFF, "SET order paid", "SAVE"),
        *("CONFIG SET appendonly yes", "SET order sent"),
    )
    assert read_order() == b"sent"


def test_a_log_that_another_program_has_extended_wins(folder: Path) -> None:
    run("SET order new", OFF, "SET order paid", "SAVE")
    with (folder / "appendonlydir/appendonly.aof.1.incr.aof").open("ab") as file:
        file.write(b"*3\r\n$3\r\nSET\r\n$5\r\norder\r\n$4\r\nsent\r\n")
    assert read_order() == b"sent"


@pytest.mark.parametrize("earlier", ["SAVE", "PING"])
def test_an_outdated_log_is_loaded_only_if_the_loss_is_accepted(folder: Path, earlier: str) -> None:
    run("SET order none", earlier, "SET order new", OFF, "SET order paid")
    before = snapshot_of(folder)
    refusal = read_refusal()
    assert "is outdated" in refusal
    assert "remove that folder" in refusal
    assert snapshot_of(folder) == before
    assert read_order("--accept-damaged-files", "yes") == b"new"
    assert read_order() == b"new"


def test_a_damaged_marker_still_counts(folder: Path) -> None:
    run("SET order new", OFF, "SET order paid")
    (folder / MARKER).write_bytes(b"\0" * 20)
    assert "is outdated" in read_refusal()


def test_a_damaged_snapshot_does_not_replace_an_outdated_log(folder: Path) -> None:
    run("SET order new", OFF, "SET order paid", "SAVE")
    snapshot = folder / "dump.rdb"
    snapshot.write_bytes(snapshot.read_bytes().replace(b"paid", b"laid"))
    assert read_order("--accept-damaged-files", "yes") == b"new"


def test_a_full_disk_delays_the_marker_but_no_write(folder: Path) -> None:
    with start() as node:
        node.batch("SET order new")
        node.files.fill(0)
        assert node.batch(OFF, "SET order paid") == [OK, OK]
        node.files.heal()
        node.batch("PING")
    assert "is outdated" in read_refusal()


@pytest.mark.parametrize(
    ("removed", "order"), [(["appendonlydir"], b"paid"), (["dump.rdb", MARKER], b"new")]
)
def test_the_operator_chooses_if_each_file_has_writes_of_its_own(
    folder: Path, removed: list[str], order: bytes
) -> None:
    run("SET order new")
    run("SET order paid", "SAVE", options=WITHOUT_LOG)
    assert f"move {' and '.join(str(folder / name) for name in removed)} away" in read_refusal()
    for name in removed:
        (folder / name).rename(folder / f"removed-{Path(name).name}")
    assert read_order() == order
