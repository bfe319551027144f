"""A node's data as plain values, with all that replicas and files must preserve.

DEBUG DIGEST leaves out deadlines, consumer groups and function libraries.
"""

from __future__ import annotations

from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.structures.collection import Value
from sentrio.node.types.hash.value import Hash
from sentrio.node.types.list.value import List
from sentrio.node.types.set.value import Set
from sentrio.node.types.stream.consumer_group import ConsumerGroup
from sentrio.node.types.stream.value import Stream
from sentrio.node.types.zset.value import SortedSet


def describe_data(keyspace: Keyspace) -> dict[str, object]:
    """Return the value and the deadline of each key, expired or not, and the libraries."""
    data: dict[str, object] = {"libraries": sorted(keyspace.libraries)}
    for db in keyspace.databases:
        if db.count:
            for key, value, _, _ in db.rows():
                data[f"{db.index} {key!r}"] = _describe_value(keyspace, value), db.deadline(key)
    return data


def _describe_value(keyspace: Keyspace, value: Value) -> object:
    if isinstance(value, bytes | bytearray):
        return bytes(value)
    if isinstance(value, List):
        return list(value)
    if isinstance(value, Set):
        return set(value)
    if isinstance(value, SortedSet):
        return list(value.items())
    if isinstance(value, Hash):
        return dict(value.items()), sorted(value.iter_deadlines())
    if not isinstance(value, Stream):
        return keyspace.types.value_digest(value)
    entries = [
        (entry.time, entry.sequence, list(entry.words))
        for block in value.blocks
        for entry in block.entries()
    ]
    groups = {name: _describe_group(group) for name, group in value.groups.items()}
    return groups, value.last_id, value.max_deleted_id, value.entries_added, entries


def _describe_group(group: ConsumerGroup) -> object:
    pending = [(each.id, each.owner, each.delivery_count) for each in group.pending]
    return group.last_id, group.entries_read, sorted(group.consumers), pending
