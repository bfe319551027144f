"""Compares the target's keys with the source's, while clients keep writing to the source."""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from contextlib import aclosing
from typing import Final, NamedTuple

from sentrio.cluster.operator.cli.display import Display, ProgressMeter
from sentrio.cluster.operator.deployment.errors import Failed
from sentrio.cluster.operator.tool.backup.servers import ShardMaster
from sentrio.cluster.operator.tool.backup.verification import TYPES
from sentrio.cluster.operator.tool.migration.changes import EXPIRY_MARGIN_MS, Name
from sentrio.cluster.operator.tool.migration.feeds import ChangeSource
from sentrio.cluster.operator.tool.migration.mirror import Mirror
from sentrio.cluster.operator.tool.migration.source import FETCH_KEYS
from sentrio.cluster.operator.tool.mover import format_key
from sentrio.node.client.info import count_keys, parse_subfields
from sentrio.node.rdb.reader import RdbRecord
from sentrio.node.structures.collection import Collection
from sentrio.node.structures.module_value import ModuleValue

SAMPLE_KEYS: Final = 10_000
"""How many keys of each shard are compared, unless a full comparison is requested."""
# The INFO keyspace fields that count hashes with expiring fields, in Redis and in Valkey.
EXPIRING_HASHES: Final = ("subexpiry", "keys_with_volatile_items")


class ComparisonResult(NamedTuple):
    """How many keys were compared, and how many of them differed and were copied again."""

    compared: int
    repaired: int


async def compare(mirror: Mirror, compares_all: bool, display: Display) -> ComparisonResult:
    """Compare the values and expiry times of source and target, and repair differences.

    Only a sample is compared, unless ``compares_all`` is set or the sample has a difference. Raises
    Failed if a key still differs after its repair.
    """
    limit = math.inf if compares_all else SAMPLE_KEYS
    repaired = 0
    total = sum(int(min(feed.candidate.keys, limit)) for feed in mirror.feeds)
    with display.progress("Verifying", 0, total) as meter:
        for feed in mirror.feeds:
            repaired += await _compare_shard(mirror, feed, limit, meter, display)
    if repaired and not compares_all:
        compared, more = await compare(mirror, True, display)
        return ComparisonResult(compared, repaired + more)
    return ComparisonResult(meter.keys_done, repaired)


def check_counts(
    sources: Sequence[ShardMaster], targets: Sequence[ShardMaster], skipped: int, display: Display
) -> None:
    """Raise Failed if the target has fewer keys than the source, apart from ``skipped`` ones.

    The source's writes must have stopped. Only keys that cannot expire are counted, since each side
    removes expired keys at its own pace.
    """
    wanted = sum(master.persistent_keys for master in sources)
    present = sum(master.persistent_keys for master in targets)
    lines = [parse_subfields(m.info[f"db{n}"]) for m in sources for n in count_keys(m.info)]
    expiring = sum(int(line.get(field, 0)) for line in lines for field in EXPIRING_HASHES)
    if present < wanted - expiring - skipped:
        raise Failed(
            f"The source has {wanted} keys without a TTL, and the target only {present}. Check "
            "that no client deletes keys on the target, and run the command again."
        )
    if present > wanted:
        display.say(f"The target has {present - wanted} more keys without a TTL than the source.")


async def _compare_shard(
    mirror: Mirror, feed: ChangeSource, limit: float, meter: ProgressMeter, display: Display
) -> int:
    compared = repaired = 0
    async with aclosing(mirror.scan(feed)) as steps:
        async for database, keys in steps:
            if different := await _find_differences(mirror, feed, database, keys):
                suspects = sorted(key for _, key in different)
                shown = format_key(suspects[0])
                display.warn(f"{len(suspects)} keys differ, such as {shown}. Copying them again.")
                await mirror.repair(feed, different)
                if different := await _find_differences(mirror, feed, database, suspects):
                    raise Failed(
                        f"The key {format_key(min(different)[1])} differs even after it was copied "
                        "again. Check that no client writes to the target, and its `maxmemory`."
                    )
                repaired += len(suspects)
            meter.add(keys=len(keys))
            compared += len(keys)
            if compared >= limit:
                break
    return repaired


async def _find_differences(
    mirror: Mirror, feed: ChangeSource, database: int, keys: Sequence[bytes]
) -> set[Name]:
    """Return the keys that differ, ignoring keys that change during the comparison."""
    feed.watched = {(database, key) for key in keys}
    await mirror.catch_up([feed])
    different = set()
    for at in range(0, len(keys), FETCH_KEYS):
        originals = await mirror.fetch(feed, database, keys[at : at + FETCH_KEYS])
        copies = await mirror.target.read(database, keys[at : at + FETCH_KEYS])
        for key, original, _ in originals:
            # Skip keys that have changed meanwhile (they are removed from `watched`), because
            # digesting a large value takes seconds.
            if original and (database, key) in feed.watched:
                if not _is_equal(original, copies[key]):
                    different.add((database, key))
    if different:
        await mirror.catch_up([feed])
    return different & feed.watched


def _is_equal(original: RdbRecord, copy: RdbRecord | None) -> bool:
    """Return whether the target's copy of a key matches the source's original.

    A key that is about to expire may be missing on the target. Values with expiring elements are
    not compared.
    """
    value = original.value
    if isinstance(value, Collection) and value.has_expiring_elements():
        return True
    if copy is None:
        deadline = original.deadline
        return deadline is not None and deadline <= time.time() * 1000 + EXPIRY_MARGIN_MS
    if original.deadline != copy.deadline:
        return False
    # For a module value, compare only the type, since two servers may serialize the same value
    # differently.
    if isinstance(value, ModuleValue):
        return isinstance(copy.value, ModuleValue) and copy.value.type_name == value.type_name
    return TYPES.value_digest(value) == TYPES.value_digest(copy.value)
