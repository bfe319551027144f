"""Assigns rows to groups, which are numbered from 0."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

Positions: TypeAlias = NDArray[np.intp]

# A lookup table is faster than sorting if it has at most this many entries for each row.
MAX_ENTRIES_PER_ROW: Final = 8


class Grouping(NamedTuple):
    """The group of each row, which is a number below ``size``. A group may be empty."""

    groups: Positions
    size: int

    def drop_empty(self) -> tuple[Positions, Positions]:
        """Number the groups without gaps. Return each row's group, and each group's old number."""
        if self.size > MAX_ENTRIES_PER_ROW * len(self.groups):
            used, groups = np.unique(self.groups, return_inverse=True)
            return groups, used
        is_used = np.zeros(self.size, np.bool_)
        is_used[self.groups] = True
        used = np.flatnonzero(is_used)
        if len(used) == self.size:
            return self.groups, used
        return (np.cumsum(is_used) - 1)[self.groups], used

    def find_first_rows(self) -> Positions:
        """Return the first row of each group, or the number of rows if the group is empty."""
        length = len(self.groups)
        first = np.full(self.size, length)
        np.minimum.at(first, self.groups, np.arange(length))
        return first


def intersect(groupings: Iterable[Grouping], length: int) -> tuple[Positions, Positions]:
    """Group the ``length`` rows that are together in all groupings.

    Return the group of each row and the first row of each group. Groups are numbered in the order
    of their first rows.

    >>> a, b = Grouping(np.array([1, 0, 1, 1]), 2), Grouping(np.array([0, 0, 2, 0]), 3)
    >>> intersect([a, b], 4)
    (array([0, 1, 2, 0]), array([0, 1, 2]))
    """
    joint = Grouping(np.zeros(length, np.intp), min(length, 1))
    for each in groupings:
        pairs = Grouping(joint.groups * each.size + each.groups, joint.size * each.size)
        groups, used = pairs.drop_empty()
        joint = Grouping(groups, len(used))
    first = joint.find_first_rows()
    order = first.argsort()
    numbers = np.empty_like(order)
    numbers[order] = np.arange(len(order))
    return numbers[joint.groups], first[order]
