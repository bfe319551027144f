"""The process's allocator (native/heap.pyi), and its fallback without the C extensions.

Without the extensions, Python's own allocator is used, no object can be moved, and all sizes that
this module reports are 0.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple, TypeVar

from sentrio.node.system.compilation import USE_C

if USE_C:
    from sentrio.node.native import heap

K = TypeVar("K")
V = TypeVar("V")

_ALLOCATOR: Final = os.environ.get("PYTHONMALLOC", "")

# Defragmentation relies on the internal layout of bytes, bytearray, int, list and dict, which any
# Python version may change. Raise this limit once tests/*/test_defragmentation.py pass on the new
# version, both compiled and interpreted.
MAX_PYTHON_VERSION: Final = (3, 14)

CAN_MOVE: Final = (
    USE_C
    and sys.version_info[:2] <= MAX_PYTHON_VERSION
    and not sys.abiflags
    and not sys.flags.dev_mode
    and "debug" not in _ALLOCATOR
)
"""Whether data can be moved. Debug hooks and free-threaded builds keep a state per block."""

_is_child = False


class HeapUsage(NamedTuple):
    """The state of the allocator. Sizes are in bytes."""

    active: int  # the size of all slabs
    unused: int  # free blocks inside slabs; only defragmentation can return them to the system
    dirty: int  # free pages that are still resident
    hits: int  # the number of blocks that have been moved
    misses: int  # the number of blocks that have been visited, but not moved

    @property
    def allocated(self) -> int:
        """The size of the blocks in use, with their slabs' overhead."""
        return self.active - self.unused


def install_allocator() -> bool:
    """Install the slab allocator if possible, and return whether it is in use.

    An allocator chosen with PYTHONMALLOC is kept, so that sanitizers and Valgrind see each block.
    The caller must call :func:`release_pages` from time to time.
    """
    return CAN_MOVE and _ALLOCATOR in ("", "default", "pymalloc") and heap.install()


def measure_heap() -> HeapUsage:
    """Return the state of the allocator, in constant time."""
    return HeapUsage(*heap.measure()) if USE_C else HeapUsage(0, 0, 0, 0, 0)


def release_pages() -> int:
    """Release up to 2 MB of dirty pages. Return the bytes released, or 0 if none are left."""
    return heap.release(False) if USE_C else 0


def free_spare_slabs() -> None:
    """Free the spare empty slab of each size class, which turns it into dirty pages."""
    if USE_C:
        heap.release(True)


def copy_on_read() -> None:
    """Make reads of the data return copies from now on. Call this in a forked child.

    Returning a stored object would write to its reference count, and so cause copy-on-write.
    """
    global _is_child
    if USE_C:
        _is_child = True
        heap.enter_fork_child()


def read_items(items: list[V]) -> Iterable[V]:
    """Return a stored list's items for reading. After :func:`copy_on_read`, they are copies."""
    return (value for _, value in _copy_pairs(items)) if _is_child else items


def read_pairs(items: dict[K, V]) -> Iterable[tuple[K, V]]:
    """Like :func:`read_items`, for the keys and values of a dict."""
    return _copy_pairs(items) if _is_child else items.items()


def _copy_pairs(items: list[Any] | dict[Any, Any]) -> Iterator[tuple[Any, Any]]:
    at = 0
    while found := heap.copy_item(items, at):
        at, key, value = found
        yield key, value
