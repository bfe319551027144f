"""Tallies in RDB files, in rewritten append-only files, and in digests."""

from __future__ import annotations

from collections.abc import Iterator

from sentrio.node.rdb.module import SavedFields
from sentrio.node.structures.collection import Limits
from sentrio.node.structures.digest import hash_digest, mix

from .value import Tally


def save(value: Tally) -> Iterator[bytes | int]:
    yield len(value.counts)
    for item, count in value.counts.items():
        yield item
        yield count


def load(fields: SavedFields, limits: Limits) -> Tally:
    value = Tally(limits)
    for _ in range(fields.read_integer()):
        value.add(fields.read_string(), fields.read_integer())
    return value


def rewrite(key: bytes, value: Tally) -> Iterator[list[bytes]]:
    for item, count in value.counts.items():
        yield [b"TALLY.ADD", key, item, b"%d" % count]


def mix_value(digest: int, value: Tally) -> int:
    for item, count in value.counts.items():
        digest ^= hash_digest(mix(mix(0, item), b"%d" % count))  # XOR: the order does not matter
    return digest
