"""The memory that an object occupies, found by walking everything that it references."""

from __future__ import annotations

import gc
import sys
from types import FunctionType

from sentrio.node.structures.collection import Limits

HAS_GC = 1 << 14
"""The bit of types whose objects the garbage collector can examine (Py_TPFLAGS_HAVE_GC)."""


def measure(root: object, *shared: object) -> int:
    """Return the bytes that an object and everything it references occupy.

    Sizes are rounded up as CPython and malloc do. Objects in `shared` are not counted.
    """
    seen = {id(item) for item in shared}
    pending = [root]
    total = 0
    while pending:
        item = pending.pop()
        if id(item) in seen or item is None:
            continue
        if isinstance(item, (type, Limits, int, FunctionType)):
            continue
        seen.add(id(item))
        # Includes the header of the garbage collector, if the object has one.
        size = sys.getsizeof(item)
        total += -(-size // 16) * 16 if size <= 512 else -(-(size + 8) // 16) * 16
        if isinstance(item, bytes):
            continue
        pending.extend(gc.get_referents(item))
        if not type(item).__flags__ & HAS_GC:
            # mypyc leaves out the garbage collector where no cycle is possible.
            names: tuple[str, ...] = getattr(type(item), "__mypyc_attrs__", ())
            pending.extend(getattr(item, name) for name in names)
    return total
