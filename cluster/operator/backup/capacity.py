"""Refuses a restore into servers that cannot hold the keys of the backup.

The memory that a backup's source used says little, since the target may compress strings while the
source did not, or the reverse. With `--flush`, the target would lose its own data before the
restore fails.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final

import trio

from sentrio.cluster.operator.backup.servers import ShardMaster
from sentrio.cluster.operator.backup.verification import TYPES, Contents
from sentrio.cluster.operator.model.errors import Refused
from sentrio.node.keyspace.key_table import ENTRY_MEMORY
from sentrio.node.rdb.payload import serialized_size
from sentrio.node.structures.collection import Collection, Packable, Value
from sentrio.node.structures.compressed_string import estimate_saving

MAX_PACKED_ELEMENTS: Final = 1024


async def check_capacity(masters: Sequence[ShardMaster], contents: Contents) -> None:
    """Raise Refused if the least that the masters need for the keys exceeds their `maxmemory`."""
    limits = [each.memory_limit for each in masters]
    if not all(limits):
        return
    room = sum(max(limit, contents.memory.find_allowance(limit)) for limit in limits)
    if sum(file.inventory.memory for file in contents.files) <= room:
        return
    plain, saving = await _measure_keys(contents)
    if plain <= room:
        return
    if plain - saving > room:
        raise Refused(
            f"The backup's keys take at least {plain - saving} bytes even with compression, but "
            f"the target's `maxmemory` adds up to {sum(limits)} bytes. Raise that, or add shards."
        )
    for master in masters:
        if master.info.get("string_compression") != "1":
            raise Refused(
                f"The backup's keys take at least {plain} bytes, because {master.name} does not "
                f"compress strings, but the target's `maxmemory` adds up to {sum(limits)} bytes. "
                "Raise that, or set `string-compression yes` if the target is Sentrio."
            )


async def _measure_keys(contents: Contents) -> tuple[int, int]:
    """Return the least bytes of the keys, and what compression saves. Reads the files again."""
    now = int(time.time() * 1000)
    plain = saving = 0
    for file in contents.files:
        for records in file.read():
            for record in records:
                is_live = record.deadline is None or record.deadline > now
                if is_live and file.filter.find_slot(record) >= 0:
                    plain += ENTRY_MEMORY + len(record.key) + _measure_value(record.value)
                    if isinstance(record.value, bytes):
                        saving += estimate_saving(record.value)
            await trio.lowlevel.checkpoint()
    return plain, saving


def _measure_value(value: Value) -> int:
    if not isinstance(value, Collection):
        return len(value)
    # A server packs a small collection into about as many bytes as a file needs for it.
    if isinstance(value, Packable) and len(value) <= MAX_PACKED_ELEMENTS:
        return serialized_size(TYPES.codecs, value, False)
    return value.memory
