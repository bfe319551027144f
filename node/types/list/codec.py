"""RDB encoding, AOF rewrite and DEBUG DIGEST for lists.

Lists are saved in Redis 7.0's format and get Redis 7.2's encodings when loaded.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from librt.strings import BytesWriter

from sentrio.node.keyspace.data_type import batch_requests
from sentrio.node.rdb.codec import Codec, ValueReader
from sentrio.node.rdb.format import (
    LIST,
    LIST_QUICKLIST,
    LIST_QUICKLIST_2,
    LIST_ZIPLIST,
    NODE_PACKED,
    NODE_PLAIN,
    write_length,
)
from sentrio.node.rdb.input import RdbInput
from sentrio.node.rdb.output import write_string
from sentrio.node.rdb.packed import (
    decode_listpack,
    decode_ziplist,
    encode_listpack,
)
from sentrio.node.structures.collection import Collection, Limits
from sentrio.node.structures.digest import mix, mix_number
from sentrio.node.structures.listpack import (
    EMPTY_LISTPACK_BYTES,
    MIN_AMBIGUOUS_BYTES,
    SIZE_LIMITS,
    SIZE_SAFETY_LIMIT_BYTES,
    has_ambiguous_string,
    is_ambiguous,
    measure_entry,
)
from sentrio.node.structures.part import Part
from sentrio.node.types.list.value import List

OBJECT_TYPE: Final = 1
"""Redis's object type number, which is mixed into the digest."""


def load(source: RdbInput, rdb_type: int, limits: Limits) -> List | ValueReader:
    """Load a list stored as a single blob, or else return an incremental reader for its nodes."""
    if rdb_type == LIST_ZIPLIST:
        return _choose_encoding(List.from_elements(limits, decode_ziplist(source.read_string())), 1)
    return _NodeReader(limits, rdb_type, source.read_length())


class _NodeReader(ValueReader):
    """Reads the nodes of a quicklist, or the individual elements of the original list format."""

    __slots__ = ("_list", "_rdb_type", "_remaining", "_nodes")

    def __init__(self, limits: Limits, rdb_type: int, count: int) -> None:
        self._list = List(limits)
        self._rdb_type = rdb_type
        self._remaining = count
        self._nodes = 1 if rdb_type == LIST else 0

    def read(self, source: RdbInput) -> Collection:
        while self._remaining:
            source.begin_step()
            if self._rdb_type == LIST:
                self._list.push_right(source.read_string())
            elif self._rdb_type == LIST_QUICKLIST:
                self._add_node(decode_ziplist(source.read_string()))
            else:
                self._read_node(source)
            self._remaining -= 1
        return _choose_encoding(self._list, self._nodes)

    def _read_node(self, source: RdbInput) -> None:
        container = source.read_length()
        if container == NODE_PACKED:
            self._add_node(decode_listpack(source.read_string()))
        elif container == NODE_PLAIN:
            element = source.read_string()
            if not element:
                raise ValueError("Empty quicklist node")
            self._list.push_right(element)
            self._nodes += 2  # count it twice, so that the list never gets the listpack encoding
        else:
            raise ValueError(f"Unknown quicklist node type {container}")

    def _add_node(self, entries: list[bytes]) -> None:
        self._list.extend_right(entries)
        self._nodes += 1


def _choose_encoding(value: List, nodes: int) -> List:
    """Set the encoding of a list that was loaded from ``nodes`` nodes, and return the list."""
    fill = value.limits.list_max_listpack_size
    if nodes != 1:
        value.compact = False
    elif fill < 0:
        limit = SIZE_LIMITS[-fill - 1] if fill >= -5 else SIZE_LIMITS[-1]
        value.compact = value.elements.listpack_size <= limit
    else:
        value.compact = value.count <= max(fill, 1)
    return value


def choose_type(value: List, dialect: int) -> int:
    return LIST_QUICKLIST_2


def save(out: BytesWriter, value: List, rdb_type: int, compress: bool) -> Iterator[None]:
    if value.compact:
        node = value.range(0, value.count)
        if value.elements.listpack_size < MIN_AMBIGUOUS_BYTES or not has_ambiguous_string(node):
            write_length(out, 1)
            out.append(NODE_PACKED)
            write_string(out, encode_listpack(node), compress)
            return
    counts: list[int] = []
    for count in _count_by_node(value):
        counts.append(count)
        yield None
    write_length(out, len(counts))
    elements = iter(value)
    for count in counts:
        node = list(islice(elements, count))
        if count == 1 and is_ambiguous(len(node[0])):
            out.append(NODE_PLAIN)
            write_string(out, node[0], compress)
        else:
            out.append(NODE_PACKED)
            write_string(out, encode_listpack(node), compress)
        yield None


def _count_by_node(value: List) -> Iterator[int]:
    """Yield the number of elements in each node, as Redis's quicklist would divide the list.

    An element of an ambiguous size gets a node of its own, which then needs no listpack.
    """
    fill = value.limits.list_max_listpack_size
    max_size = SIZE_SAFETY_LIMIT_BYTES
    max_count = max(fill, 1)
    if fill < 0:
        max_size = SIZE_LIMITS[-fill - 1] if fill >= -5 else SIZE_LIMITS[-1]
        max_count = len(value)
    count = 0
    size = EMPTY_LISTPACK_BYTES
    for element in value:
        entry_size = max_size if is_ambiguous(len(element)) else measure_entry(element)
        if count and (size + entry_size > max_size or count >= max_count):
            yield count
            count = 0
            size = EMPTY_LISTPACK_BYTES
        count += 1
        size += entry_size
    if count:
        yield count


def rewrite(key: bytes, value: List) -> Iterator[list[bytes]]:
    return batch_requests(b"RPUSH", key, zip(value))


def mix_value(digest: int, value: List) -> int:
    digest = mix_number(digest, OBJECT_TYPE)
    for element in value:
        digest = mix(digest, element)
    return digest


def read_part(value: List, part: Part) -> list[bytes]:
    start, stop = part.take_range(len(value))
    return [b"%d" % len(value), *value.range(start, stop)]


CODEC: Final = Codec(
    (LIST, LIST_ZIPLIST, LIST_QUICKLIST, LIST_QUICKLIST_2), load, choose_type, save
)
