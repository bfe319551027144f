"""Carries over the changes for which a source sends no keyspace notification.

A migration without PSYNC learns from INFO commandstats that such a command has run, but not on
which keys.

- After a flush, the migration looks for a *witness* in each database: a key that is older than the
  flush, and has not been written since. A database without one is searched for deleted keys.
- Consumer groups, and the values of most modules, are copied again when the writes have stopped.
- After SWAPDB, the migration starts over.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Final

import trio

from sentrio.cluster.operator.migrate.changes import CopyAgain
from sentrio.cluster.operator.migrate.feeds import ChangeSource
from sentrio.cluster.operator.migrate.mirror import SURVEY_INTERVAL_SECONDS, Mirror
from sentrio.cluster.operator.migrate.module_keys import NOTIFYING_MODULES, find_module_keys
from sentrio.node.client.codec import raise_if_error
from sentrio.node.client.info import count_keys, parse_info

FLUSHES: Final = ("flushall", "flushdb")
GROUP_COMMANDS: Final = ("xreadgroup", "xack", "xackdel", "xdelex", "xnack", "xclaim", "xautoclaim")


class SilentChanges:
    """Follows the silent changes of one master. Methods raise the errors of :class:`Mirror`."""

    def __init__(self, mirror: Mirror, feed: ChangeSource) -> None:
        self._mirror = mirror
        self._feed = feed
        self._source = mirror.source
        # The lines of INFO commandstats at the start, and when flushes were last followed.
        self._at_start: dict[str, str] = {}
        self._at_flush: dict[str, str] = {}
        self._unswept: set[int] = set()  # the databases that have yet to be searched
        self._lock = trio.Lock()

    async def begin(self) -> None:
        """Note the state of the source. Call this before the copy."""
        self._at_start = self._at_flush = await self._read_statistics()
        for database in count_keys(self._feed.master.info):
            await self._choose_witnesses(database)

    async def watch(self) -> None:
        """Follow flushes until cancelled."""
        while True:
            await trio.sleep(SURVEY_INTERVAL_SECONDS)
            await self._follow_flushes()

    async def finish(self, sweeps_all: bool) -> None:
        """Carry over all silent changes. The source's writes must have stopped.

        With ``sweeps_all``, every database is searched for deleted keys.
        """
        mirror, feed = self._mirror, self._feed
        if sweeps_all:
            self._unswept.update(await mirror.target.list_databases())
        statistics = await self._follow_flushes()
        writes = await mirror.retry(partial(self._source.list_module_writes, feed.master))
        silent = [name for name in writes if not name.startswith(tuple(NOTIFYING_MODULES))]
        if _were_called(silent, self._at_start, statistics):
            # Unlike a stream, the key of a module may even be created silently.
            async for database, keys in mirror.scan(feed):
                await self._note_silent_keys(database, keys)
        if _were_called([*silent, *GROUP_COMMANDS], self._at_start, statistics):
            await mirror.repair(feed, set(feed.silent))

    async def _note_silent_keys(self, database: int, keys: list[bytes]) -> None:
        find = partial(find_module_keys, self._source.pool, self._feed.master, database, keys)
        for name, members in (await self._mirror.retry(find)).items():
            if name not in NOTIFYING_MODULES.values():
                self._feed.silent.update((database, key) for key in members)

    async def _follow_flushes(self) -> dict[str, str]:
        """Delete the flushed keys on the target, and return the source's statistics."""
        async with self._lock:
            statistics = await self._read_statistics()
            if _were_called(["swapdb", "config|resetstat"], self._at_start, statistics):
                raise CopyAgain("The source has executed CONFIG RESETSTAT or SWAPDB")
            if _were_called(FLUSHES, self._at_flush, statistics):
                # A key that was read just before the flush may still be on its way to the target.
                await self._mirror.catch_up([self._feed])
                for database in await self._mirror.target.list_databases():
                    if not await self._has_witness(database):
                        self._unswept.add(database)
                self._at_flush = statistics
            for database in sorted(self._unswept):
                await self._choose_witnesses(database)
                await self._sweep(database)
                self._unswept.remove(database)
            return statistics

    async def _choose_witnesses(self, database: int) -> None:
        feed = self._feed
        scan = partial(self._source.scan, feed.master.address, database, b"0")
        _, keys = await self._mirror.retry(scan)
        feed.witnesses[database] = set(keys)

    async def _has_witness(self, database: int) -> bool:
        witnesses = self._feed.witnesses.get(database, set())
        witnesses -= await self._find_missing(database, list(witnesses))
        await self._note_silent_keys(database, list(witnesses))
        # Catching up removes the witnesses that were created again after the flush.
        await self._mirror.catch_up([self._feed])
        return any((database, key) not in self._feed.silent for key in witnesses)

    async def _sweep(self, database: int) -> None:
        """Delete the migrated keys of a database that the source no longer has."""
        async for keys in self._mirror.target.list_keys(database, self._feed.master.slots):
            missing = await self._find_missing(database, keys)
            await self._mirror.repair(self._feed, {(database, key) for key in missing})

    async def _find_missing(self, database: int, keys: list[bytes]) -> set[bytes]:
        async def ask() -> set[bytes]:
            address, requests = self._feed.master.address, [[b"EXISTS", key] for key in keys]
            replies = await self._source.pool.pipeline(address, requests, database)
            return {key for key, n in zip(keys, replies, strict=True) if not raise_if_error(n)}

        return await self._mirror.retry(ask)

    async def _read_statistics(self) -> dict[str, str]:
        ask = partial(self._source.pool.call, self._feed.master.address, "INFO", "commandstats")
        return parse_info(await self._mirror.retry(ask))


def _were_called(commands: Iterable[str], before: dict[str, str], after: dict[str, str]) -> bool:
    """Return whether any of these commands has run between two replies to INFO commandstats."""
    changed = {field.lower() for field, _ in before.items() ^ after.items()}
    return any(f"cmdstat_{name}" in changed for name in commands)
