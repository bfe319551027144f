"""A restart does not append behind data that a failed fsync has kept from the disk."""

from __future__ import annotations

import errno
import os
from collections import defaultdict
from contextlib import closing
from pathlib import Path

import pytest

from sentrio.node.persistence import aof_unsynced
from sentrio.node.server.server import LoadFailed, ShutdownRequest
from tests.support.engine.faulty import FaultyFiles
from tests.unit.node.persistence.logged import LoggedNode

FIRST = "appendonlydir/appendonly.aof.1.incr.aof"


@pytest.fixture
def rewritten(folder: Path, monkeypatch: pytest.MonkeyPatch) -> dict[int, set[int]]:
    """The offsets of the bytes that have been overwritten, by inode."""
    offsets: dict[int, set[int]] = defaultdict(set)
    overwrite = FaultyFiles.overwrite

    def note(files: FaultyFiles, descriptor: int, data: bytes, place: int) -> None:
        overwrite(files, descriptor, data, place)
        offsets[os.fstat(descriptor).st_ino].update(range(place, place + len(data)))

    monkeypatch.setattr(FaultyFiles, "overwrite", note)
    monkeypatch.setattr(aof_unsynced, "CHUNK_BYTES", 100)
    return offsets


def fail_a_sync(*, begins_rewrite: bool = False) -> set[int]:
    """Kill a node after a failed fsync, and return the offsets that the kernel has given up on."""
    with closing(LoggedNode("--appendfsync", "no")) as node:
        node.batch("SET before 1")
        node.writer.sync_now()
        start = Path(FIRST).stat().st_size
        node.batch(f"SET doubtful {'x' * 1000}")
        node.files.fail("fdatasync", errno.EIO, times=1)
        if begins_rewrite:
            node.batch("CONFIG SET rdb-key-save-delay 100000000", "BGREWRITEAOF")
        else:
            node.writer.sync_now()
        return set(range(start, Path(FIRST).stat().st_size))


@pytest.mark.parametrize("begins_rewrite", [False, True])
def test_writes_after_the_restart_survive_a_power_cut(
    rewritten: dict[int, set[int]], begins_rewrite: bool
) -> None:
    doubtful = fail_a_sync(begins_rewrite=begins_rewrite)
    path = Path(FIRST)
    rewritten.clear()
    with closing(LoggedNode()) as node:
        node.batch("SET after 1")
        node.writer.sync_now()
    content = bytearray(path.read_bytes())
    for offset in doubtful - rewritten[path.stat().st_ino]:
        content[offset] = 0
    path.write_bytes(content)
    with closing(LoggedNode()) as node:
        assert node.batch("EXISTS before after") == [2]


def test_only_the_unsynced_part_is_written_again(rewritten: dict[int, set[int]]) -> None:
    doubtful = fail_a_sync()
    for expected in (doubtful, set()):
        rewritten.clear()
        with closing(LoggedNode()) as node:
            assert rewritten[Path(FIRST).stat().st_ino] == expected
            node.server.finish_shutdown(ShutdownRequest(()))


@pytest.mark.parametrize("method", ["overwrite", "fdatasync"])
def test_a_start_that_cannot_write_that_part_leaves_it_to_the_next(
    rewritten: dict[int, set[int]], method: str
) -> None:
    doubtful = fail_a_sync()
    with closing(LoggedNode(load=False)) as node:
        node.files.fail(method, errno.EIO, times=1)
        with pytest.raises(LoadFailed):
            node.load()
        assert "Can't write the end of the append-only file" in node.log
    rewritten.clear()
    LoggedNode().close()
    assert rewritten[Path(FIRST).stat().st_ino] == doubtful
