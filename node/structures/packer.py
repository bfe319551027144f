"""Unpacks the small values that the key table packs while no command needs them.

Only the compiled table does so (:mod:`sentrio.node.keyspace.key_table`). The bytes are only for
this process.

To pack the values of another type:

1. Derive it from :class:`Packable`, and add it to `TYPES`.
2. Add its kind to those in ``blocks.h``, and the functions that save and load its elements to
   ``containers.c`` (``packing``).
3. Let ``../keyspace/records.h`` write the packed bytes in the format of RDB files.
"""

from __future__ import annotations

from typing import Final

from mypy_extensions import mypyc_attr

from sentrio.node.structures.collection import Limits, Packable
from sentrio.node.types.hash.value import Hash
from sentrio.node.types.list.value import List
from sentrio.node.types.set.value import Set
from sentrio.node.types.zset.value import SortedSet

TYPES: Final[tuple[type[Packable], ...]] = (Hash, Set, SortedSet, List)
"""The types in the order of their kinds."""


@mypyc_attr(acyclic=True)
class Packer:
    """Makes values of packed bytes.

    `types` is `TYPES`. `limits` has the sizes up to which values are packed, for the key table.
    """

    __slots__ = ("limits", "types")

    def __init__(self, limits: Limits) -> None:
        self.limits = limits
        self.types = TYPES

    def unpack(self, kind: int, packed: bytes) -> Packable:
        """Return the value that was packed. Its memory counts as accounted for."""
        value = self.types[kind](self.limits)
        value.unpack(packed)
        value.accounted = value.memory
        return value
