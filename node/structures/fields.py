"""The fields of a hash, with their values and optional deadlines.

The C extension stores the fields compactly (``native/types/fields.h``): a 12-byte field takes a
fifth of the memory of two bytes objects in a dict, and a forked child can read it without
copy-on-write. The fallback, :class:`PlainFields`, wraps a dict or a Table.

Each field is in one of ``size`` buckets, addressed as in :mod:`sentrio.node.structures.table`. A
small hash has a single bucket, which keeps insertion order.
"""

# Compiled by mypyc.
from __future__ import annotations

import sys
from collections.abc import Callable
from itertools import chain
from typing import TYPE_CHECKING, Final, cast

from sentrio.node.structures.collection import (
    ALIGNMENT_MASK,
    DICT_BYTES,
    MAX_SMALL_ELEMENTS,
    OBJECT_BYTES,
    measure_dict,
)
from sentrio.node.structures.elements import compacted, drain_map, measure_allocated
from sentrio.node.structures.table import Table, nth_key
from sentrio.node.system.compilation import USE_C

if TYPE_CHECKING:
    from sentrio.node.native.containers import Fields, Members, ScoreMap

ALL_BUCKETS: Final = -1
"""The bucket number that selects the fields of all buckets instead of a single bucket."""


class PlainFields:
    """The pure-Python fallback for ``Fields``. Deadlines are Unix milliseconds; 0 means none."""

    __slots__ = ("_fields", "_object_bytes", "_deadlines")

    def __init__(self) -> None:
        self._fields: dict[bytes, bytes] | Table[bytes] = {}
        self._deadlines: dict[bytes, int] = {}
        self._object_bytes = 0  # the memory of all names and values

    @property
    def size(self) -> int:
        """The number of buckets."""
        return self._fields.size if isinstance(self._fields, Table) else 1

    @property
    def mask(self) -> int:
        """The smallest 2**k - 1 that is not below ``size``."""
        return self._fields.mask if isinstance(self._fields, Table) else 1

    @property
    def allocated(self) -> int:
        """The memory in bytes beyond that of an empty instance."""
        deadlines = measure_dict(self._deadlines.__sizeof__()) - DICT_BYTES[0]
        return self._object_bytes + measure_allocated(self._fields) + deadlines

    def __len__(self) -> int:
        return len(self._fields)

    def __contains__(self, name: bytes) -> bool:
        return name in self._fields

    def get(self, name: bytes, default: bytes | None = None, /) -> bytes | None:
        """Return a field's value, or the default."""
        return self._fields.get(name, default)

    def put(self, name: bytes, value: bytes, keep_deadline: bool, /) -> int:
        """Set a field. Return -1 if it is new, otherwise the deadline that was removed, or 0."""
        fields = self._fields
        old = fields.get(name)
        fields[name] = value
        self._object_bytes += _measure(value)
        if old is not None:
            self._object_bytes -= _measure(old)
            return 0 if keep_deadline else self._deadlines.pop(name, 0)
        self._object_bytes += _measure(name)
        if isinstance(fields, dict):
            self._fields = Table(fields) if len(fields) > MAX_SMALL_ELEMENTS else compacted(fields)
        return -1

    def fill(self, words: list[bytes], /) -> int:
        """Set fields from alternating names and values. Return the length of the longest word."""
        for at in range(0, len(words) - 1, 2):
            self.put(words[at], words[at + 1], False)
        return max(map(len, words), default=0)

    def delete(self, name: bytes, /) -> int:
        """Delete a field. Return -1 if it does not exist, otherwise its deadline, or 0."""
        old = self._fields.pop(name, None)
        if old is None:
            return -1
        self._object_bytes -= _measure(name) + _measure(old)
        deadline = self._deadlines.pop(name, 0)
        if not len(self._fields):
            self._clear()
        return deadline

    def _clear(self) -> None:
        """Reset to empty, which releases the space that deleted fields leave in the dicts."""
        self._fields = {}
        self._deadlines = {}
        self._object_bytes = 0

    def deadline(self, name: bytes, /) -> int:
        """Return when a field expires, or 0."""
        return self._deadlines.get(name, 0)

    def set_deadline(self, name: bytes, deadline: int, /) -> int:
        """Set when a field expires, or 0 for never. Return the previous deadline.

        Raises KeyError if there is no such field.
        """
        if name not in self._fields:
            raise KeyError(name)
        old = self._deadlines.pop(name, 0)
        if deadline:
            self._deadlines[name] = deadline
        return old

    def _buckets(self, bucket: int) -> list[dict[bytes, bytes]]:
        fields = self._fields
        found = fields.buckets if isinstance(fields, Table) else [fields]
        return found if bucket == ALL_BUCKETS else [found[bucket]]

    def names(self, bucket: int, /) -> list[bytes]:
        """Return the field names in a bucket, or all names for ALL_BUCKETS."""
        return list(chain.from_iterable(self._buckets(bucket)))

    def values(self, bucket: int, /) -> list[bytes]:
        """Return the values in a bucket, or all values for ALL_BUCKETS."""
        return [value for each in self._buckets(bucket) for value in each.values()]

    def entries(self, bucket: int, /) -> list[bytes]:
        """Return alternating names and values from a bucket, or from ALL_BUCKETS."""
        return [word for each in self._buckets(bucket) for pair in each.items() for word in pair]

    def encode(self, start: int, stop: int, /) -> bytes:
        """Return the entries of the buckets from ``start`` to before ``stop`` as a RESP array."""
        words = [word for bucket in range(start, stop) for word in self.entries(bucket)]
        bulks = [b"$%d\r\n%b\r\n" % (len(word), word) for word in words]
        return b"*%d\r\n%b" % (len(bulks), b"".join(bulks))

    def draw(self, fraction: float, /) -> bytes | None:
        """Return the field that ``fraction``, in [0, 1), selects, or None to draw again.

        All fields are equally likely for a uniform ``fraction``. Raises IndexError if there are no
        fields.
        """
        buckets = self._buckets(ALL_BUCKETS)
        rows = max(map(len, buckets))
        if not rows:
            raise IndexError("random field of an empty hash")
        place, row = divmod(int(fraction * len(buckets) * rows), rows)
        return nth_key(buckets[place], row) if row < len(buckets[place]) else None

    def copy(self) -> PlainFields:
        """Return an independent copy."""
        other = PlainFields()
        self._copy_to(other)
        return other

    def _copy_to(self, other: PlainFields) -> None:
        other._fields = self._fields.copy()
        other._deadlines = self._deadlines.copy()
        other._object_bytes = self._object_bytes

    def unpack(self, packed: bytes, /) -> None:
        """Add the fields of a packed hash (:mod:`.packer`). This instance must be empty."""
        raise NotImplementedError  # The fallback key table never packs values.

    def drain(self, budget: int, /) -> int:
        """Delete about ``budget`` fields, at least one if there are any. Return how many."""
        count = len(self._fields)
        removed = drain_map(self._fields, budget)
        if removed == count:
            self._clear()
        else:
            self._object_bytes -= self._object_bytes * removed // count
        return removed


def _measure(value: bytes) -> int:
    """Return the memory of a bytes object. The empty one is a singleton and costs nothing."""
    return (len(value) + OBJECT_BYTES) & ALIGNMENT_MASK if value else 0


make_fields: Callable[[], Fields] = cast("Callable[[], Fields]", PlainFields)

if USE_C:
    from sentrio.node.native import containers

    make_fields = containers.Fields


def measure_empty(elements: object) -> int:
    """Return the memory of an empty container, in bytes."""
    dicts = 2 * DICT_BYTES[0] if isinstance(elements, PlainFields) else 0
    return ((sys.getsizeof(elements) + 15) & ALIGNMENT_MASK) + dicts


EMPTY_BYTES: Final = measure_empty(make_fields())
"""The memory of an empty `Fields` container, in bytes."""


def bucket_sizes(elements: Fields | Members | ScoreMap) -> list[int]:
    """Return the number of elements in each bucket."""
    return [len(elements.names(bucket)) for bucket in range(elements.size)]
