"""The server's allocator: its blocks, its huge pages, and what it returns to the system."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from sentrio.testing import scale_timeout

PROGRAM = """
from sentrio.node.native import heap
from sentrio.node.system.usage import resident_memory
assert heap.install() and heap.install()
small = resident_memory()
for _ in range(3):
    data = [b"%d " % n * (n % 19 + 1) for n in range(500_000)]
    assert resident_memory() > small + 50_000_000
    assert all(value.startswith(b"%d " % n) for n, value in enumerate(data))
    del data
    while heap.release(False):
        pass
    assert resident_memory() < small + 20_000_000, (small, resident_memory())
"""


SMALL_PROGRAM = """
import os
from sentrio.node.native import heap

def is_huge(address):
    inside = False
    with open("/proc/self/smaps") as file:
        for line in file:
            words = line.split()
            if not words[0].endswith(":"):
                begin, end = [int(word, 16) for word in words[0].split("-")]
                inside = begin <= address < end
            elif inside and words[0] == "VmFlags:":
                return "hg" in words

older = [bytes(400) for _ in range(100_000)]
if not os.path.exists("/sys/kernel/mm/transparent_hugepage"):
    raise SystemExit(77)
heap.install()
del older
few = [bytes(400) for _ in range(20_000)]
assert not any(is_huge(id(value)) for value in few[::1000])
many = [bytes(400) for _ in range(100_000)]
assert is_huge(id(many[-1]))
# The kernel would fill a huge page again after a part of it has been released.
kept = many[-10_000]
del many
while heap.release(False):
    pass
assert not is_huge(id(kept))
many = [bytes(400) for _ in range(110_000)]
assert is_huge(id(kept))
"""

REUSING_PROGRAM = """
import mmap
from sentrio.node.native import heap

def measure_huge():
    with open("/proc/self/smaps_rollup") as file:
        return next(int(line.split()[1]) for line in file if line.startswith("AnonHugePages"))

def is_refilled():
    with mmap.mmap(-1, 64 << 20, mmap.MAP_PRIVATE) as area:
        area.madvise(mmap.MADV_NOHUGEPAGE)
        area[::1 << 20] = bytes(64)
        area.madvise(mmap.MADV_DONTNEED)
        area.madvise(mmap.MADV_HUGEPAGE)
        before = measure_huge()
        area[::1 << 20] = bytes(64)
        return measure_huge() > before + 50_000

if not hasattr(mmap, "MADV_HUGEPAGE") or not heap.install() or not is_refilled():
    raise SystemExit(77)
sizes = []
for _ in range(2):
    data = [bytes(400) for _ in range(200_000)]
    sizes.append(measure_huge())
    del data
    while heap.release(False):
        pass
if not is_refilled():
    raise SystemExit(77)  # the system has run out of them
assert sizes[1] > sizes[0] / 2, sizes
"""

RANDOM_PROGRAM = """
import os, random
from sentrio.node.native import heap

draws = random.Random(0)
blocks = {n: bytearray([n % 251 + 1]) * 100 for n in range(50)}  # of the previous allocator
assert heap.install()
empty = heap.measure()[0]
for step in range(6000):
    n, size = draws.randrange(1000), int(2 ** draws.uniform(0, 16 if step % 30 else 23))
    block, fill = blocks.setdefault(n, bytearray()), bytes([n % 251 + 1])
    assert block.count(fill) == len(block)
    assert not bytes(size).strip(bytes(1))
    del block[size:]
    block += fill * (size - len(block))
    if step % 3 == 0:
        del blocks[n]
    if step % 50 == 0:
        heap.release(True)
blocks = block = None
heap.release(True)
while heap.release(False):
    pass
active, unused, dirty, _, _ = heap.measure()
assert dirty == 0 and 0 <= unused <= active, heap.measure()
# With AddressSanitizer, the allocator keeps freed blocks in quarantine.
assert active < empty + 1_000_000 or "ASAN_OPTIONS" in os.environ, heap.measure()
"""


@pytest.mark.slow
@pytest.mark.needs_c
@pytest.mark.parametrize(
    "program",
    [PROGRAM, SMALL_PROGRAM, REUSING_PROGRAM, RANDOM_PROGRAM],
    ids=["objects", "small", "reused", "random"],
)
def test_allocation_and_freeing_workloads(program: str, tmp_path: Path) -> None:
    """Also after objects were freed, a small process has small pages, and a large one huge ones."""
    done = subprocess.run(
        [sys.executable, "-c", program],
        cwd=tmp_path,  # not in the checkout, whose modules would be imported
        capture_output=True,
        text=True,
        timeout=scale_timeout(100),
        check=False,
    )
    if done.returncode == 77:
        pytest.skip("no huge pages")
    assert done.returncode == 0, done.stderr
