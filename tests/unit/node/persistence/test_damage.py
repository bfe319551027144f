"""A server finds damage to its files at start, and tells it from a torn tail."""

from __future__ import annotations

import errno
import re
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from sentrio.node.persistence.aof_checksums import seal_batch
from sentrio.node.persistence.loading import READ_CHUNK_BYTES
from sentrio.node.server.server import LoadFailed, ShutdownRequest
from tests.support.clients.wire import OK
from tests.support.engine.faulty import FaultyFiles
from tests.unit.node.persistence.logged import STARTED, Ended, LoggedNode, wire

FIRST_INCR = "appendonlydir/appendonly.aof.1.incr.aof"
INCR = "appendonlydir/appendonly.aof.2.incr.aof"
MANIFEST = "appendonlydir/appendonly.aof.manifest"
LENGTHS = "appendonlydir/appendonly.aof.synced"
ALL = [b"1", b"2", b"3"]
ACCEPT = ("--accept-damaged-files", "yes")
SELECT = wire("SELECT", "0")


def write_log(preamble: str = "yes", *, shuts_down: bool = False) -> None:
    """Write a log with the key a in its base, and b and c in one synced batch each."""
    made = LoggedNode("--appendfsync", "always", "--aof-use-rdb-preamble", preamble)
    made.batch("SET a 1")
    assert made.client("BGREWRITEAOF") == STARTED
    made.settle()
    made.batch("SET b 2")
    made.batch("SET c 3")
    if shuts_down:
        made.rewrites.finish(ShutdownRequest())
    made.close()


def load(*options: str) -> tuple[object, str]:
    """Return the three keys' values, or None if the server does not start, and its log."""
    Path("log").unlink(missing_ok=True)
    made = LoggedNode(*options, load=False)
    try:
        made.load()
    except LoadFailed:
        return None, made.log
    else:
        values = [made.client("GET", key) for key in "abc"]
        return [value if isinstance(value, bytes) else None for value in values], made.log
    finally:
        made.close()


def change(path: Path, edit: Callable[[bytes], bytes]) -> None:
    path.write_bytes(edit(path.read_bytes()))


def flip_c(content: bytes) -> bytes:
    return content.replace(b"\r\n3\r\n", b"\r\n7\r\n")


def cut_last_batch(content: bytes) -> bytes:
    return content[: content.rindex(b"#CRC:")]


DAMAGES: dict[str, Callable[[bytes], bytes]] = {
    "a flipped bit": flip_c,
    "a flipped bit before zeros": lambda content: flip_c(content) + bytes(100),
    "a flipped bit before Redis's commands": lambda content: flip_c(content) + SELECT,
    "a missing batch": cut_last_batch,
    "a missing end": lambda content: content[:-3],
    "zeros for synced data": lambda content: content[:-9] + bytes(9),
}


@pytest.mark.slow
@pytest.mark.parametrize("damage", DAMAGES)
def test_a_lone_server_starts_with_less_data_only_on_request(folder: Path, damage: str) -> None:
    write_log()
    offset = len(cut_last_batch((folder / INCR).read_bytes()))
    change(folder / INCR, DAMAGES[damage])
    damaged = (folder / INCR).read_bytes()
    for _ in range(2):
        values, log = load()
        assert values is None
        assert f"{INCR} is damaged at offset {offset}: " in log
        assert "--accept-damaged-files yes" in log
    assert load(*ACCEPT)[0] == load()[0] == [b"1", b"2", None]
    assert [path.read_bytes() for path in folder.glob(f"{INCR}.damaged-*")] == [damaged]


def test_accepting_damage_is_not_written_to_the_config_file(folder: Path) -> None:
    made = LoggedNode(*ACCEPT)
    assert not made.server.config.boolean("accept-damaged-files")
    made.close()


