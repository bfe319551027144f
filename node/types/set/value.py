"""The set (Redis's `t_set.c`)."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from random import Random
from typing import TYPE_CHECKING, Final, cast

from mypy_extensions import mypyc_attr

from sentrio.node.protocol.number import is_integer
from sentrio.node.structures.collection import Limits, Packable
from sentrio.node.structures.fields import ALL_BUCKETS
from sentrio.node.structures.journal import Journal
from sentrio.node.structures.sampling import random_name, random_names, sample_names
from sentrio.node.structures.table import scan_buckets
from sentrio.node.types.set.members import EMPTY_BYTES, HASHTABLE, INTSET, LISTPACK, make_members
from sentrio.node.types.set.undo import SetJournal

if TYPE_CHECKING:
    from sentrio.node.native.containers import Members

BASE_BYTES: Final = 64 + EMPTY_BYTES
"""The memory of an empty set: this object and its member container."""

MAX_INTSET_ENTRIES: Final = 1 << 30
"""The hard limit on the size of an intset, regardless of set-max-intset-entries."""
MAX_BUCKETS_PER_READ: Final = 512
"""To iterate over a set with up to this many buckets, all members are listed at once."""
ENCODINGS: Final = ("intset", "listpack", "hashtable")


@mypyc_attr(acyclic=True)
class Set(Packable):
    """A set of byte strings. Order is unspecified, except that an intset is in ascending order.

    `elements` may be read directly (see :mod:`.members`), but must be changed only through this
    class, which keeps `memory` up to date. `form` is the encoding that Redis would report, as an
    index into ENCODINGS. Removing members never changes the encoding.

    >>> value = Set.from_members(Limits(), [b"2", b"1"])
    >>> value.encoding(), value.members()
    ('intset', [b'1', b'2'])
    >>> value.add(b"x"), value.encoding()
    (True, 'listpack')
    """

    __slots__ = ("elements",)

    def __init__(self, limits: Limits, first: bytes = b"0", expected: int = 0) -> None:
        """Make an empty set for a command that is about to add `expected` members.

        Redis chooses the encoding by this number, which includes duplicates, and by the first
        member (`setTypeCreate`).
        """
        self.limits = limits
        self.accounted = 0
        self.journal = None
        self.memory = BASE_BYTES
        self.elements: Members = make_members()
        if expected > limits.set_max_listpack_entries:
            if expected > limits.set_max_intset_entries or not is_integer(first):
                self.form = HASHTABLE
        elif expected > limits.set_max_intset_entries:
            self.form = LISTPACK

    @property
    def form(self) -> int:
        return self.elements.encoding

    @form.setter
    def form(self, form: int) -> None:
        self.elements.encoding = form

    @property
    def packable_elements(self) -> Members | None:
        return None if self.elements.encoding == HASHTABLE else self.elements

    def measure(self) -> None:
        self.memory = BASE_BYTES + self.elements.allocated

    def __len__(self) -> int:
        return len(self.elements)

    def __contains__(self, member: bytes) -> bool:
        return member in self.elements

    def encoding(self) -> str:
        return ENCODINGS[self.form]

    def prepare_for_insert(self, count: int) -> None:
        """Convert to the hashtable encoding if ``count`` exceeds the current encoding's limit.

        ``count`` is the number of members in the command, including any that already exist.
        """
        limits = self.limits
        form = self.form
        if (form == LISTPACK and count > limits.set_max_listpack_entries) or (
            form == INTSET and count > limits.set_max_intset_entries
        ):
            self.form = HASHTABLE

    def add(self, member: bytes) -> bool:
        """Add a member and return whether it is new."""
        elements = self.elements
        form = elements.add(member)
        if form < 0:
            return False
        if self.journal is not None:
            self._keep(member, False)
        if form != HASHTABLE:
            self._convert_after_add(member, form)
        self.memory = BASE_BYTES + elements.allocated
        return True

    def _convert_after_add(self, member: bytes, form: int) -> None:
        """Choose the encoding after a member was added."""
        limits = self.limits
        elements = self.elements
        count = len(elements)
        if form == INTSET:
            if is_integer(member):
                if count > min(limits.set_max_intset_entries, MAX_INTSET_ENTRIES):
                    self.form = HASHTABLE
                return
            elements.encoding = LISTPACK
            # The existing integers, of up to 20 characters, must also fit within
            # set-max-listpack-value.
            max_length = limits.set_max_listpack_value
            if max_length < 20 and any(
                len(other) > max_length for other in elements.names(ALL_BUCKETS)
            ):
                elements.encoding = HASHTABLE
                return
        if count > limits.set_max_listpack_entries or len(member) > limits.set_max_listpack_value:
            elements.encoding = HASHTABLE

    def update(self, members: Iterable[bytes]) -> int:
        """Add all members and return how many are new."""
        elements = self.elements
        before = len(elements)
        if (before and elements.encoding != HASHTABLE) or self.journal is not None:
            for member in members:
                self.add(member)
        else:
            elements.add_all(list(members))
            self._finish_bulk_add()
        return len(elements) - before

    @staticmethod
    def from_members(limits: Limits, members: Iterable[bytes], form: int = INTSET) -> Set:
        """Make a set as if the members were added in turn to an empty set of encoding `form`."""
        result = Set(limits)
        result.form = form
        result.update(members)
        return result

    @staticmethod
    def from_elements(limits: Limits, elements: Members, form: int) -> Set:
        """Like `from_members`, but take ownership of an existing container."""
        result = Set(limits)
        result.elements = elements
        result.form = form
        result._finish_bulk_add()
        return result

    def _finish_bulk_add(self) -> None:
        """Update `memory` and the encoding as if the members had been added one by one."""
        elements = self.elements
        self.memory = BASE_BYTES + elements.allocated
        elements.encoding = choose_encoding(self.limits, elements, elements.encoding)

    def remove(self, member: bytes) -> bool:
        """Remove a member and return whether it existed."""
        elements = self.elements
        if not elements.remove(member):
            return False
        if self.journal is not None:
            self._keep(member, True)
        self.memory = BASE_BYTES + elements.allocated
        return True

    def make_journal(self) -> SetJournal | None:
        # A set with a single bucket keeps insertion order, and a journal cannot restore that order.
        # Return None for such a set, so that it is copied for the rollback instead.
        return None if self.elements.size == 1 else SetJournal(self.form)

    def roll_back(self, journal: Journal) -> None:
        kept = cast("SetJournal", journal)
        self.form = HASHTABLE  # avoids conversions while the members are restored
        for member, existed in kept.existed.items():
            if existed:
                self.add(member)
            else:
                self.remove(member)
        self.form = kept.form
        self.measure()

    def _keep(self, member: bytes, existed: bool) -> None:
        cast("SetJournal", self.journal).keep(member, existed)

    def members(self) -> list[bytes]:
        """Return all members, in ascending order for an intset."""
        return self.elements.names(ALL_BUCKETS)

    def __iter__(self) -> Iterator[bytes]:
        """Iterate over the members, materializing a large set one bucket at a time."""
        elements = self.elements
        if elements.size <= MAX_BUCKETS_PER_READ or elements.encoding == INTSET:
            return iter(elements.names(ALL_BUCKETS))
        return chain.from_iterable(map(elements.names, range(elements.size)))

    def random_member(self, rng: Random) -> bytes:
        """Return a uniformly random member. Raises IndexError if the set is empty."""
        return random_name(self.elements, rng)

    def random_members(self, rng: Random, n: int) -> list[bytes]:
        """Return n members drawn independently, so members may repeat."""
        return random_names(self.elements, rng, n)

    def sample_members(self, rng: Random, n: int) -> list[bytes]:
        """Return n distinct members, or all if there are fewer; every subset is equally likely."""
        return sample_names(self.elements, rng, n)

    def pop_random(self, rng: Random) -> bytes:
        """Remove and return a random member. Raises IndexError if the set is empty."""
        elements = self.elements
        while True:
            member = elements.pop(rng.random())
            if member is not None:
                if self.journal is not None:
                    self._keep(member, True)
                self.memory = BASE_BYTES + elements.allocated
                return member

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """Return the next cursor (0 at the end) and about `count` members.

        An intset or a listpack is returned whole, as in Redis.
        """
        elements = self.elements
        if elements.encoding != HASHTABLE:
            return 0, elements.names(ALL_BUCKETS)
        return scan_buckets(elements.names, elements.mask, elements.size, cursor, count)

    def try_convert_to_intset(self) -> None:
        """Convert to an intset if all members are integers and there are few enough of them.

        Redis does this to the result of SINTERSTORE, regardless of the encodings of the inputs.
        """
        elements = self.elements
        count = len(elements)
        if count <= self.limits.set_max_intset_entries and elements.summarize()[1] == count:
            elements.encoding = INTSET

    def copy(self) -> Set:
        other = Set(self.limits)
        other.elements = self.elements.copy()
        other.measure()
        return other

    def unpack(self, packed: bytes) -> None:
        self.elements.unpack(packed)
        self.measure()

    def drain(self, budget: int) -> bool:
        elements = self.elements
        elements.drain(budget)
        self.measure()
        return not len(elements)


def choose_encoding(limits: Limits, elements: Members, form: int) -> int:
    """Return the encoding that an empty set would have after adding `elements` one by one.

    `form` is the set's initial encoding.
    """
    count = len(elements)
    if form == HASHTABLE or count > max(
        limits.set_max_intset_entries, limits.set_max_listpack_entries
    ):
        return HASHTABLE
    max_length, integers = elements.summarize()
    if form == INTSET:
        if integers > min(limits.set_max_intset_entries, MAX_INTSET_ENTRIES):
            return HASHTABLE
        if integers == count:
            return INTSET
    if count > limits.set_max_listpack_entries or max_length > limits.set_max_listpack_value:
        return HASHTABLE
    return LISTPACK
