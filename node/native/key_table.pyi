"""The hash table of a database (key_table.c). node/keyspace/key_table.py has a Python fallback.

Times are in Unix milliseconds. ``now`` decides which keys have expired, and is the source of LRU
clocks. A ``KeyInfo`` is (key, deadline or None, access clock), and a ``Row`` is (key, value,
deadline or None, access clock). A *slot* is a bucket of the hash table, not a cluster slot.
"""

from collections.abc import Callable
from random import Random

from sentrio.node.structures.collection import Packable, Value
from sentrio.node.structures.compressed_string import CompressedString
from sentrio.node.structures.packer import Packer

KeyInfo = tuple[bytes, int | None, int]
Row = tuple[bytes, Value, int | None, int]

Span = tuple[int, int, int, bool]
"""The keys that a snapshot takes in one step: (start, stop, max_rows, only_marked).

They are in the slots from ``start`` to before ``stop``. The step ends after a slot that brings its
rows to ``max_rows``. With ``only_marked``, it takes only marked keys, and clears their marks.
"""
Batch = tuple[int, int, bytes, list[Row]]
"""The result of a step: (next slot, number of encoded keys, their encoding, the other keys)."""

def use_compression(
    kind: type[CompressedString], compress: Callable[[bytes], Value], min_size: int, /
) -> None:
    """Tell all tables the class of compressed strings, and how `KeyTable.load` makes them."""

def sum_memory(tables: list[KeyTable], /) -> int:
    """Return the total ``memory`` of tables. With `maxmemory`, this runs for every command."""

class Entry:
    """A description of a key, which later changes do not affect.

    value    None while the value is packed; use ``KeyTable.view`` to read it
    memory   the entry's size in bytes, excluding a collection or bytearray object
    """

    @property
    def key(self) -> bytes: ...
    @property
    def value(self) -> Value | None: ...
    @property
    def memory(self) -> int: ...

