"""Keeps the two keys of a compaction rule in step while a migration follows its source.

A replication stream names only the series that has got a sample, and not the destinations to which
its rules have written.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from typing import Final

from sentrio.cluster.operator.backup.bundled import parse_module_value
from sentrio.cluster.operator.backup.servers import ShardMaster
from sentrio.cluster.operator.migrate.changes import KeyChange, Name
from sentrio.cluster.operator.migrate.equality import (
    list_rules,
    read_samples,
)
from sentrio.cluster.operator.migrate.module_keys import SERIES_TYPE, fetch_series_info
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.codec import Reply
from sentrio.node.modules.timeseries.aggregators import AGGREGATORS
from sentrio.node.protocol.slots import key_slot
from sentrio.node.rdb.reader import RdbRecord
from sentrio.node.structures.module_value import ModuleValue

SAMPLE_COMMANDS: Final = (b"TS.ADD", b"TS.INCRBY", b"TS.DECRBY", b"TS.DEL")


def is_series(record: RdbRecord | None) -> bool:
    """Return whether a key holds a time series."""
    value = None if record is None else record.value
    return isinstance(value, ModuleValue) and value.type_name == SERIES_TYPE


def may_need_router(changes: Sequence[KeyChange]) -> bool:
    """Return whether a key's changes may write to the destination of a rule, in any slot."""
    return any(each.command and each.command[0] in SAMPLE_COMMANDS for each in changes)


async def find_linked_series(
    pool: NodePool, master: ShardMaster, series: Iterable[Name]
) -> tuple[set[Name], set[Name]]:
    """Return the sources and the destinations that these series name, in any slot.

    Leaves out the series that ``master`` does not serve. Raises Unreachable.
    """
    sources: set[Name] = set()
    destinations: set[Name] = set()
    served: dict[int, list[bytes]] = {}
    for database, key in series:
        if master.slots >> key_slot(key) & 1:
            served.setdefault(database, []).append(key)
    for database, keys in served.items():
        for info in (await fetch_series_info(pool, master, database, keys)).values():
            destinations |= {(database, rule[0]) for rule in info[b"rules"]}
            if info[b"sourceKey"] is not None:
                sources.add((database, info[b"sourceKey"]))
    return sources, destinations


def list_new_samples(
    original: RdbRecord, info: dict[bytes, Reply], copy: RdbRecord | None
) -> list[KeyChange] | None:
    """Return the commands that append a series's latest samples to its copy.

    ``info`` is the original's TS.INFO. Returns None unless the copy has the same compaction rules.
    """
    if copy is None or not is_series(copy):
        return None
    ours, theirs = (parse_module_value(each.value).content for each in (original, copy))
    rules = {
        (key, ms, AGGREGATORS.get(name.lower()), *rest) for key, ms, name, *rest in info[b"rules"]
    }
    if rules != list_rules(theirs) or info[b"sourceKey"] != theirs.source:
        return None
    key, samples = copy.key, struct.iter_unpack("<qd", read_samples(ours, theirs.last_timestamp))
    commands = [
        [b"TS.ADD", key, b"%d" % timestamp, b"%r" % value, b"ON_DUPLICATE", b"LAST"]
        for timestamp, value in samples
    ]
    if original.deadline is not None:
        commands.append([b"PEXPIREAT", key, b"%d" % original.deadline])
    return [KeyChange(copy.db, key, command) for command in commands]
