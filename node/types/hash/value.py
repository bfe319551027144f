"""The hash: a map from fields to values (Redis's `t_hash.c`)."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from random import Random
from typing import TYPE_CHECKING, Final, cast

from mypy_extensions import mypyc_attr

from sentrio.node.structures.collection import Limits, Packable
from sentrio.node.structures.fields import ALL_BUCKETS, EMPTY_BYTES, make_fields
from sentrio.node.structures.journal import Journal
from sentrio.node.structures.sampling import random_name, random_names, sample_names
from sentrio.node.structures.table import scan_buckets
from sentrio.node.types.hash.field_deadlines import NO_DEADLINE, FieldDeadlines
from sentrio.node.types.hash.undo import HashJournal

if TYPE_CHECKING:
    from sentrio.node.native.containers import Fields

BASE_BYTES: Final = 80 + EMPTY_BYTES
"""The memory of an empty hash: this object and its field container."""

MAX_DEADLINE_MS: Final = (1 << 46) - 1
"""The latest allowed field deadline, in Unix milliseconds (HFE_MAX_ABS_TIME_MSEC)."""


@mypyc_attr(acyclic=True)
class Hash(Packable):
    """A map from fields to values, both bytes, with an optional TTL per field.

    `fields` may be read directly (see :mod:`sentrio.node.structures.fields`), but must be changed
    only through this class, which keeps `memory` and `deadlines` up to date. `compact` is true
    while Redis would use a listpack; a hash never converts back.

    `deadlines` is None until a field first gets a TTL. This class never reads the clock: expired
    fields stay visible until the caller deletes them.

    >>> value = Hash(Limits())
    >>> value.set(b"name", b"Ada")
    True
    >>> value.set_deadline(b"name", 1000)
    >>> value.encoding(), value.expired_fields(now=1000, limit=10)
    ('listpackex', [b'name'])
    """

    __slots__ = ("compact", "deadlines", "fields")

    def __init__(self, limits: Limits) -> None:
        self.limits = limits
        self.accounted = 0
        self.journal = None
        self.memory = BASE_BYTES
        self.compact = True
        self.fields: Fields = make_fields()
        self.deadlines: FieldDeadlines | None = None

    @property
    def min_deadline(self) -> int:
        """The earliest field deadline, in Unix milliseconds, or NO_DEADLINE."""
        deadlines = self.deadlines
        return NO_DEADLINE if deadlines is None else deadlines.min_deadline

    @property
    def packable_elements(self) -> Fields | None:
        """The fields if the hash can be packed (:class:`Packable`), otherwise None.

        That requires the listpack encoding, and that no field has ever had a TTL.
        """
        return self.fields if self.compact and self.deadlines is None else None

    def measure(self) -> None:
        """Recompute `memory`."""
        deadlines = self.deadlines
        deadline_bytes = 0 if deadlines is None else deadlines.memory
        self.memory = BASE_BYTES + self.fields.allocated + deadline_bytes

    @staticmethod
    def from_entries(limits: Limits, entries: list[bytes]) -> Hash:
        """Make a hash from alternating fields and values, as if they were set in this order."""
        result = Hash(limits)
        fields = result.fields
        max_length = fields.fill(entries)
        result.compact = (
            len(fields) <= limits.hash_max_listpack_entries
            and max_length <= limits.hash_max_listpack_value
        )
        result.memory = BASE_BYTES + fields.allocated
        return result

    def __len__(self) -> int:
        return len(self.fields)

    def __contains__(self, field: bytes) -> bool:
        return field in self.fields

    def encoding(self) -> str:
        if not self.compact:
            return "hashtable"
        return "listpack" if self.deadlines is None else "listpackex"

    def has_expiring_elements(self) -> bool:
        return self.min_deadline != NO_DEADLINE

    def needs_index(self) -> bool:
        return self.min_deadline != NO_DEADLINE

    def get(self, field: bytes) -> bytes | None:
        return self.fields.get(field)

    def set(self, field: bytes, value: bytes, keep_deadline: bool = False) -> bool:
        """Set a field and return whether it is new. Remove its deadline unless `keep_deadline`."""
        if self.journal is not None:
            self._keep(field)
        fields = self.fields
        old = fields.put(field, value, keep_deadline)
        if self.compact:
            limits = self.limits
            if (
                len(value) > limits.hash_max_listpack_value
                or len(field) > limits.hash_max_listpack_value
                or len(fields) > limits.hash_max_listpack_entries
            ):
                self.compact = False
        if old > 0 and self.deadlines is not None:
            self.deadlines.discard(field, old)
        self.measure()
        return old < 0

    def prepare_for_insert(self, count: int) -> None:
        """Convert to the hashtable encoding if ``count`` exceeds hash-max-listpack-entries.

        ``count`` is the number of fields in the command, including any that already exist.
        """
        if count > self.limits.hash_max_listpack_entries:
            self.compact = False

    def delete(self, field: bytes) -> bool:
        """Delete a field and return whether it existed."""
        if self.journal is not None:
            self._keep(field)
        fields = self.fields
        old = fields.delete(field)
        if old < 0:
            return False
        if old > 0 and self.deadlines is not None:
            self.deadlines.discard(field, old)
        self.measure()
        return True

    def make_journal(self) -> HashJournal | None:
        # A hash with a single bucket keeps insertion order, and a journal cannot restore that
        # order. Return None for such a hash, so that it is copied for the rollback instead.
        if self.fields.size == 1:
            return None
        return HashJournal(self.compact, self.deadlines is not None)

    def roll_back(self, journal: Journal) -> None:
        kept = cast("HashJournal", journal)
        for field, old in kept.values.items():
            if old is None:
                self.delete(field)
            else:
                self.set(field, old)
        if kept.deadlines is None:
            self.deadlines = None
        else:
            for field, deadline in kept.deadlines.items():
                self.set_deadline(field, deadline)
        self.compact = kept.compact
        self.measure()

    def _keep(self, field: bytes) -> None:
        cast("HashJournal", self.journal).keep(self.fields, field)

    # Deadlines.

    def deadline(self, field: bytes) -> int | None:
        """Return when a field expires, in Unix milliseconds, or None if it does not."""
        return None if self.deadlines is None else self.fields.deadline(field) or None

    def set_deadline(self, field: bytes, time: int) -> None:
        """Set the deadline of an existing field to `time`, in Unix milliseconds."""
        if self.journal is not None:
            self._keep(field)
        time = max(1, time)  # 0 would mean that the field does not expire
        old = self.fields.set_deadline(field, time)
        if old == time:
            return
        deadlines = self.deadlines
        if deadlines is None:
            deadlines = self.deadlines = FieldDeadlines()
        if old:
            deadlines.move(field, old, time)
        else:
            deadlines.add(field, time)
        self.measure()

    def remove_deadline(self, field: bytes) -> bool:
        """Remove a field's TTL and return whether it had one."""
        if self.deadlines is None or field not in self.fields:
            return False
        if self.journal is not None:
            self._keep(field)
        old = self.fields.set_deadline(field, 0)
        if not old:
            return False
        self.deadlines.discard(field, old)
        self.measure()
        return True

    def is_expired(self, field: bytes, now: int) -> bool:
        """Return whether a field has expired by `now`."""
        return self.min_deadline <= now and 0 < self.fields.deadline(field) <= now

    def expired_fields(self, now: int, limit: int) -> list[bytes]:
        """Return up to `limit` fields that have expired by `now`, earliest first."""
        return [] if self.deadlines is None else self.deadlines.expired_fields(now, limit)

    def iter_deadlines(self) -> Iterator[tuple[int, bytes]]:
        """Iterate over (deadline, field) pairs for the fields with a TTL, earliest first."""
        return iter(()) if self.deadlines is None else iter(self.deadlines)

    def without_expired(self, now: int) -> Hash:
        """Return a copy without the fields that have expired by `now`."""
        other = self.copy()
        for field in self.expired_fields(now, len(self.fields)):
            other.delete(field)
        return other

    # Reading.

    def keys(self) -> Iterator[bytes]:
        fields = self.fields
        return chain.from_iterable(map(fields.names, range(fields.size)))

    def values(self) -> Iterator[bytes]:
        fields = self.fields
        return chain.from_iterable(map(fields.values, range(fields.size)))

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        return chain.from_iterable(map(self._pairs, range(self.fields.size)))

    def _pairs(self, bucket: int) -> Iterator[tuple[bytes, bytes]]:
        words = self.fields.entries(bucket)
        return zip(words[::2], words[1::2], strict=True)

    def __iter__(self) -> Iterator[bytes]:
        return self.keys()

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """Return the next cursor (0 at the end) and about `count` fields, or all of a listpack."""
        fields = self.fields
        if self.compact:
            return 0, fields.names(ALL_BUCKETS)
        return scan_buckets(fields.names, fields.mask, fields.size, cursor, count)

    def random_field(self, rng: Random) -> bytes:
        """Return a uniformly random field. Raises IndexError if the hash is empty."""
        return random_name(self.fields, rng)

    def random_fields(self, rng: Random, n: int) -> list[bytes]:
        """Return n fields drawn independently, so fields may repeat.

        Raises IndexError if the hash is empty.
        """
        return random_names(self.fields, rng, n)

    def sample_fields(self, rng: Random, n: int) -> list[bytes]:
        """Return n distinct fields, or all if there are fewer; every subset is equally likely."""
        return sample_names(self.fields, rng, n)

    # Whole-value operations.

    def copy(self) -> Hash:
        other = Hash(self.limits)
        other.compact = self.compact
        other.fields = self.fields.copy()
        if self.deadlines is not None:
            other.deadlines = self.deadlines.copy()
        other.measure()
        return other

    def unpack(self, packed: bytes) -> None:
        self.fields.unpack(packed)
        self.measure()

    def drain(self, budget: int) -> bool:
        if self.deadlines is not None:
            if not self.deadlines.drain(budget):
                self.measure()
                return False
            self.deadlines = None
        fields = self.fields
        fields.drain(budget)
        self.memory = BASE_BYTES + fields.allocated
        return not len(fields)
