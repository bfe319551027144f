"""Estimates the memory of a value whose data type has no `measure` of its own."""

from __future__ import annotations

import gc
import sys
from collections import deque
from collections.abc import Collection
from itertools import islice
from typing import Final

MAX_SAMPLES: Final = 8
"""How many elements of a container are sampled to estimate its size, as in MEMORY USAGE."""
MAX_OBJECTS: Final = 512
"""The maximum number of objects that one size estimate visits. This bounds the time of the
estimate, which is made after every change.
"""


def estimate_memory(value: object) -> int:
    """Return about how many bytes an object takes, with those that it refers to.

    >>> 1_000_000 < estimate_memory([bytes(1000) for _ in range(1000)]) < 1_100_000
    True
    """
    total = 0.0
    seen: set[int] = set()
    queue = deque([(value, 1.0)])  # each sampled object, and how many objects it stands for
    while queue and len(seen) < MAX_OBJECTS:
        item, count = queue.popleft()
        if id(item) in seen or callable(item):  # classes and functions are shared
            continue
        seen.add(id(item))
        total += count * sys.getsizeof(item)
        for parts in _list_parts(item):
            share = count * max(1, len(parts) / MAX_SAMPLES)
            queue.extend([(part, share) for part in islice(parts, MAX_SAMPLES)])
    return int(total)


def _list_parts(item: object) -> list[Collection[object]]:
    """Return the objects that ``item`` refers to, in groups that can be sampled separately."""
    if isinstance(item, dict):
        return [item.keys(), item.values()]
    if isinstance(item, list | tuple | set | frozenset | deque):
        return [item]
    return [[attribute] for attribute in gc.get_referents(item)]