@pytest.mark.slow
@pytest.mark.parametrize("zeros", [0, 512])
@pytest.mark.parametrize("length", [0, 3, 30, -1])
def test_a_torn_tail_is_truncated(folder: Path, length: int, zeros: int) -> None:
    write_log()
    whole = (folder / INCR).read_bytes()
    change(folder / INCR, lambda _: whole + seal_batch(wire("DEL", "a"))[:length] + bytes(zeros))
    assert load()[0] == ALL
    assert (folder / INCR).read_bytes() == whole


@pytest.mark.slow
@pytest.mark.parametrize("preamble", ["yes", "no"])
@pytest.mark.parametrize("kept", [0, 0.5, None])
def test_a_truncated_or_missing_base_is_damage(
    folder: Path, preamble: str, kept: float | None
) -> None:
    write_log(preamble)
    (base,) = folder.glob("appendonlydir/*.2.base.*")
    if kept is None:
        base.unlink()
    else:
        change(base, lambda content: content[: int(len(content) * kept)])
    values, log = load()
    assert values is None
    assert f"{base.name} is damaged" in log
    assert load(*ACCEPT)[0] == [None, None, None]


@pytest.mark.parametrize(
    "edit",
    [
        lambda content: content.replace(b"REDIS0009", b"REDIS0001").replace(b"a\xc0\1", b"a\xc0\5"),
        lambda content: content[:-8].replace(b"a\xc0\1", b"a\xc0\5") + bytes(8),
    ],
    ids=["version", "checksum"],
)
def test_damage_cannot_switch_off_the_checksum_of_a_snapshot(
    folder: Path, edit: Callable[[bytes], bytes]
) -> None:
    made = LoggedNode("--appendonly", "no")
    assert made.batch("SET a 1", "SAVE") == [OK, OK]
    made.close()
    change(folder / "dump.rdb", edit)
    values, log = load("--appendonly", "no")
    assert values is None
    assert "Wrong RDB checksum" in log
    assert load("--appendonly", "no", *ACCEPT)[0] == [None, None, None]
    assert len(list(folder.glob("dump.rdb.damaged-*"))) == 1


@pytest.mark.parametrize("checksum", ["yes", "no"])
def test_a_snapshot_that_does_not_suit_the_settings_is_not_set_aside(
    folder: Path, checksum: str
) -> None:
    options = ("--appendonly", "no", "--rdbchecksum", checksum)
    made = LoggedNode(*options)
    assert made.batch("SELECT 5", "SET a 1", "SAVE") == [OK, OK, OK]
    made.close()
    values, log = load(*options, "--databases", "2", *ACCEPT)
    assert values is None
    assert "is damaged" not in log


@pytest.mark.slow
@pytest.mark.parametrize("name", [MANIFEST, LENGTHS])
@pytest.mark.parametrize("damage", ["flip", "cut", "empty", "lose"])
def test_the_manifest_and_its_copy_repair_each_other(folder: Path, name: str, damage: str) -> None:
    write_log()
    path = folder / name
    whole = path.read_bytes()
    path.unlink()
    if damage != "lose":
        kept = {"flip": len(whole), "cut": whole.rindex(b"file "), "empty": 0}[damage]
        path.write_bytes(whole.replace(b"2.incr", b"3.incr")[:kept])
    assert load()[0] == ALL
    # Each start records its own run ID, and so another checksum.
    of_run = re.compile(rb"# (covers|checksum) .*")
    assert of_run.sub(b"", path.read_bytes()) == of_run.sub(b"", whole)


def test_a_log_that_has_lost_its_only_manifest_is_not_overwritten(folder: Path) -> None:
    write_log()
    for name in (MANIFEST, LENGTHS):
        (folder / name).unlink()
    values, log = load()
    assert values is None
    assert f"{MANIFEST} is damaged" in log


def enable_log_and_crash(monkeypatch: pytest.MonkeyPatch, made: LoggedNode, name: str) -> None:
    """Enable the log, set b during its rewrite, and crash once the files up to ``name`` exist."""
    rename = FaultyFiles.rename

    def rename_and_crash(files: FaultyFiles, old: str, new: str) -> None:
        rename(files, old, new)
        if new.endswith(name) and Path(FIRST_INCR).exists():
            raise Ended

    made.batch("CONFIG SET appendonly yes", "SET b 2")
    with closing(made), monkeypatch.context() as patch:
        patch.setattr(FaultyFiles, "rename", rename_and_crash)
        with pytest.raises(Ended):
            made.settle()


