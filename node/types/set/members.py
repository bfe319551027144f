"""The member container of a set, with union, intersection and difference.

The C implementation (``set.h``) packs members with one byte of overhead each, or a few bytes in a
large set. This module selects it if available, documents the interface, and provides the
pure-Python fallback. Buckets work as in :mod:`sentrio.node.structures.fields`.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from itertools import chain, takewhile
from typing import TYPE_CHECKING, Final, cast

from sentrio.node.protocol.number import is_integer
from sentrio.node.structures.fields import ALL_BUCKETS, PlainFields, measure_empty
from sentrio.node.system.compilation import USE_C

if TYPE_CHECKING:
    from sentrio.node.native.containers import Members

# The encodings of a set.
INTSET: Final = 0
LISTPACK: Final = 1
HASHTABLE: Final = 2

# Operations on several sets.
UNION: Final = 0
INTERSECTION: Final = 1
DIFFERENCE: Final = 2


class PlainMembers(PlainFields):
    """The pure-Python member container: hash fields with empty values.

    The owning set maintains ``encoding``.
    """

    __slots__ = ("encoding",)

    def __init__(self) -> None:
        super().__init__()
        self.encoding = INTSET

    def add(self, member: bytes, /) -> int:
        """Add a member. Return ``encoding``, or -1 if it was there already."""
        return self.encoding if self.put(member, b"", False) < 0 else -1

    def add_all(self, members: list[bytes], /) -> None:
        """Add several members."""
        for member in members:
            self.put(member, b"", False)

    def remove(self, member: bytes, /) -> bool:
        """Remove a member and return whether it existed."""
        return self.delete(member) >= 0

    def pop(self, fraction: float, /) -> bytes | None:
        """Like ``draw``, but also remove the member that is returned."""
        member = self.draw(fraction)
        if member is not None:
            self.delete(member)
        return member

    def names(self, bucket: int, /) -> list[bytes]:
        """Return the members of a bucket, or of ALL_BUCKETS. A whole intset is returned sorted."""
        names = super().names(bucket)
        return (
            sorted(names, key=int) if self.encoding == INTSET and bucket == ALL_BUCKETS else names
        )

    def combine(self, operation: int, others: list[PlainMembers], /) -> list[bytes]:
        """Return the UNION, INTERSECTION or DIFFERENCE of this set and ``others``.

        The result is in ascending order if this set is an intset. A union is sorted only if all
        sets are intsets.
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
        """Like ``combine``, but return a new container, whose encoding the caller must set."""
        merged = PlainMembers()
        merged.add_all(self.combine(operation, others))
        return merged

    def count(self, operation: int, others: list[PlainMembers], most: int, /) -> int:
        """Return the size of the result of ``combine``, capped at ``most``."""
        return min(most, len(self.combine(operation, others)))

    def summarize(self) -> tuple[int, int]:
        """Return the maximum member length, and the number of leading members that are integers."""
        names = super().names(ALL_BUCKETS)
        return max(map(len, names), default=0), len(list(takewhile(is_integer, names)))

    def copy(self) -> PlainMembers:
        """Return an independent copy."""
        other = PlainMembers()
        other.encoding = self.encoding
        self._copy_to(other)
        return other


make_members: Callable[[], Members] = cast("Callable[[], Members]", PlainMembers)

if USE_C:
    from sentrio.node.native import containers

    make_members = containers.Members

EMPTY_BYTES: Final = measure_empty(make_members())
"""The memory of an empty container."""
