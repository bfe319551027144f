"""Under `./run sanitize`, AddressSanitizer reports the misuse of our allocator's blocks."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

pytestmark = [
    pytest.mark.needs_c,
    pytest.mark.skipif("ASAN_OPTIONS" not in os.environ, reason="needs `./run sanitize`"),
]

PROGRAM = """
import sys
from ctypes import c_size_t, c_void_p, memset, pythonapi
from sentrio.node.native import heap

allocate, resize, free = pythonapi.PyMem_Malloc, pythonapi.PyMem_Realloc, pythonapi.PyMem_Free
allocate.argtypes, allocate.restype = [c_size_t], c_void_p
resize.argtypes, resize.restype = [c_void_p, c_size_t], c_void_p
free.argtypes = [c_void_p]
assert heap.install()
block, neighbour = allocate(4096), allocate(4096)
memset(block, 0, 4096)
print("correct so far", flush=True)
exec(sys.argv[1])
"""


@pytest.mark.parametrize(
    "misuse",
    [
        pytest.param("memset(block, 0, 4097)", id="overflow"),
        pytest.param("memset(allocate(100_000), 0, 100_001)", id="overflow of a large block"),
        pytest.param("free(block); allocate(4096); memset(block, 0, 1)", id="use after free"),
        pytest.param("resize(block, 4097); memset(block, 0, 1)", id="use after realloc"),
        pytest.param("free(block); free(block)", id="double free"),
    ],
)
def test_misuse_of_a_block_is_reported(misuse: str) -> None:
    done = subprocess.run(
        [sys.executable, "-P", "-c", PROGRAM, misuse], capture_output=True, text=True, check=False
    )
    assert done.stdout == "correct so far\n", done.stderr
    assert "AddressSanitizer: use-after-poison" in done.stderr
