"""The elements of a list, in order, and the encoding that follows from them.

With a compiler they are packed into nodes of a few kilobytes (``quicklist.h``): an element takes
two bytes more than its characters. Without one, this module has them in a list or a deque.

``fill`` is always the directive list-max-listpack-size, which may change at any time. Indexes and
ranges must exist, except for :meth:`PlainElements.get` and :meth:`PlainElements.set`.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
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
    """Elements in Python's own objects, which no compiler is needed for.

    ``compact`` is true while the encoding is a listpack, and ``listpack_size`` is the size of a
    listpack with all elements.
    """

    __slots__ = ("compact", "listpack_size", "allocated", "_elements")

    def __init__(self) -> None:
        self.compact = True
        self.listpack_size = EMPTY_LISTPACK_BYTES
        self.allocated = 0  # bytes beyond an empty object of this kind
        self._elements: list[bytes] | deque[bytes] = []

    def __len__(self) -> int:
        return len(self._elements)

    # The encoding.

    def _convert_before_insert(self, size: int, count: int, fill: int) -> None:
        """Choose the encoding for a command that adds elements.

        Redis does this by the length of the new elements alone, not by their size in a listpack.
        """
        if self.listpack_size + size > _max_listpack_bytes(fill) or (
            fill >= 0 and len(self) + count > max(fill, 1)
        ):
            self.compact = False

    def _convert_after_shrink(self, fill: int) -> None:
        """Return to a listpack if the list has shrunk below half the limit.

        Redis also waits until all remaining elements are in one node of its quicklist. There is no
        counterpart of that here, which usually makes a difference of a few elements.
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

    # The ends.

    def push_left(self, value: bytes, fill: int, /) -> int | None:
        """Add the first element. Return ``allocated``, or None if it is the same as before."""
        self._convert_before_insert(len(value), 1, fill)
        self._elements.insert(0, value)
        return self._added(value)

    def push_right(self, value: bytes, fill: int, /) -> int | None:
        """Add the last element, in the same way."""
        self._convert_before_insert(len(value), 1, fill)
        self._elements.append(value)
        return self._added(value)

    def _added(self, value: bytes) -> int:
        self._account(value, 1)
        if len(self._elements) > MAX_SMALL_ELEMENTS and isinstance(self._elements, list):
            self._elements = deque(self._elements)
        return self.allocated

    def pop_left(self, fill: int, /) -> bytes | tuple[bytes, int]:
        """Remove and return the first element. If ``allocated`` has changed, return both.

        Raises IndexError if there are no elements.
        """
        return self._pop(0, fill)

    def pop_right(self, fill: int, /) -> bytes | tuple[bytes, int]:
        """Remove and return the last element, in the same way."""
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
        """Return an element, or None if the index is out of range. -1 is the last one."""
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
        """The number of parts in which all elements can be read."""
        return 1

    def node_values(self, number: int, /) -> list[bytes]:
        """Return the elements of a part."""
        return list(self._elements)

    def encode(self, start: int, stop: int, /) -> bytes:
        """Return the elements that ``range`` returns as an array of RESP."""
        words = [b"$%d\r\n%b\r\n" % (len(value), value) for value in self.range(start, stop)]
        return b"*%d\r\n%b" % (len(words), b"".join(words))

    def trim(self, start: int, stop: int, fill: int, /) -> None:
        """Remove all elements but those that ``range`` returns."""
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

    def _replace(self, elements: list[bytes]) -> None:
        """Have these elements instead of others."""
        self.listpack_size = EMPTY_LISTPACK_BYTES
        self.allocated = 0
        for value in elements:
            self._account(value, 1)
        self._elements = deque(elements) if len(elements) > MAX_SMALL_ELEMENTS else elements

    # Elements by value.

    def insert(self, pivot: bytes, value: bytes, before: bool, fill: int, /) -> bool:
        """Insert a value before or after the first element equal to ``pivot``.

        Returns False if there is none; then at most the encoding has changed.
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
        matches = (
            at if rank > 0 else len(self) - 1 - at
            for at, element in enumerate(islice(elements, maxlen or None))
            if element == value
        )
        return list(islice(islice(matches, abs(rank) - 1, None), count or None))

    # The whole.

    def copy(self) -> PlainElements:
        """Return an independent object with the same elements and encoding."""
        other = PlainElements()
        other.compact = self.compact
        other.listpack_size = self.listpack_size
        other.allocated = self.allocated
        other._elements = self._elements.copy()
        return other

    def drain(self, budget: int, /) -> None:
        """Remove ``budget`` elements, or all if there are fewer.

        Elements that remain are only good for this: the encoding and ``listpack_size`` do not count
        then.
        """
        for _ in range(min(budget, len(self))):
            self._account(self._elements.pop(), -1)
        self.compact = not self._elements

    def unpack(self, packed: bytes, /) -> None:
        """Add the elements that the key table has packed to none."""
        raise NotImplementedError  # Without a compiler, it packs nothing.


def _max_listpack_bytes(fill: int) -> int:
    """Return the most bytes of a list's only listpack."""
    return SIZE_SAFETY_LIMIT_BYTES if fill >= 0 else SIZE_LIMITS[min(-fill, len(SIZE_LIMITS)) - 1]


make_elements: Callable[[], Elements] = cast("Callable[[], Elements]", PlainElements)

if USE_C:
    from sentrio.node.native import containers

    make_elements = containers.Elements

PLAIN_BYTES: Final = 56
"""The memory of the list of a `PlainElements` without elements."""

EMPTY_BYTES: Final = ((sys.getsizeof(make_elements()) + 15) & ALIGNMENT_MASK) + (
    PLAIN_BYTES if isinstance(make_elements(), PlainElements) else 0
)
"""The memory of an object without elements."""
