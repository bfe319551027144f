"""A table of which every node has a copy: settings, users, scripts and routers.

Each entry is a last-writer-wins register. Its *version* is a hybrid logical clock (Kulkarni et al.,
2014): microseconds of the wall clock, but later than every version that the node has seen, followed
by 64 bits that identify the node. So copies converge in whatever order they get the entries.

An entry that expires, is evicted or is flushed must not return from another copy. So each kind has
a *low watermark*, itself an entry, up to which versions are rejected.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

from sentrio.cluster.machine.message import Malformed

# The kinds of entries. A node that catches up gets them in this order.
WATERMARK: Final = 0  # by the number of the kind that it limits
DIRECTIVE: Final = 1  # by name; the value is that of CONFIG GET
USER: Final = 2  # by name; the value is the line of ACL LIST, or empty for a deleted user
ROUTER: Final = 3  # by address
SCRIPT_FLUSH: Final = 4  # one entry, whose version is that of the last SCRIPT FLUSH
LOADED_SCRIPT: Final = 5  # by SHA1; the value is the text
EVAL_SCRIPT: Final = 6  # the same, for scripts that came by EVAL

MAX_ROUTER_SILENCE_MS: Final = 15_000  # three announcements, after which a router counts as down

MEGABYTE: Final = 1024 * 1024
# The most entries and bytes of each kind. Beyond them, the oldest are evicted.
LIMITS: Final = {
    WATERMARK: (16, MEGABYTE),
    DIRECTIVE: (1000, MEGABYTE),
    USER: (10_000, 8 * MEGABYTE),
    ROUTER: (1000, MEGABYTE),
    SCRIPT_FLUSH: (1, MEGABYTE),
    LOADED_SCRIPT: (5000, 16 * MEGABYTE),
    EVAL_SCRIPT: (500, 4 * MEGABYTE),
}
MAX_ENTRY_BYTES: Final = MEGABYTE

NODE_BITS: Final = 64
VERSION_BYTES: Final = 16
MAX_VERSION: Final = 1 << 126  # leaves room for the versions that follow
_HEAD: Final = struct.Struct(">B16sII")  # kind, version, and the lengths of name and value


class SharedEntry(NamedTuple):
    """One version of an entry."""

    kind: int
    name: bytes
    version: int
    value: bytes

    @property
    def size(self) -> int:
        """The bytes of its encoding."""
        return _HEAD.size + len(self.name) + len(self.value)

    @property
    def time_ms(self) -> int:
        """When it was written, in Unix milliseconds."""
        return (self.version >> NODE_BITS) // 1000


class SharedTable:
    """One node's copy. ``digest`` is equal in equal copies, and 0 in an empty one.

    >>> first, second = SharedTable("a"), SharedTable("b")
    >>> old = SharedEntry(DIRECTIVE, b"hz", first.next_version(1000), b"10")
    >>> new = SharedEntry(DIRECTIVE, b"hz", second.next_version(2000), b"20")
    >>> first.merge(old), first.merge(new), second.merge(new), second.merge(old)
    (True, True, True, False)
    >>> first.digest == second.digest
    True
    """

    def __init__(self, node_name: str) -> None:
        self.digest = 0
        self.evicted = 0  # entries that have exceeded a limit
        self._node = _hash(node_name.encode())
        self._latest_us = 0
        self._entries: dict[int, dict[bytes, SharedEntry]] = {kind: {} for kind in LIMITS}
        self._sizes = dict.fromkeys(LIMITS, 0)

    @property
    def size(self) -> int:
        """The bytes of all entries."""
        return sum(self._sizes.values())

    def next_version(self, wall_us: int) -> int:
        """Return a version later than all that this node has seen or made."""
        self._latest_us = max(self._latest_us + 1, wall_us)
        return self._latest_us << NODE_BITS | self._node

    def find(self, kind: int, name: bytes) -> SharedEntry | None:
        """Return an entry, or None."""
        return self._entries[kind].get(name)

    def select(self, *kinds: int) -> list[SharedEntry]:
        """Return the entries of these kinds, or of all."""
        return [entry for kind in kinds or LIMITS for entry in self._entries[kind].values()]

    def is_newer(self, entry: SharedEntry) -> bool:
        """Return whether :meth:`merge` would accept this version."""
        known = self.find(entry.kind, entry.name)
        if known is not None:
            return entry.version > known.version
        watermark = self.find(WATERMARK, bytes([entry.kind]))
        return watermark is None or entry.version > watermark.version

    def merge(self, entry: SharedEntry) -> bool:
        """Store an entry unless it is outdated or too large. Return whether it is stored."""
        if entry.size > MAX_ENTRY_BYTES or not self.is_newer(entry):
            return False
        self._latest_us = max(self._latest_us, entry.version >> NODE_BITS)
        self._remove(entry.kind, entry.name)
        entries = self._entries[entry.kind]
        entries[entry.name] = entry
        self._sizes[entry.kind] += entry.size
        self.digest ^= _hash_version(entry)
        if entry.kind == WATERMARK:
            for old in self.select(entry.name[0]):
                if old.version <= entry.version:
                    self._remove(old.kind, old.name)
        max_entries, max_bytes = LIMITS[entry.kind]
        while len(entries) > max_entries or self._sizes[entry.kind] > max_bytes:
            self.evicted += 1
            self.merge(make_watermark(entry.kind, min(each.version for each in entries.values())))
        return entry.name in entries

    def _remove(self, kind: int, name: bytes) -> None:
        entry = self._entries[kind].pop(name, None)
        if entry is not None:
            self._sizes[kind] -= entry.size
            self.digest ^= _hash_version(entry)


def make_watermark(kind: int, version: int) -> SharedEntry:
    """Return the entry that removes all of a kind up to a version."""
    return SharedEntry(WATERMARK, bytes([kind]), version, b"")


def encode_entries(entries: Iterable[SharedEntry]) -> bytes:
    """Return the wire format of entries."""
    return b"".join(
        _HEAD.pack(kind, version.to_bytes(VERSION_BYTES), len(name), len(value)) + name + value
        for kind, name, version, value in entries
    )


def decode_entries(data: bytes) -> list[SharedEntry]:
    """Return the entries, without those of unknown kinds. Raises Malformed."""
    entries = []
    at = 0
    while at < len(data):
        if at + _HEAD.size > len(data):
            raise Malformed("truncated entry of the shared table")
        kind, raw, name_bytes, value_bytes = _HEAD.unpack_from(data, at)
        middle = at + _HEAD.size + name_bytes
        name, version = data[at + _HEAD.size : middle], int.from_bytes(raw)
        at = middle + value_bytes
        if at > len(data) or version > MAX_VERSION:
            raise Malformed("invalid entry of the shared table")
        if kind in LIMITS and (kind != WATERMARK or _names_kind(name)):
            entries.append(SharedEntry(kind, name, version, data[middle:at]))
    return entries


def _names_kind(name: bytes) -> bool:
    return len(name) == 1 and name[0] in LIMITS and name[0] != WATERMARK


def _hash_version(entry: SharedEntry) -> int:
    return _hash(b"%d %d %b" % (entry.kind, entry.version, entry.name))


def _hash(data: bytes) -> int:
    return int.from_bytes(hashlib.sha256(data).digest()[:8])