class KeyTable:
    """Maps keys to their values, deadlines and access clocks.

    With a ``packer``, small collections and bytearrays that have not been used recently are packed.
    A value keeps its identity as long as a caller holds a reference to it.

    memory     the table's size in bytes, excluding collection and bytearray objects
    saving     the bytes that its compressed strings would take in addition if they were plain
    marked     the number of marked keys
    size       the number of slots
    volatile   the number of keys with a deadline
    """

    def __init__(self, packer: Packer | None = None, /) -> None: ...
    @property
    def memory(self) -> int: ...
    @property
    def saving(self) -> int: ...
    @property
    def marked(self) -> int: ...
    @property
    def size(self) -> int: ...
    @property
    def volatile(self) -> int: ...
    def __len__(self) -> int: ...
    def __contains__(self, key: bytes) -> bool: ...

    # Reading.

    def find(self, key: bytes, now: object, touch: bool, /) -> Value | None:
        """Return a key's value, or None if it is missing or expired.

        With ``touch``, also update the key's access clock.
        """

    def read(self, key: bytes, now: object, touch: bool, /) -> Value | None:
        """Like :meth:`find`, but leave a packed collection packed, and return an unpacked copy.

        The caller must neither change nor store the result, nor rely on its ``memory``.
        """

    def probe(self, key: bytes, now: object, touch: bool, /) -> bool | None:
        """Like :meth:`find`, but return True instead of the value."""

    def find_many(self, words: list[bytes], now: object, touch: bool, /) -> list[Value | None]:
        """Call :meth:`find` for each of ``words[1:]``. The values must not be modified."""

    def stored(self, key: bytes, /) -> Value | None:
        """Return the value of a key, even if it has expired."""

    def view(self, key: bytes, /) -> Value:
        """Return the value of an existing key for reading only. A packed value stays packed."""

    def get_entry(self, key: bytes, /) -> Entry | None:
        """Describe a key, even if it has expired."""

    # Writing.

    def put(
        self, key: bytes, value: Value, now: object, keep_deadline: bool, /
    ) -> bool | Value | None:
        """Store a value, and return True if the key is new.

        Return False, and change nothing, if the key exists but has expired. Otherwise return the
        replaced value, or None if it was bytes, compressed or packed. Raises OverflowError for a
        key of 4 GiB or more.
        """

    def create(
        self,
        kind: type[Packable],
        words: list[bytes],
        max_count: int,
        max_size: int,
        now: object,
        /,
    ) -> int:
        """Store the elements ``words[2:]`` as a packed collection under the new key ``words[1]``.

        Return the number of elements. Return 0, and change nothing, if the key exists, if there are
        more than ``max_count`` elements, if an element is a duplicate or longer than ``max_size``
        bytes, or if the collection cannot be packed for another reason.
        """

    def replace(self, key: bytes, value: Value, /) -> Value | None:
        """Replace the value of an existing key, keeping its deadline and clock.

        Return the replaced value, or None if it was bytes, compressed or packed.
        """

    def prefetch_keys(self, words: list[bytes], /) -> None:
        """Prefetch the slots of the keys ``words[1::2]`` into the CPU cache, as for MSET."""

    def prefetch_requests(self, requests: list[list[bytes]], at: int, /) -> None:
        """Prefetch the keys of up to 32 requests from ``at`` on into the CPU cache.

        The key is assumed to be argv[1], or argv[3] for EVAL, FCALL and their variants.
        """

    def prefetch_slots(self, slot: int, count: int, /) -> None:
        """Prefetch the first entry of each of ``count`` slots (at most 32), from ``slot`` on.

        Also prefetch the second entries of the ``count`` slots before ``slot``, whose first entries
        the previous call has fetched.
        """

    def take(self, key: bytes, keep: bool, /) -> Value | None:
        """Remove a key and return its value.

        Make ``keep`` false if the contents are not needed. To save time, a packed collection is
        then returned as its packed bytes, and a short string as empty bytes.
        """

    def drain(self, budget: int, /) -> list[Value]:
        """Free about ``budget`` keys. Return their collection and bytearray objects.

        The index of cluster slots must not be used afterwards.
        """

    def defragment(self, slot: int, values: list[object], /) -> tuple[int, int, int]:
        """Move the entries of a few dozen slots, and their values, out of sparse slabs.

        Return the next slot, which is 0 at the end, and how many entries were visited and moved.
        Collections are appended to ``values``, because the caller must move their parts.
        A value that anything else refers to stays where it is.
        """

    def load(
        self,
        data: bytes,
        at: int,
        now: int,
        min_deadline: int,
        clock: int,
        compresses: bool = False,
        /,
    ) -> tuple[int, int]:
        """Insert consecutive RDB records from ``data[at:]``.

        Return the offset of the first record that the caller must read itself, and the number of
        keys inserted. Loading stops at a long string, a collection that would not be packed, an
        existing key, or a deadline before ``min_deadline``.

        ``clock`` is the LRU clock that idle times are subtracted from, or -1 to ignore them.
        With ``compresses``, strings are stored compressed if that saves enough.
        """

    def reserve(self, count: int, /) -> None:
        """Allocate slots for about ``count`` keys, at most a million, if the table is empty."""

    # Clocks and deadlines. The methods that return None raise KeyError if the key does not exist.

    def clock(self, key: bytes, /) -> int: ...
    def set_clock(self, key: bytes, clock: int, /) -> None: ...
    def deadline(self, key: bytes, /) -> int | None: ...
    def set_deadline(self, key: bytes, deadline: int, /) -> None: ...
    def drop_deadline(self, key: bytes, /) -> bool:
        """Remove the deadline of a key. Return whether it had one."""

    # Iteration and sampling.

    def rows(self, slot: int, max_count: int, /) -> tuple[int, list[Row]]:
        """Return the next slot and about ``max_count`` rows, starting at ``slot``.

        The next slot is ``size`` at the end of the table. The caller must not modify the values.
        Compressed strings are expanded.
        """

    def keys(self, slot: int, max_count: int, /) -> tuple[int, list[bytes]]:
        """Like :meth:`rows`, but return only the keys."""

    def keys_with_hash(self, hash_bits: int, /) -> list[bytes]:
        """Return the keys whose ``hash()`` has the same low 32 bits as ``hash_bits``."""

    def scan(self, cursor: int, count: int, /) -> tuple[int, list[bytes]]:
        """Return the next cursor, 0 at the end of the scan, and about ``count`` keys.

        A cursor is a position in the order of bit-reversed hashes. In that order, a slot is a
        contiguous interval at any size of the table. So every key that exists during the whole scan
        is returned at least once, even if slots are split or merged between two calls.
        """

    def expiring_key(self, position: int, /) -> KeyInfo:
        """Return the key at ``position``, 0 to ``volatile`` - 1, among the keys with a deadline.

        When a key loses its deadline, the last key moves into its position.
        """

    def clocks(self, slot: int, count: int, /) -> bytes:
        """Return the access clocks of the next ``count`` keys, in the order of :meth:`keys`.

        Each key yields a little-endian 64-bit number: the slot (32 bits), the key's index within
        its slot (8 bits), and the clock (24 bits). The iteration wraps around after the last slot.
        """

    def random_key(self, random: Random, /) -> bytes:
        """Return a uniformly random key. Raises IndexError if the table is empty."""

    # The keys of each cluster slot, expired ones included. A table that is not indexed reports
    # none.

    def index_cluster_slots(self) -> None:
        """List the keys by cluster slot, and keep these lists up to date from now on."""

    def count_in_cluster_slot(self, cluster_slot: int, /) -> int:
        """Return the length of a cluster slot's list."""

    def keys_in_cluster_slot(
        self, cluster_slot: int, start: int, stop: int, step: int, /
    ) -> list[bytes]:
        """Return a slice of a cluster slot's list. No argument may be negative.

        A new key is appended to the list. When a key is removed, the last one takes its position.
        """

    def used_cluster_slots(self) -> bytes:
        """Return a little-endian bitmap of the cluster slots that have keys."""

    # Snapshots. Each key has a mark, which is clear in a new key and survives changes of its value.

    def invert_marks(self) -> None:
        """Set the marks that are clear and clear the others, in constant time."""

    def mark(self, key: bytes, /) -> bool:
        """Set a key's mark. Return whether the key exists and was not marked."""

    def find_marked(self, key: bytes, /) -> int:
        """Return the slot of a key, or -1 unless the key exists and is marked."""

    def clear_marks(self, start: int, stop: int, /) -> None:
        """Clear the marks of the keys in the slots from ``start`` to before ``stop``."""

    def clear_marks_in_cluster_slot(self, cluster_slot: int, start: int, stop: int, /) -> None:
        """Clear the marks in a slice of a cluster slot's list. It may span at most 64 positions."""

    def take_rows(self, span: Span, /) -> Batch:
        """Return the keys of a span as rows, which must not be modified. Nothing is expanded."""

    def records(self, span: Span, clock: int, compress: bool, /) -> Batch:
        """Like :meth:`take_rows`, but encode the keys that C can serialize as RDB records.

        ``clock`` is the LRU clock that idle times are measured from, or -1 to omit them.
        ``compress`` enables LZF for long strings.
        """

    def requests(self, span: Span, /) -> Batch:
        """Like :meth:`records`, but encode keys as the commands that recreate them."""

    def requests_in_cluster_slot(self, cluster_slot: int, start: int, stop: int, /) -> Batch:
        """Like :meth:`requests`, but take the unmarked keys of such a slice, and mark them.

        The strings share one MSET, because a command for each would cost the receiving node several
        times as much as storing them. The batch's next slot is 0.
        """
