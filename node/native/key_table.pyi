"""The hash table of a database, in C (key_table.c). key_table.py has a version in Python.

Times are in Unix milliseconds. ``now`` decides what has expired, and sets access clocks. A *note*
is a key, its deadline (None if it does not expire), and its access clock.
"""

from random import Random

from sentrio.node.structures.collection import Packable, Value
from sentrio.node.structures.packer import Packer

KeyInfo = tuple[bytes, int | None, int]
Row = tuple[bytes, Value, int | None, int]

def set_shared(is_shared: bool, /) -> None:
    """Note whether a child process shares the memory of all tables.

    Meanwhile, commands do not update access clocks, since that would copy the memory.
    """

def enter_fork_child() -> None:
    """Return copies of strings from now on, in a child process that shares the memory.

    A reference would be counted in the string's object, and the system would copy that page.
    """

class Entry:
    """A key in a table.

    ``value`` is None if it is packed: ``KeyTable.view`` returns it then. ``memory``: its bytes,
    without a value that is an object. ``index_position`` is for the key index, which may keep
    entries.
    """

    index_position: int
    @property
    def key(self) -> bytes: ...
    @property
    def value(self) -> Value | None: ...
    @property
    def memory(self) -> int: ...

class KeyTable:
    """Keys with their values, deadlines and access clocks.

    With a ``packer``, small collections that no command has needed for a while are packed. While a
    caller has a reference to a value, it stays the same object.

    ``memory``: its bytes, without values that are objects. ``size``: the number of slots.
    ``volatile``: the number of keys with a deadline.
    """

    def __init__(self, packer: Packer | None = None, /) -> None: ...
    @property
    def memory(self) -> int: ...
    @property
    def size(self) -> int: ...
    @property
    def volatile(self) -> int: ...
    def __len__(self) -> int: ...
    def __contains__(self, key: bytes) -> bool: ...

    # Reading.

    def find(self, key: bytes, now: object, touch: bool, /) -> Value | None:
        """Return the value of a key that has not expired, and set its clock if ``touch``."""

    def find_many(self, words: list[bytes], now: object, touch: bool, /) -> list[Value | None]:
        """Do the same for all words but the first, for a command that changes no collection."""

    def stored(self, key: bytes, /) -> Value | None:
        """Return the value of a key, even if it has expired."""

    def view(self, key: bytes, /) -> Value:
        """Return the value of an existing key, only for reading: a packed one remains packed."""

    def get_entry(self, key: bytes, /) -> Entry | None: ...

    # Changing.

    def put(
        self, key: bytes, value: Value, now: object, keep_deadline: bool, /
    ) -> bool | Value | None:
        """Store a value, and return True if the key is new.

        Return False, and change nothing, if the key exists but has expired. Otherwise return the
        value that was replaced, or None if it was no object. Raises OverflowError if the key has
        4 GiB or more.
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
        """Store the elements in a request, from the third word on, under its second word.

        Return how many there are. Return 0, and change nothing, if the key exists, if there are
        more than ``most`` elements, if one is longer than ``longest`` bytes or equals another, or
        if the collection would not be packed for another reason.
        """

    def replace(self, key: bytes, value: Value, /) -> Value | None:
        """Do the same for an existing key, which keeps its deadline and clock."""

    def prefetch_keys(self, words: list[bytes], /) -> None:
        """Prepare for storing many keys: every second word, from the second one on."""

    def prefetch_requests(self, requests: list[list[bytes]], at: int, /) -> None:
        """Prepare for up to 32 requests, from ``at`` on. Their second words may be keys."""

    def take(self, key: bytes, keep: bool, /) -> Value | None:
        """Remove a key, and return its value, or, unless ``keep``, bytes for a packed one."""

    def drain(self, budget: int, /) -> list[Value]:
        """Free about ``budget`` keys. Return the values among them that are objects."""

    def load(
        self,
        data: bytes,
        at: int,
        now: int,
        min_deadline: int,
        clock: int,
        entries: list[Entry] | None,
        /,
    ) -> tuple[int, int]:
        """Insert the keys that follow each other in an RDB file, from a place in ``data`` on.

        Return the place of the first record that is left to the caller, and how many keys were
        inserted. Their entries are appended to ``entries``. Left are long strings, collections that
        would not be packed, keys that exist, and those that expire before ``earliest``.

        ``clock``: that from which idle times are subtracted, or -1 if they do not count.
        """

    def reserve(self, count: int, /) -> None:
        """Allocate slots for about ``count`` keys, at most a million, if the table is empty."""

    # Clocks and deadlines. The methods that return None raise KeyError if the key does not exist.

    def clock(self, key: bytes, /) -> int: ...
    def set_clock(self, key: bytes, clock: int, /) -> None: ...
    def deadline(self, key: bytes, /) -> int | None: ...
    def set_deadline(self, key: bytes, deadline: int, /) -> None: ...
    def drop_deadline(self, key: bytes, /) -> bool:
        """Let a key never expire. Return whether it had a deadline."""

    # Iteration and sampling.

    def rows(self, slot: int, max_count: int, /) -> tuple[int, list[Row]]:
        """Return about ``most`` keys with all that belongs to them, from a slot on.

        The first item is the slot to continue from, which is ``size`` at the end. The caller must
        not change the values.
        """

    def records(
        self, slot: int, max_count: int, clock: int, compress: bool, /
    ) -> tuple[int, int, bytes, list[Row]]:
        """Return keys from a slot on, those that are simple as records of an RDB file.

        The items are the slot to continue from, the number of simple keys, their records, and about
        ``most`` rows of other keys. ``clock``: that from which idle times are measured, or -1 for a
        file without them. ``compress``: whether long strings are compressed.
        """

    def requests(self, slot: int, max_count: int, /) -> tuple[int, int, bytes, list[Row]]:
        """Do the same, but write simple keys as the commands that recreate them."""

    def keys(self, slot: int, max_count: int, /) -> tuple[int, list[bytes]]:
        """Return the keys alone, in the same order."""

    def scan(self, cursor: int, count: int, /) -> tuple[int, list[bytes]]:
        """Return the next cursor, 0 at the end of the scan, and about ``count`` keys.

        A cursor is a position in the order of bit-reversed hashes. In that order, a slot is a
        contiguous interval at any size of the table. So every key that exists during the whole scan
        is returned at least once, even if slots are split or merged between two calls.
        """

    def expiring_key(self, position: int, /) -> KeyInfo:
        """Return one of the ``volatile`` keys. The last one takes the place of a removed one."""

    def sample(self, fraction: float, max_count: int, /) -> list[KeyInfo]:
        """Return up to ``most`` keys of consecutive slots. A sparse table may yield fewer.

        ``share``, from 0 to below 1, is the place of the first slot.
        """

    def random_key(self, random: Random, /) -> bytes:
        """Return a random key, each with the same probability. Raises IndexError without keys."""
