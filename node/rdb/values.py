"""Builds values from the contents of an RDB file, with the encodings of Redis 7.2 after loading.

All functions raise ValueError for invalid data.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.protocol.number import format_integer, to_double
from sentrio.node.rdb.format import (
    HASH_LISTPACK,
    HASH_ZIPLIST,
    HASH_ZIPMAP,
    LIST_ZIPLIST,
    SET_INTSET,
    SET_LISTPACK,
    ZSET_LISTPACK,
    ZSET_ZIPLIST,
)
from sentrio.node.rdb.packed import (
    decode_intset,
    decode_listpack,
    decode_ziplist,
    decode_zipmap,
)
from sentrio.node.structures.collection import Collection, Limits
from sentrio.node.structures.listpack import SIZE_LIMITS
from sentrio.node.types.hash.value import LATEST, Hash
from sentrio.node.types.list.value import List
from sentrio.node.types.set.members import HASHTABLE, LISTPACK
from sentrio.node.types.set.value import Set
from sentrio.node.types.zset.value import SortedSet

NESTED: Final = (
    HASH_LISTPACK,
    HASH_ZIPLIST,
    HASH_ZIPMAP,
    LIST_ZIPLIST,
    SET_INTSET,
    SET_LISTPACK,
    ZSET_LISTPACK,
    ZSET_ZIPLIST,
)
"""Types of values that are written as a single string, which contains a packed encoding."""

_MODULE_LETTERS: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"


def decode_nested(kind: int, packed: bytes, limits: Limits) -> Collection:
    """Return the value of a type in NESTED; it may be empty."""
    if kind == HASH_LISTPACK:
        return hash_of(limits, decode_listpack(packed))
    if kind == ZSET_LISTPACK:
        return _sorted_set_of_texts(limits, decode_listpack(packed))
    if kind == SET_INTSET:
        return Set.from_members(limits, map(format_integer, decode_intset(packed)))
    if kind == SET_LISTPACK:
        return set_of(limits, decode_listpack(packed), LISTPACK)
    if kind == LIST_ZIPLIST:
        return settle_list(List.from_elements(limits, decode_ziplist(packed)), 1)
    if kind == HASH_ZIPLIST:
        return hash_of(limits, decode_ziplist(packed))
    if kind == HASH_ZIPMAP:
        return hash_of(limits, decode_zipmap(packed))
    return _sorted_set_of_texts(limits, decode_ziplist(packed))


def hash_of(limits: Limits, entries: list[bytes]) -> Hash:
    """Return a hash of alternating fields and values."""
    count = len(entries)
    if count & 1:
        raise ValueError("Hash with a field without a value")
    value = Hash.from_entries(limits, entries)
    if len(value) * 2 != count:
        raise ValueError("Duplicate hash fields detected")
    return value


def expiring_hash_of(limits: Limits, entries: list[bytes]) -> Hash:
    """Return a hash of fields, values and deadlines. A deadline of 0 means none."""
    if len(entries) % 3:
        raise ValueError("Hash with a field without a value or an expiry")
    pairs: list[bytes] = []
    for at in range(0, len(entries), 3):
        pairs.append(entries[at])
        pairs.append(entries[at + 1])
    value = hash_of(limits, pairs)
    for at in range(0, len(entries), 3):
        set_deadline(value, entries[at], int(entries[at + 2]))
    return value


def set_deadline(value: Hash, field: bytes, deadline: int) -> None:
    """Let a field expire at this time, in Unix milliseconds, unless it is 0."""
    if not 0 <= deadline <= LATEST:
        raise ValueError("Hash with an invalid expiry of a field")
    if deadline:
        value.set_deadline(field, deadline)


def set_for(limits: Limits, count: int) -> Set:
    """Return an empty set for `count` members that are added one by one."""
    value = Set(limits)
    if count > limits.set_max_intset_entries:
        value.form = HASHTABLE
    return value


def set_of(limits: Limits, entries: list[bytes], form: int) -> Set:
    """Return a set as if its members were added to an empty one of the encoding `form`."""
    value = Set.from_members(limits, entries, form)
    if len(value) != len(entries):
        raise ValueError("Duplicate set members detected")
    return value


def _sorted_set_of_texts(limits: Limits, entries: list[bytes]) -> SortedSet:
    count = len(entries)
    if count & 1:
        raise ValueError("Zset with a member without a score")
    scores: dict[bytes, float] = {}
    for at in range(0, count, 2):
        scores[entries[at]] = to_double(entries[at + 1])
    if len(scores) * 2 != count:
        raise ValueError("Duplicate zset members detected")
    for score in scores.values():
        if score != score:
            raise ValueError("Zset with NAN score detected")
    return SortedSet.from_scores(limits, scores)


def settle_list(value: List, nodes: int) -> List:
    """Set the encoding of a list that was read from this number of nodes, and return the list."""
    fill = value.limits.list_max_listpack_size
    if nodes != 1:
        value.compact = False
    elif fill < 0:
        limit = SIZE_LIMITS[-fill - 1] if fill >= -5 else SIZE_LIMITS[-1]
        value.compact = value.elements.weight <= limit
    else:
        value.compact = value.count <= max(fill, 1)
    return value


def module_name(number: int) -> str:
    """Return the name of a module, or of its type, that is encoded as a number."""
    return "".join([_MODULE_LETTERS[number >> shift & 63] for shift in range(58, 9, -6)])