@pytest.mark.slow
@pytest.mark.parametrize("has_base", [False, True])
def test_a_crash_while_the_log_is_enabled_leaves_the_previous_one(
    folder: Path, monkeypatch: pytest.MonkeyPatch, has_base: bool
) -> None:
    made = LoggedNode("--appendonly", "no")
    made.batch("SET a 1")
    if has_base:
        made.batch("BGREWRITEAOF")
        made.settle()
    enable_log_and_crash(monkeypatch, made, FIRST_INCR)
    assert load("--appendonly", "no")[0] == [None, None, None]
    for _ in range(2):  # the second start would replay a file that the first has adopted
        # The previous log lacks the write that came after it.
        options = ("--accept-damaged-files", "yes") if has_base else ()
        assert load(*options)[0] == [b"1" if has_base else None, None, None]


@pytest.mark.slow
def test_the_loss_of_a_first_manifest_is_noticed(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    enable_log_and_crash(monkeypatch, LoggedNode("--appendonly", "no"), MANIFEST)
    (folder / MANIFEST).unlink()
    assert load()[0] is None


@pytest.mark.parametrize("appended", [0, 1, 20])
def test_a_batch_that_another_program_has_cut_is_loaded(folder: Path, appended: int) -> None:
    write_log()
    torn = seal_batch(wire("SET", "b", "4") + wire("SET", "b", "5" * 100))
    tail = (SELECT + wire("SET", "c", "6")) * appended
    change(folder / INCR, lambda content: content + torn[: torn.rindex(b"*3")] + tail)
    expected = [b"1", b"4", b"6" if appended else b"3"]
    values, log = load()
    assert values == expected
    assert "probably by Redis or redis-check-aof" in log
    made = LoggedNode()
    made.batch("SET d 1")
    made.close()
    assert load()[0] == expected


@pytest.mark.parametrize("shuts_down", [False, True])
def test_the_copy_of_a_running_server_may_lack_its_last_writes(
    folder: Path, shuts_down: bool
) -> None:
    write_log(shuts_down=shuts_down)
    (folder / "appendonlydir").rename(folder / "original")
    shutil.copytree(folder / "original", folder / "appendonlydir")
    change(folder / INCR, cut_last_batch)
    assert load()[0] == (None if shuts_down else [b"1", b"2", None])


@pytest.mark.parametrize("is_readable", [True, False])
def test_a_read_error_within_a_file_leaves_the_position_unknown(
    folder: Path, is_readable: bool
) -> None:
    """The offset of an earlier file would deny the commands that have been executed since."""
    write_log()
    change(folder / INCR, lambda content: content + seal_batch(b"#REPL:%b:100\r\n" % (b"a" * 40)))
    made = LoggedNode()
    assert made.client("BGREWRITEAOF") == STARTED
    made.files.fail("rename", errno.EIO)  # The rewrite fails, and leaves two incremental files.
    made.settle()
    for _ in range(20):
        made.batch("INCR count", f"SET filler {'x' * READ_CHUNK_BYTES}")
    made.close()

    made = LoggedNode(*ACCEPT, load=False)
    positions: list[int] = []
    made.opening.on_position.append(lambda at: positions.append(at.lineage[0].offset))
    if not is_readable:
        made.files.fail("read", errno.EIO, at=20, times=1)
    made.load()
    count = made.client("GET", "count")
    made.close()
    assert isinstance(count, bytes)
    assert (int(count) == 20) == bool(positions) == is_readable


def test_a_replica_sets_damaged_files_aside_by_itself(folder: Path) -> None:
    write_log()
    change(folder / INCR, flip_c)
    values, log = load("--replicaof", "127.0.0.1", "1")
    assert values == [b"1", b"2", None]
    assert f"{INCR} has been set aside" in log
