"""The process's allocator, and all Python code that relies on the memory layout of objects.

The C side is native/heap.pyi, and node/native/__init__.py lists the gains and the checks. Without
the C extensions, or on an untested Python, Python's own allocator is used, no object can be moved,
and all sizes that this module reports are 0.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import struct
import sys
from collections.abc import Iterable
from typing import Final, NamedTuple

from sentrio.node.system.compilation import USE_C
from sentrio.node.system.version import IS_TESTED_PYTHON

if USE_C:
    from sentrio.node.native import heap


_ALLOCATOR: Final = os.environ.get("PYTHONMALLOC", "")
_WORD_BYTES: Final = struct.calcsize("P")
# The sizes of the built-in objects whose fields heap.c copies or changes, without their contents.
_BUILTIN_BYTES: Final = {
    bytes: 4 * _WORD_BYTES + 1,
    bytearray: (8 if sys.version_info >= (3, 15) else 7) * _WORD_BYTES,
    list: 5 * _WORD_BYTES,
    dict: 6 * _WORD_BYTES,
}
# An int too large for a machine word. Code compiled by mypyc stores such an int as a pointer with
# the lowest bit set.
_LARGE_INT: Final = 1 << 100

CAN_MOVE: Final = (
    USE_C
    and IS_TESTED_PYTHON
    and all(cls.__basicsize__ == size for cls, size in _BUILTIN_BYTES.items())
    and not sys.flags.dev_mode
    and "debug" not in _ALLOCATOR
)
"""Whether defragmentation can move objects.

The allocator's debug hooks prevent moves, because they keep state for each block.
"""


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
    """Return up to 2 MB of free pages to the system. Return their size, or 0 if none are left."""
    return heap.release(False) if USE_C else 0


def free_spare_slabs() -> None:
    """Free the spare empty slab of each size class. Its pages stay resident for now."""
    if USE_C:
        heap.release(True)


def find_layout(sample: object) -> dict[str, int]:
    """Return the offsets of an object's references by attribute, as `heap.layouts` defines them.

    Defragmentation replaces a reference without calling any code, and a snapshot's child follows a
    reference without writing to a reference count. Both need the reference's offset. Compiled
    classes do not publish their offsets, so this function searches the sample's bytes for the
    address of each attribute.

    The sample's attributes must all be set, to different objects or to None. This function may
    overwrite them. Raises TypeError if instances may have references that cannot be found.
    """
    cls = type(sample)
    if cls.__dictoffset__ or cls.__weakrefoffset__:
        raise TypeError(f"{cls.__name__} cannot be moved: give it and its bases __slots__")
    names: Iterable[str] = getattr(cls, "__mypyc_attrs__", None) or [
        name for base in cls.__mro__ for name in vars(base).get("__slots__", ())
    ]
    layout: dict[str, int] = {}
    for at, name in enumerate(names):
        if getattr(sample, name) is None:
            # Replace None with a unique object. Python orders slots by name rather than as in
            # `names`, so two slots that both hold None could be confused. A compiled class may
            # reject the object with TypeError. That is harmless, because such a class stores its
            # attributes in the order of `names`.
            with contextlib.suppress(TypeError):
                setattr(sample, name, object())
        elif type(getattr(sample, name)) is int:
            try:
                setattr(sample, name, _LARGE_INT + at)
            except OverflowError, TypeError, ValueError:
                continue  # the attribute is a native i64, not a reference
        value = getattr(sample, name)
        words = memoryview(ctypes.string_at(id(sample), cls.__basicsize__)).cast("P")
        offsets = [
            index * _WORD_BYTES + word % 2
            for index, word in enumerate(words)
            if word & ~1 == id(value) and index * _WORD_BYTES not in layout.values()
        ]
        if offsets:
            layout[name] = offsets[0]
        elif type(value) not in (bool, float):
            raise TypeError(f"{cls.__name__} cannot be moved: its {name} is not an object")
    return layout


def copy_on_read() -> None:
    """Make reads of stored strings return copies from now on. Call this in a forked child.

    Returning a stored object would write to its reference count, and so cause copy-on-write.
    """
    if USE_C:
        heap.enter_fork_child()
