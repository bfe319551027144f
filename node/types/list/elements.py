"""The element container of a list, which also tracks the encoding that Redis would report.

The C implementation (``quicklist.h``) packs elements into nodes of a few kilobytes, with two bytes
of overhead per element. This module selects it if available, documents the interface, and provides
the pure-Python fallback.

``fill`` is always the current value of list-max-listpack-size, which may change at any time.
Indexes and ranges must be valid, except in :meth:`PlainElements.get` and :meth:`PlainElements.set`.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import compress, islice
from typing import TYPE_CHECKING, Final, cast

from sentrio.node.structures.collection import ALIGNMENT_MASK, MAX_SMALL_ELEMENTS, OBJECT_BYTES
from sentrio.node.structures.listpack import (
    EMPTY_LISTPACK_BYTES,
    SIZE_LIMITS,
    SIZE_SAFETY_LIMIT_BYTES,
    measure_entry,
)
from sentrio.node.system.compilation import USE_C

if TYPE_CHECKING:
    from sentrio.node.native.containers import Elements


class PlainElements:
    """The pure-Python element container, backed by a list or a deque.

    ``compact`` is true while the encoding is "listpack", and ``listpack_size`` is the size of a
    listpack holding all elements. The methods' ``fill`` is the value of list-max-listpack-size.
    """

    __slots__ = ("compact", "listpack_size", "allocated", "_elements")

    def __init__(self) -> None:
        self.compact = True
        self.listpack_size = EMPTY_LISTPACK_BYTES
        self.allocated = 0  # bytes in addition to an empty container
        self._elements: list[bytes] | deque[bytes] = []

    def __len__(self) -> int:
        return len(self._elements)

    # Encoding conversion.

    def _convert_before_insert(self, size: int, count: int, fill: int) -> None:
        """Convert to a quicklist if adding ``count`` elements of ``size`` bytes exceeds the limit.

        Like Redis, use the raw length of the new elements, not their encoded size.
        """
        if self.listpack_size + size > _max_listpack_bytes(fill) or (
            fill >= 0 and len(self) + count > max(fill, 1)
        ):
            self.compact = False

    def _convert_after_shrink(self, fill: int) -> None:
        """Convert back to a listpack if the list has shrunk to half of list-max-listpack-size.

        Redis additionally waits until the remaining elements share one quicklist node. That is not
        modeled here, so the conversion point may differ by a few elements.
        """
        if self.compact or not self._elements:
            return
        if fill < 0:
            self.compact = self.listpack_size <= _max_listpack_bytes(fill) // 2
        else:
            self.compact = len(self) <= max(fill, 1) // 2

    def _account(self, value: bytes, sign: int) -> None:
        self.listpack_size += sign * measure_entry(value)
        self.allocated += sign * (((len(value) + OBJECT_BYTES) & ALIGNMENT_MASK) + 8)

    # Pushing and popping.

    def push_left(self, value: bytes, fill: int, /) -> int | None:
        """Prepend an element. Return the new ``allocated``, or None if it is unchanged."""
        self._convert_before_insert(len(value), 1, fill)
        self._elements.insert(0, value)
        return self._added(value)

    def push_right(self, value: bytes, fill: int, /) -> int | None:
        """Append an element. Return the new ``allocated``, or None if it is unchanged."""
        self._convert_before_insert(len(value), 1, fill)
        self._elements.append(value)
        return self._added(value)

    def _added(self, value: bytes) -> int:
        self._account(value, 1)
        if len(self._elements) > MAX_SMALL_ELEMENTS and isinstance(self._elements, list):
            self._elements = deque(self._elements)
        return self.allocated

    def pop_left(self, fill: int, /) -> bytes | tuple[bytes, int]:
        """Remove and return the first element, paired with the new ``allocated`` if that changed.

        Raises IndexError if the container is empty.
        """
        return self._pop(0, fill)

    def pop_right(self, fill: int, /) -> bytes | tuple[bytes, int]:
        """Remove and return the last element. The result has the same form as in `pop_left`."""
        return self._pop(-1, fill)

    def _pop(self, index: int, fill: int) -> tuple[bytes, int]:
        value = self._elements[index]
        del self._elements[index]
        self._account(value, -1)
        self._convert_after_shrink(fill)
        return value, self.allocated

    def extend(self, values: Sequence[bytes], left: bool, fill: int, /) -> None:
        """Add several elements to an end, one after the other."""
        self._convert_before_insert(sum(map(len, values)), len(values), fill)
        for value in values:
            if left:
                self._elements.insert(0, value)
            else:
                self._elements.append(value)
            self._added(value)

    # Elements and ranges.

    def get(self, index: int, /) -> bytes | None:
        """Return an element, or None if the index is out of range. Index -1 is the last element."""
        return self._elements[index] if -len(self) <= index < len(self) else None

    def set(self, index: int, value: bytes, fill: int, /) -> bool:
        """Replace an element and return whether the index is in range."""
        if not -len(self) <= index < len(self):
            return False
        self._convert_before_insert(len(value), 1, fill)
        self._account(self._elements[index], -1)
        self._elements[index] = value
        self._account(value, 1)
        self._convert_after_shrink(fill)
        return True

    def range(self, start: int, stop: int, /) -> list[bytes]:
        """Return the elements from ``start`` up to, but not including, ``stop``."""
        elements = self._elements
        if isinstance(elements, list):
            return elements[start:stop]
        if start < len(elements) - stop:
            return list(islice(elements, start, stop))
        found = list(islice(reversed(elements), len(elements) - stop, len(elements) - start))
        found.reverse()
        return found

    @property
    def size(self) -> int:
        """The number of nodes that `node_values` can read. This fallback has only one."""
        return 1

    def node_values(self, number: int, /) -> list[bytes]:
        """Return the elements of one node."""
        return list(self._elements)

    def encode(self, start: int, stop: int, /) -> bytes:
        """Return the elements from ``start`` to ``stop`` (exclusive) as a RESP array."""
        words = [b"$%d\r\n%b\r\n" % (len(value), value) for value in self.range(start, stop)]
        return b"*%d\r\n%b" % (len(words), b"".join(words))

    def trim(self, start: int, stop: int, fill: int, /) -> None:
        """Keep only the elements from ``start`` to ``stop`` (exclusive)."""
        if len(self) >= 2 * (stop - start):
            self._replace(self.range(start, stop))
        else:
            for _ in range(stop, len(self)):
                self._account(self._elements.pop(), -1)
            for _ in range(start):
                self._account(self._elements[0], -1)
                del self._elements[0]
        self.compact = self.compact or not self._elements
        self._convert_after_shrink(fill)

    def splice(self, start: int, stop: int, values: list[bytes], /) -> None:
        """Replace the elements from ``start`` to ``stop`` (exclusive). ``compact`` is unchanged."""
        for _ in range(start, stop):
            self._account(self._elements[start], -1)
            del self._elements[start]
        for index, value in enumerate(values, start):
            self._elements.insert(index, value)
            self._added(value)

    def _replace(self, elements: list[bytes]) -> None:
        """Replace all elements, and recompute the sizes."""
        self.listpack_size = EMPTY_LISTPACK_BYTES
        self.allocated = 0
        for value in elements:
            self._account(value, 1)
        self._elements = deque(elements) if len(elements) > MAX_SMALL_ELEMENTS else elements

    # Searching, inserting and removing by value.

    def insert(self, pivot: bytes, value: bytes, before: bool, fill: int, /) -> bool:
        """Insert a value before or after the first element equal to ``pivot``.

        Returns False if the pivot is not found. The encoding may have changed even then.
        """
        # Redis may convert the list before it looks for the pivot.
        self._convert_before_insert(len(value), 1, fill)
        try:
            index = self._elements.index(pivot)
        except ValueError:
            return False
        self._elements.insert(index if before else index + 1, value)
        self._added(value)
        return True

    def remove(self, value: bytes, count: int, fill: int, /) -> int:
        """Remove elements equal to a value and return how many were removed.

        A positive ``count`` limits this to the first ``count`` matches, a negative one to the last
        -``count``; 0 removes all.
        """
        found = self._elements.count(value)
        removed = min(found, abs(count) or found)
        if removed:
            skipped = found - removed if count < 0 else 0
            left = removed
            kept = []
            for element in self._elements:
                if element == value and left:
                    if not skipped:
                        left -= 1
                        continue
                    skipped -= 1
                kept.append(element)
            self._replace(kept)
        self._convert_after_shrink(fill)
        return removed

    def find(self, value: bytes, rank: int, count: int, maxlen: int, /) -> list[int]:
        """Return the indexes of elements equal to a value, as LPOS does.

        ``rank`` 1 starts with the first match from the left, -1 with the first from the right, and
        so on. ``count`` 0 returns all matches. ``maxlen`` limits the number of comparisons; 0 means
        no limit.
        """
        elements: Iterable[bytes] = self._elements if rank > 0 else reversed(self._elements)
        indexes = range(len(self)) if rank > 0 else range(len(self) - 1, -1, -1)
        matches = compress(indexes, map(value.__eq__, islice(elements, maxlen or None)))
        return list(islice(islice(matches, abs(rank) - 1, None), count or None))

    # Whole-value operations.

    def copy(self) -> PlainElements:
        """Return an independent object with the same elements and encoding."""
        other = PlainElements()
        other.compact = self.compact
        other.listpack_size = self.listpack_size
        other.allocated = self.allocated
        other._elements = self._elements.copy()
        return other

    def drain(self, budget: int, /) -> None:
        """Free up to ``budget`` elements.

        Afterwards the container may only be drained further: its encoding is no longer meaningful.
        """
        for _ in range(min(budget, len(self))):
            self._account(self._elements.pop(), -1)
        self.compact = not self._elements

    def unpack(self, packed: bytes, /) -> None:
        """Fill an empty container from a packed list (:mod:`sentrio.node.structures.packer`)."""
        raise NotImplementedError  # Only the C key table packs values.


def _max_listpack_bytes(fill: int) -> int:
    """Return the maximum size of a list in the listpack encoding."""
    return SIZE_SAFETY_LIMIT_BYTES if fill >= 0 else SIZE_LIMITS[min(-fill, len(SIZE_LIMITS)) - 1]


make_elements: Callable[[], Elements] = cast("Callable[[], Elements]", PlainElements)

if USE_C:
    from sentrio.node.native import containers

    make_elements = containers.Elements

PLAIN_BYTES: Final = 56
"""The memory of the empty Python list inside a `PlainElements`."""

EMPTY_BYTES: Final = ((sys.getsizeof(make_elements()) + 15) & ALIGNMENT_MASK) + (
    PLAIN_BYTES if isinstance(make_elements(), PlainElements) else 0
)
"""The memory of an empty container."""
