"""The members of a set, and unions, intersections and differences of several.

With a compiler they are packed (``set.h``): a member takes a byte more than its characters, and
a few more in a large set. Without one, they are in a dict, or a Table, like the fields of a hash
(:mod:`sentrio.node.structures.fields`), which describes the buckets.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain, takewhile
from typing import TYPE_CHECKING, Final, cast

from sentrio.node.protocol.number import is_integer
from sentrio.node.structures.fields import ALL_BUCKETS, PlainFields, measure_empty
from sentrio.node.system.compilation import USE_C

if TYPE_CHECKING:
    from sentrio.node.native.containers import Members

# The encodings of a set, `form`.
INTSET: Final = 0
LISTPACK: Final = 1
HASHTABLE: Final = 2

# Operations on several sets.
UNION: Final = 0
INTERSECTION: Final = 1
DIFFERENCE: Final = 2


class PlainMembers(PlainFields):
    """Members in Python's own objects: fields without values.

    ``form`` is the encoding. The owner sets it.
    """

    __slots__ = ("encoding",)

    def __init__(self) -> None:
        super().__init__()
        self.encoding = INTSET

    def add(self, member: bytes, /) -> int:
        """Add a member. Return ``form``, or -1 if it was there already."""
        return self.encoding if self.put(member, b"", False) < 0 else -1

    def add_all(self, members: list[bytes], /) -> None:
        """Add several members."""
        for member in members:
            self.put(member, b"", False)

    def remove(self, member: bytes, /) -> bool:
        """Remove a member and return whether it existed."""
        return self.delete(member) >= 0

    def pop(self, fraction: float, /) -> bytes | None:
        """Remove and return the member, or None, that ``draw`` returns."""
        member = self.draw(fraction)
        if member is not None:
            self.delete(member)
        return member

    def names(self, bucket: int, /) -> list[bytes]:
        """Return the members in a bucket, or in all; those of an intset are in ascending order."""
        names = super().names(bucket)
        return (
            sorted(names, key=int) if self.encoding == INTSET and bucket == ALL_BUCKETS else names
        )

    def combine(self, operation: int, others: list[PlainMembers], /) -> list[bytes]:
        """Return the members of this set or any other, of all, or of this set alone.

        They are in ascending order if this set is an intset. For a union, the others must be, too.
        """
        if operation == UNION:
            every = [self, *others]
            found = list(
                dict.fromkeys(chain.from_iterable([each.names(ALL_BUCKETS) for each in every]))
            )
            return (
                sorted(found, key=int) if all(each.encoding == INTSET for each in every) else found
            )
        found = self.names(ALL_BUCKETS)
        for other in others:
            found = [name for name in found if (name in other) is (operation == INTERSECTION)]
        return found

    def merge(self, operation: int, others: list[PlainMembers], /) -> PlainMembers:
        """Return the members that ``combine`` returns as those of a new intset."""
        merged = PlainMembers()
        merged.add_all(self.combine(operation, others))
        return merged

    def count(self, operation: int, others: list[PlainMembers], most: int, /) -> int:
        """Return the number of members that ``combine`` returns, but at most ``most``."""
        return min(most, len(self.combine(operation, others)))

    def summarize(self) -> tuple[int, int]:
        """Return the longest size, and how many members precede the first that is no integer."""
        names = super().names(ALL_BUCKETS)
        return max(map(len, names), default=0), len(list(takewhile(is_integer, names)))

    def copy(self) -> PlainMembers:
        """Return independent members."""
        other = PlainMembers()
        other.encoding = self.encoding
        self._copy_to(other)
        return other


make_members: Callable[[], Members] = cast("Callable[[], Members]", PlainMembers)

if USE_C:
    from sentrio.node.native import containers

    make_members = containers.Members

EMPTY_BYTES: Final = measure_empty(make_members())
"""The memory of an object without members."""
