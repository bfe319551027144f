"""Compares the target's keys with the source's, while clients keep writing to the source."""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from contextlib import aclosing
from typing import Final

from sentrio.cluster.operator.backup.servers import ShardMaster
from sentrio.cluster.operator.cli.display import Display, ProgressMeter
from sentrio.cluster.operator.cli.replies import format_key
from sentrio.cluster.operator.migrate.changes import EXPIRY_MARGIN_MS
from sentrio.cluster.operator.migrate.equality import is_equal, is_opaque
from sentrio.cluster.operator.migrate.feeds import ChangeSource
from sentrio.cluster.operator.migrate.mirror import Mirror
from sentrio.cluster.operator.migrate.source import FETCH_KEYS
from sentrio.cluster.operator.model.errors import Failed
from sentrio.node.client.info import count_keys, parse_subfields
from sentrio.node.rdb.reader import RdbRecord

SAMPLE_KEYS: Final = 10_000
"""How many keys of each shard are compared, unless a full comparison is requested."""
# The INFO keyspace fields that count hashes with expiring fields, in Redis and in Valkey.
EXPIRING_HASHES: Final = ("subexpiry", "keys_with_volatile_items")


class CopyComparison:
    """Compares contents and expiry times, and copies the keys that differ again.

    Methods raise Failed if a key still differs after that. With ``may_skip``, such a key is only
    reported if it has a type that this program cannot parse. ``compared`` counts the keys of the
    last pass, and ``repaired`` all keys that were copied again.
    """

    def __init__(self, mirror: Mirror, may_skip: bool, display: Display) -> None:
        self.compared = self.repaired = 0
        self._mirror = mirror
        self._may_skip = may_skip
        self._display = display
        # The keys that changed while the last pass compared them, by shard and database.
        self._postponed: dict[tuple[ChangeSource, int], set[bytes]] = {}

    async def run(self, compares_all: bool) -> None:
        """Compare a sample, or all keys if ``compares_all`` is set or the sample differs."""
        limit = math.inf if compares_all else SAMPLE_KEYS
        repaired, self._postponed = self.repaired, {}
        total = sum(int(min(feed.candidate.keys, limit)) for feed in self._mirror.feeds)
        with self._display.progress("Verifying", 0, total) as meter:
            for feed in self._mirror.feeds:
                await self._compare_shard(feed, limit, meter)
        self.compared = meter.keys_done
        if self.repaired > repaired and not compares_all:
            await self.run(True)

    async def finish(self) -> None:
        """Compare the keys that :meth:`run` could not, after the source's writes have stopped."""
        for (feed, database), keys in list(self._postponed.items()):
            await self._compare_keys(feed, database, sorted(keys))

    async def _compare_shard(self, feed: ChangeSource, limit: float, meter: ProgressMeter) -> None:
        end = meter.keys_done + limit
        async with aclosing(self._mirror.scan(feed)) as steps:
            async for database, keys in steps:
                silent = {key for key in keys if (database, key) in feed.silent}
                self._postponed.setdefault((feed, database), set()).update(silent)
                await self._compare_keys(feed, database, [k for k in keys if k not in silent])
                meter.add(keys=len(keys))
                if meter.keys_done >= end:
                    break

    async def _compare_keys(self, feed: ChangeSource, database: int, keys: list[bytes]) -> None:
        suspects = sorted(await self._find_differences(feed, database, keys))
        if not suspects:
            return
        shown = format_key(suspects[0])
        self._display.warn(f"{len(suspects)} keys differ, such as {shown}. Copying them again.")
        await self._mirror.repair(feed, {(database, key) for key in suspects})
        self.repaired += len(suspects)
        for key, record in (await self._find_differences(feed, database, suspects)).items():
            fault = f"The key {format_key(key)} differs even after it was copied again"
            if not is_opaque(record.value):
                raise Failed(
                    f"{fault}. Check that no client writes to the target, and its `maxmemory`."
                )
            fault += ", unless its module saves equal values in different ways"
            if not self._may_skip:
                raise Failed(f"{fault}. To accept it unverified, pass --skip-unsupported.")
            self._display.warn(f"{fault}.")

    async def _find_differences(
        self, feed: ChangeSource, database: int, keys: list[bytes]
    ) -> dict[bytes, RdbRecord]:
        """Return the originals of the keys that differ. Postpone keys that change meanwhile."""
        feed.watched = {(database, key) for key in keys}
        await self._mirror.catch_up([feed])
        different = await self._read_differences(feed, database, keys)
        if different:
            # A feed does not name every key that changes, such as the destination of a compaction
            # rule. So a difference counts only if the original stays the same for a second look.
            await self._mirror.catch_up()
            first, different = different, await self._read_differences(feed, database, [*different])
            await self._mirror.catch_up([feed])
            for key, record in different.items():
                if not is_equal(first[key], record, 0):
                    feed.watched.discard((database, key))
        changed = {key for key in keys if (database, key) not in feed.watched}
        self._postponed[feed, database] |= changed
        return {key: record for key, record in different.items() if key not in changed}

    async def _read_differences(
        self, feed: ChangeSource, database: int, keys: list[bytes]
    ) -> dict[bytes, RdbRecord]:
        different = {}
        for at in range(0, len(keys), FETCH_KEYS):
            copies = await self._mirror.target.read(database, keys[at : at + FETCH_KEYS])
            originals = await self._mirror.fetch(feed, database, keys[at : at + FETCH_KEYS])
            horizon_ms = int(time.time() * 1000) + EXPIRY_MARGIN_MS
            for key, original, _ in originals:
                # Skip keys that have changed meanwhile, since a large value takes seconds.
                if original and (database, key) in feed.watched:
                    if not is_equal(original, copies[key], horizon_ms):
                        different[key] = original
        return different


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
