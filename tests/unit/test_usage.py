"""The memory that a process uses."""

from __future__ import annotations

import ctypes
import mmap
import sys
from pathlib import Path

import pytest
import trio

from sentrio import programs
from sentrio.node.system.usage import find_code, release_code


def measure_files() -> int:
    """Return how much memory of this process is pages of files, in kilobytes."""
    rows = Path("/proc/self/status").read_text().splitlines()
    return next(int(row.split()[1]) for row in rows if row.startswith("RssFile"))


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_code_is_released() -> None:
    before = measure_files()
    release_code(set(find_code()))
    assert measure_files() < before - 1000


def test_memory_in_the_place_of_former_code_is_kept() -> None:
    with mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE) as page:
        page[0] = 1
        start = ctypes.addressof(ctypes.c_char.from_buffer(page))
        release_code({b"%x-%x r-xp 00000000 00:01 1 /lib/gone.so\n" % (start, start + len(page))})
        assert page[0] == 1


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.parametrize("is_small", [True, False], ids=["small", "large"])
async def test_a_settled_server_is_not_stopped(
    is_small: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A small one serves clients during the search for code, and a large one does not search."""
    turns = 0
    released: list[int] = []
    monkeypatch.setattr(programs, "STARTUP_PHASE_SECONDS", 0)
    monkeypatch.setattr(programs, "resident_memory", lambda: 30 << (20 if is_small else 30))
    monkeypatch.setattr(programs, "release_memory", lambda: released.append(turns))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(programs.release_startup_memory)
        while nursery.child_tasks:
            turns += 1
            await trio.lowlevel.checkpoint()
    assert len(released) == is_small
    assert all(turn > 10 for turn in released)
